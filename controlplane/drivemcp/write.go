package drivemcp

import (
	"encoding/base64"
	"errors"
	"fmt"
	"strings"

	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

type writeArgs struct {
	Path      string `json:"path"`
	Content   string `json:"content"`
	Base64    bool   `json:"base64,omitempty" jsonschema:"The content is encoded"`
	Version   string `json:"version,omitempty" jsonschema:"Replace the file only if it still has this version"`
	Overwrite bool   `json:"overwrite,omitempty" jsonschema:"Replace the file at any version"`
	inFork
}

type editArgs struct {
	Path       string `json:"path"`
	OldString  string `json:"oldString" jsonschema:"Exact text, which must occur once unless replaceAll is set"`
	NewString  string `json:"newString"`
	ReplaceAll bool   `json:"replaceAll,omitempty"`
	Version    string `json:"version,omitempty" jsonschema:"Fail if the file no longer has this version. By default the edit applies to the current content"`
	inFork
}

type written struct {
	Version      string `json:"version"`
	Size         uint64 `json:"size"`
	Replacements int    `json:"replacements,omitempty"`
}

func (f *files) write(in writeArgs) (out written, err error) {
	data := []byte(in.Content)
	if in.Base64 {
		if data, err = base64.StdEncoding.DecodeString(in.Content); err != nil {
			return out, invalid("content is not base64: %v", err)
		}
	}
	switch {
	case len(data) > maxFile:
		return out, invalid("content is larger than 8 MiB; use `agentdrive cp`, S3 or a mount")
	case in.Overwrite && in.Version != "":
		return out, invalid("give either version or overwrite, not both")
	case strings.HasSuffix(in.Path, "/"):
		return out, invalid("the path must end in a file name; its directories are created with the file")
	}
	err = f.untilUnchanged(func() error {
		p, err := f.placeOf(in.Path, in.Version == "")
		if err != nil {
			return err
		}
		old, err := f.fileAt(p, in.Version)
		switch {
		case errs.Is(err, errs.NotExist) && in.Version == "":
			out, err = f.create(p, data)
		case err != nil:
		case in.Version == "" && !in.Overwrite:
			err = invalid("%.300q already exists; to replace it, give the version that you read, or set overwrite", p.path)
		case f.client.Mode() != meta.ReadWrite:
			err = denied("append-only access cannot replace a file")
		default:
			out, err = f.replace(p, old, data)
		}
		return err
	})
	return out, err
}

func (f *files) edit(in editArgs) (out written, _ error) {
	err := f.untilUnchanged(func() error {
		p, err := f.placeOf(in.Path, false)
		if err != nil {
			return err
		}
		old, err := f.fileAt(p, in.Version)
		if err != nil {
			return err
		} else if old.Size > maxFile {
			return invalid("%.300q is larger than 8 MiB; edit it on a mount", p.path)
		}
		data, err := f.readRange(old, 0, old.Size)
		if err != nil {
			return err
		} else if !isText(data) {
			return invalid("%.300q is not UTF-8 text; use read and write with base64", p.path)
		}
		text, n, err := in.apply(string(data))
		if err == nil {
			out, err = f.replace(p, old, []byte(text))
		}
		out.Replacements = n
		return err
	})
	return out, err
}

// apply returns the edited text, and the number of replacements.
func (e editArgs) apply(text string) (string, int, error) {
	if lines := strings.Count(text, "\n"); lines > 0 && lines == strings.Count(text, "\r\n") {
		crlf := strings.NewReplacer("\r\n", "\r\n", "\n", "\r\n")
		e.OldString, e.NewString = crlf.Replace(e.OldString), crlf.Replace(e.NewString)
	}
	n := strings.Count(text, e.OldString)
	switch {
	case e.OldString == "":
		return "", 0, invalid("oldString is empty; to replace the whole file, use write")
	case n == 0:
		return "", 0, invalid("oldString does not occur in the file; read it again, and copy the text exactly")
	case !e.ReplaceAll && strings.Index(text, e.OldString) != strings.LastIndex(text, e.OldString):
		return "", 0, invalid("oldString occurs %d times; add surrounding text, or set replaceAll", max(n, 2))
	case len(text)+n*(len(e.NewString)-len(e.OldString)) > maxFile:
		return "", 0, invalid("the result would be larger than 8 MiB; edit the file on a mount")
	}
	return strings.ReplaceAll(text, e.OldString, e.NewString), n, nil
}

// untilUnchanged repeats an attempt that another writer has overtaken.
func (f *files) untilUnchanged(attempt func() error) error {
	for {
		if err := attempt(); !errors.Is(err, errChanged) {
			return err
		}
		f.release()
	}
}

// fileAt returns the regular file at a place, if it has the version. "" matches any.
func (f *files) fileAt(p place, version string) (meta.Attr, error) {
	a, err := f.at(p)
	switch {
	case err != nil:
	case !a.IsRegular():
		err = f.wrongType(p.path, a, "file")
	case version != "" && version != direct.Version(a):
		err = errs.E("", errs.Stale, fmt.Sprintf("%.300q has changed since version %.40q; read it again", p.path, version), nil)
	}
	return a, err
}

// draft writes a durable file without a name.
func (f *files) draft(dir, owner meta.Attr, mode uint32, data []byte) (*direct.Draft, written, error) {
	d, err := f.as(owner).NewDraft(f.ctx, dir.Ino, mode)
	if err != nil {
		return nil, written{}, err
	}
	if err := d.Write(f.ctx, data, 0); err != nil {
		return nil, written{}, err
	}
	if err := d.Sync(f.ctx); err != nil {
		return nil, written{}, err
	}
	a, err := f.Stat(f.ctx, d.Ino())
	return d, written{Version: direct.Version(a), Size: a.Size}, err
}

func (f *files) create(p place, data []byte) (written, error) {
	d, out, err := f.draft(p.dir, p.dir, fileMode, data)
	if err == nil {
		_, err = d.Commit(f.ctx, p.dir.Ino, p.name(), direct.Exclusive)
	}
	return out, overtaken(err)
}

// replace gives the name to a file with the owner and permissions of old. It fails with errChanged
// unless old is still there, as it was.
func (f *files) replace(p place, old meta.Attr, data []byte) (written, error) {
	d, out, err := f.draft(p.dir, old, old.Mode&0o777, data)
	if err == nil {
		err = d.KeepAccess(f.ctx, p.dir.Ino, p.name(), direct.KeepOwnerAndMode)
	}
	if err == nil && old.Xattrs {
		err = f.copyUserAttributes(old, d.Ino())
	}
	if err == nil {
		err = d.Stage(f.ctx, p.dir.Ino, func(temp string) error {
			return f.whileLocked(old, &meta.Rename{OldParent: p.dir.Ino, OldName: temp, NewParent: p.dir.Ino, NewName: p.name(), If: meta.IfUnchanged(old)})
		})
	}
	return out, overtaken(err)
}

func (f *files) copyUserAttributes(old meta.Attr, to meta.Ino) error {
	list, err := direct.Call[*meta.NamesResult](f.ctx, f.Scope, &meta.ListXattr{Ino: old.Ino})
	if err != nil {
		return err
	}
	for _, name := range list.Names {
		if !strings.HasPrefix(name, "user.") {
			continue
		}
		value, err := direct.Call[*meta.BytesResult](f.ctx, f.Scope, &meta.GetXattr{Ino: old.Ino, Name: name})
		if err == nil {
			err = f.Do(f.ctx, &meta.SetXattr{Ino: to, Name: name, Value: value.Data})
		}
		if err != nil && !errs.Is(err, errs.NoAttr) {
			return err
		}
	}
	return nil
}

// whileLocked executes op when no program on a mount has an exclusive lock on the file.
func (f *files) whileLocked(file meta.Attr, op meta.Op) error {
	unlock, err := f.LockShared(f.ctx, file.Ino)
	if err == nil {
		err = f.Do(f.ctx, op)
	}
	_ = unlock() // the locks also end with the call's session
	return err
}

// overtaken turns a failed condition into errChanged.
func overtaken(err error) error {
	if errs.Is(err, errs.Exist) || isGone(err) {
		return errChanged
	}
	return err
}
