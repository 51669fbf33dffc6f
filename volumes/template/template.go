// Package template validates template archives and creates volumes from them.
//
// Users supply files, never a filesystem: mkfs.ext4 makes an empty, sparse image, the
// archive is extracted into a private mount of it, and the image's data is copied to a
// hidden volume, of which new volumes are forks.
//
// A process that may not mount has mkfs.ext4 copy the files from a scratch
// directory, which keeps less and takes quadratic time in the size of a directory.
//
// This package is not a supported API.
package template

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"agentdrive/internal/archive"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// Limits of one version. MaxBytes applies to the archive and to the data in its files.
const (
	MaxBytes   = 8 << 30
	MaxEntries = 1_000_000
)

var limits = archive.Limits{Bytes: MaxBytes, Holes: 56 << 30, Entries: MaxEntries + 1} // and the top directory

// Builder uploads and instantiates templates. Safe for concurrent use.
type Builder struct {
	Catalog *volumes.Catalog
	Dir     string // for scratch files; may be shared between processes
	// Warnings, if set, gets a line about what a new volume lacks of its template.
	Warnings io.Writer
}

// Upload adds a tar archive, plain or gzipped, as a version of a template, which it
// creates if needed. The version "" is the next number. describe is as for
// volumes.Templates.Apply; if it is nil, the template must exist.
func (b Builder) Upload(ctx context.Context, ref volumes.Ref, version string, in io.Reader, describe func(*volumes.Template)) (*volumes.Template, error) {
	if err := ref.Check(); err != nil {
		return nil, err
	}
	if err := new(volumes.Template).CheckNewVersion(version); err != nil {
		return nil, err
	}
	s, err := b.newScratch(ctx)
	if err != nil {
		return nil, err
	}
	defer s.close()
	if n, err := io.Copy(s.file, io.LimitReader(in, MaxBytes+1)); err != nil {
		return nil, err
	} else if n > MaxBytes {
		return nil, errs.E("", errs.TooBig, fmt.Sprintf("the archive exceeds %d GiB", MaxBytes>>30), nil)
	}
	if err := s.extract(ctx, io.NewSectionReader(s.file, 0, MaxBytes)); err != nil {
		return nil, err
	}
	v := volumes.TemplateVersion{Name: version}
	err = filepath.Walk(s.tree, func(_ string, info fs.FileInfo, err error) error {
		v.Entries++
		if err == nil && info.Mode().IsRegular() {
			v.ContentSize += uint64(info.Size())
		}
		return err
	})
	if err == nil && describe != nil {
		_, err = b.Catalog.Templates().Apply(ctx, ref, describe)
	}
	if err != nil {
		return nil, err
	}
	return b.Catalog.Templates().AddVersion(ctx, ref, v, io.NewSectionReader(s.file, 0, MaxBytes))
}

// CreateVolume creates a volume with the files of spec.Template, which is NAME,
// NAME:VERSION or "" for none. A Size of 0 is the template's default.
func (b Builder) CreateVolume(ctx context.Context, ref volumes.Ref, m volumes.Meta, spec volumes.Spec) (*volumes.Volume, error) {
	if spec.Template == "" {
		return b.Catalog.Create(ctx, ref, m, spec, nil)
	}
	name, version, _ := strings.Cut(spec.Template, ":")
	t, err := b.Catalog.Templates().Get(ctx, volumes.Ref{Workspace: ref.Workspace, Name: name})
	if err != nil {
		return nil, err
	}
	v, err := t.Version(cmp.Or(version, volumes.LatestVersion))
	if err != nil {
		return nil, err
	}
	spec.Template, spec.Size = name+":"+v.Name, cmp.Or(spec.Size, t.DefaultSize)
	if spec.Size == 0 {
		return nil, errs.E("", errs.Invalid, "volume template "+name+" has no default size", nil).WithHint("give the volume a size")
	}
	image := volumes.Image{Version: v, Build: func(d *volumes.Disk) (string, error) { return b.fill(ctx, d, v) }}
	image.Variant = "mounted-2" // the images of earlier releases have lost+found, and lack volumes.XattrUnclaimed
	if !mayMount() {
		image.Variant = "unmounted-2"
	}
	created, lost, err := b.Catalog.Templates().Instantiate(ctx, image, ref, m, spec)
	if err == nil && lost != "" && b.Warnings != nil {
		fmt.Fprintln(b.Warnings, lost)
	}
	return created, err
}

func (b Builder) fill(ctx context.Context, d *volumes.Disk, v volumes.TemplateVersion) (lost string, err error) {
	s, err := b.newScratch(ctx)
	if err != nil {
		return "", err
	}
	defer s.close()
	err = b.Catalog.Templates().ReadArchive(ctx, v, func(in io.Reader) (err error) {
		lost, err = s.buildImage(ctx, in, d.Size(), v)
		return err
	})
	if err != nil {
		return "", err
	}
	if err := copyImage(ctx, d, s.file); err != nil {
		return "", err
	}
	return lost, d.CommitFilesystem(ctx)
}

func (s *scratch) extract(ctx context.Context, in io.Reader) error {
	if err := os.Mkdir(s.tree, 0o755); err != nil {
		return err
	}
	return archive.ExtractTar(ctx, s.tree, in, limits)
}
