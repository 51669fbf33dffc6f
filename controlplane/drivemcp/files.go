package drivemcp

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// As with S3, every user of a mount may change what an agent creates.
const fileMode, dirMode = 0o666, 0o777

// files is the caller's subtree, for the duration of a call.
type files struct {
	*direct.Scope
	ctx      context.Context
	client   *fuseclient.Client
	creators []*direct.Scope
}

func newFiles(ctx context.Context, client *fuseclient.Client) *files {
	return &files{Scope: direct.New(client, meta.Cred{}), ctx: ctx, client: client}
}

// as returns a scope that creates files with the owner of a.
func (f *files) as(a meta.Attr) *direct.Scope {
	s := direct.New(f.client, meta.Cred{UID: a.UID, GID: a.GID})
	f.creators = append(f.creators, s)
	return s
}

func (f *files) release() {
	for _, s := range f.creators {
		s.Release()
	}
	f.creators = nil
	f.Release()
}

// cleanPath makes a path absolute within the subtree.
func cleanPath(name string) (string, error) {
	names := strings.Split(name, "/")
	if len(name) > meta.MaxPath || strings.Contains(name, "\x00") || slices.Contains(names, "..") {
		return "", invalid(`a path must have at most 4096 bytes, no NUL and no ".."`)
	}
	for _, n := range names {
		if n != "" && n != "." && rules.CheckName(n) != nil {
			return "", invalid("the name %.40q is longer than 255 bytes", n)
		}
	}
	return path.Clean("/" + name), nil
}

// lookup finds a path, and also returns its clean form.
func (f *files) lookup(name string) (_ string, a meta.Attr, err error) {
	if name, err = cleanPath(name); err == nil {
		a, err = f.Resolve(f.ctx, name)
	}
	return name, a, err
}

// place is a name in an existing directory.
type place struct {
	path string
	dir  meta.Attr
}

func (p place) name() string { return path.Base(p.path) }

// placeOf finds the directory of a path other than the root. With create, it adds the missing ones.
func (f *files) placeOf(name string, create bool) (p place, err error) {
	if p.path, err = cleanPath(name); err != nil {
		return p, err
	} else if p.path == "/" {
		return p, invalid("the path must name something below /")
	}
	p.dir, err = f.Resolve(f.ctx, path.Dir(p.path))
	if errs.Is(err, errs.NotExist) && create {
		if p, err := f.placeOf(path.Dir(p.path), true); err != nil {
			return p, err
		} else if _, err := f.as(p.dir).EnsureDir(f.ctx, p.dir.Ino, p.name(), dirMode); err != nil {
			return p, err
		}
		return f.placeOf(name, false)
	}
	if err == nil && !p.dir.IsDir() {
		err = f.wrongType(path.Dir(p.path), p.dir, "directory")
	}
	return p, err
}

// at returns what has the name now.
func (f *files) at(p place) (meta.Attr, error) {
	a, err := f.Lookup(f.ctx, p.dir.Ino, p.name())
	if errs.Is(err, errs.NotExist) {
		err = errs.E("", errs.NotExist, fmt.Sprintf("%.300q does not exist", p.path), nil)
	}
	return a, err
}

func typeOf(mode uint32) string {
	switch mode & meta.ModeType {
	case meta.ModeRegular:
		return "file"
	case meta.ModeDir:
		return "directory"
	case meta.ModeSymlink:
		return "symlink"
	}
	return "special"
}

func (f *files) wrongType(name string, a meta.Attr, want string) error {
	if typeOf(a.Mode) != "symlink" {
		return invalid("%.300q is not a %s; its type is %s", name, want, typeOf(a.Mode))
	}
	target, err := f.Readlink(f.ctx, a.Ino)
	if err != nil {
		return err
	}
	return invalid("%.300q is a symbolic link to %.300q; links are not followed, so name the target", name, target)
}
