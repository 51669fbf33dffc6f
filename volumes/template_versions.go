package volumes

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

const (
	maxTemplateVersions = 100
	archiveCacheBytes   = 16 << 20
)

var versionForm = lazyregexp.New(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

func (t *Template) indexOfName(name string) int {
	return slices.IndexFunc(t.Versions, func(v TemplateVersion) bool { return v.Name == name })
}

func (t *Template) indexOfID(id string) int {
	return slices.IndexFunc(t.Versions, func(v TemplateVersion) bool { return v.ID == id })
}

// CheckNewVersion says why a version cannot be added. The name "" is the next number.
func (t *Template) CheckNewVersion(name string) error {
	switch {
	case name == LatestVersion || name != "" && !versionForm().MatchString(name):
		return errs.E("", errs.Invalid, fmt.Sprintf("invalid version name %.70q", name), nil).
			WithHint(`use up to 63 letters, digits, dots, hyphens and underscores, other than "latest"`)
	case t.indexOfName(name) >= 0:
		return errs.E("", errs.Exist, "volume template "+t.Name+" already has version "+name, nil).WithHint("delete that version or choose another name")
	case len(t.Versions) >= maxTemplateVersions:
		return errs.E("", errs.TooBig, fmt.Sprintf("volume template %s has the maximum of %d versions",
			t.Name, maxTemplateVersions), nil).WithHint("delete old versions")
	}
	return nil
}

// AddVersion stores an archive that the caller has validated, with the Name,
// ContentSize and Entries of v. The record precedes the drive, so a crash leaves a
// version that is not Ready and can be deleted.
func (s Templates) AddVersion(ctx context.Context, ref Ref, v TemplateVersion, archive io.Reader) (*Template, error) {
	if err := s.catalog.checkVersion(ctx); err != nil {
		return nil, err
	}
	v.ID, v.Created, v.Ready = strings.ToLower(rand.Text()[:meta.HiddenDriveIDLen]), time.Now().UTC(), false
	t, err := s.modify(ctx, ref, func(t *Template) error {
		if t.indexOfID(v.ID) >= 0 {
			return nil // stored by an attempt whose reply was lost
		} else if err := t.CheckNewVersion(v.Name); err != nil {
			return err
		}
		added := v
		for added.Name == "" || t.indexOfName(added.Name) >= 0 {
			t.LastNumber++
			added.Name = strconv.Itoa(t.LastNumber)
		}
		t.Versions = append(t.Versions, added)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if err = s.writeArchive(ctx, v.ID, archive); err == nil {
		t, err = s.setReady(ctx, ref, v.ID, true)
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		return nil, errors.Join(err, s.removeVersion(ctx, ref, v.ID))
	}
	return t, nil
}

func (s Templates) setReady(ctx context.Context, ref Ref, id string, ready bool) (*Template, error) {
	return s.modify(ctx, ref, func(t *Template) error {
		i := t.indexOfID(id)
		if i < 0 {
			return errs.E("", errs.NotExist, "the template version was deleted meanwhile", nil)
		}
		t.Versions[i].Ready = ready
		return nil
	})
}

// DeleteVersion removes one version, complete or not.
func (s Templates) DeleteVersion(ctx context.Context, ref Ref, name string) error {
	t, err := s.Get(ctx, ref)
	if err != nil {
		return err
	}
	i := t.indexOfName(name)
	if i < 0 {
		return t.errNoVersion(name)
	}
	return s.removeVersion(ctx, ref, t.Versions[i].ID)
}

func (s Templates) removeVersion(ctx context.Context, ref Ref, id string) error {
	_, err := s.setReady(ctx, ref, id, false)
	if ignoreNotExist(err) == nil {
		err = s.catalog.meta.Leader(ctx, 0, meta.CallDelete, &meta.DriveCall{Name: meta.HiddenDrive(id), Force: true}, &meta.Empty{})
	}
	if ignoreNotExist(err) == nil { // without the archive, no further image can be built
		err = s.deleteImages(ctx, id, func(*Volume) bool { return true })
	}
	if ignoreNotExist(err) == nil {
		_, err = s.modify(ctx, ref, func(t *Template) error {
			t.Versions = slices.DeleteFunc(t.Versions, func(v TemplateVersion) bool { return v.ID == id })
			return nil
		})
	}
	return ignoreNotExist(err)
}

func (s Templates) writeArchive(ctx context.Context, id string, archive io.Reader) error {
	err := s.catalog.meta.Leader(ctx, 0, meta.CallCreate, &meta.DriveCall{Name: meta.HiddenDrive(id), IfNotExists: true}, new(meta.DriveInfo))
	if err != nil {
		return err
	}
	return s.withArchive(ctx, id, func(f archiveFile) error {
		if _, err := io.Copy(io.NewOffsetWriter(f, 0), archive); err != nil {
			return err
		}
		return f.file.Sync(ctx)
	})
}

// ReadArchive passes a version's archive to read.
func (s Templates) ReadArchive(ctx context.Context, v TemplateVersion, read func(io.Reader) error) error {
	return s.withArchive(ctx, v.ID, func(f archiveFile) error {
		return read(bufio.NewReaderSize(io.NewSectionReader(f, 0, math.MaxInt64), 1<<20))
	})
}

func (s Templates) withArchive(ctx context.Context, id string, use func(archiveFile) error) error {
	var drive meta.DriveInfo
	if err := s.catalog.meta.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: meta.HiddenDrive(id)}, &drive); err != nil {
		return err
	}
	cfg := s.catalog.cfg
	token, err := capability.Sign(cfg.Key, capability.Claims{ID: NewToken(), Drive: drive.ID, Group: drive.Group, Issued: 1})
	if err != nil {
		return err
	}
	client, err := fuseclient.Open(ctx, fuseclient.Config{
		Servers: cfg.Servers, Network: cfg.Network, Token: token, Drive: drive.Name, Dir: "volume template",
		MaxDirty: dirtyBytes, Cache: archiveCacheBytes, Log: cfg.Log,
	})
	if err != nil {
		return err
	}
	file, err := client.RootFile(ctx, dataFile)
	if err == nil {
		err = use(archiveFile{ctx, file})
	}
	return errors.Join(err, client.Close(ctx))
}

// archiveFile adapts a file to io.ReaderAt and io.WriterAt.
type archiveFile struct {
	ctx  context.Context
	file *fuseclient.File
}

func (f archiveFile) ReadAt(p []byte, off int64) (int, error) {
	n, err := f.file.Read(f.ctx, p, uint64(off))
	if err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}

func (f archiveFile) WriteAt(p []byte, off int64) (int, error) {
	if err := f.file.Write(f.ctx, p, uint64(off)); err != nil {
		return 0, err
	}
	return len(p), nil
}
