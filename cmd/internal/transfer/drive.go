package transfer

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// maxInPlace is the size up to which a new file is written under its own name. That needs no
// round trip, and a draft needs three. Its time is set last, so a part never looks unchanged.
const maxInPlace = 1 << 20

// Drive is a session as a Filesystem. Its paths start at the drive's root, and must be within Subtree.
type Drive struct {
	Client  *fuseclient.Client
	Subtree string // the session's root
	// User owns what is written, unless that is root. Then a new file gets the owner of its
	// directory, and a replacement that of the old file.
	User meta.Cred
}

func (d Drive) scope() *direct.Scope { return direct.New(d.Client, meta.Cred{}) }

// creator returns a scope whose new files belong to User, or else to the owner of a.
func (d Drive) creator(a meta.Attr) *direct.Scope {
	if d.User.UID != 0 {
		return direct.New(d.Client, d.User)
	}
	return direct.New(d.Client, meta.Cred{UID: a.UID, GID: a.GID})
}

// Resolve finds a path, and has s hold it. A final slash requires a directory.
func (d Drive) Resolve(ctx context.Context, s *direct.Scope, name string) (meta.Attr, error) {
	attr, err := s.Resolve(ctx, strings.TrimPrefix(name, d.Subtree))
	switch {
	case errs.Is(err, errs.NotExist):
		err = errs.E("", errs.NotExist, fmt.Sprintf("%q does not exist on the drive", name), nil)
	case errs.Is(err, errs.NotDir), err == nil && !attr.IsDir() && strings.HasSuffix(name, "/"):
		err = errs.E("", errs.NotDir, fmt.Sprintf("%q leads through a file or symbolic link, not a directory", name), nil)
	}
	return attr, err
}

func (d Drive) locate(ctx context.Context, name string) (string, entry, error) {
	s := d.scope()
	defer s.Release()
	attr, err := d.Resolve(ctx, s, name)
	if err != nil {
		return "", entry{}, err
	}
	e, err := driveEntry(ctx, s, path.Base(name), attr)
	return path.Clean(name), e, err
}

func (d Drive) openDir(ctx context.Context, name string) (directory, error) {
	s := d.scope()
	attr, err := d.Resolve(ctx, s, name)
	if err != nil {
		s.Release()
		return nil, err
	}
	return &driveDir{d, s, attr, name}, nil
}

func (d Drive) mkdirAll(ctx context.Context, name string, perm uint32) error {
	s := d.scope()
	defer s.Release()
	name = path.Clean(name)
	if _, err := d.Resolve(ctx, s, name+"/"); !errs.Is(err, errs.NotExist) || name == path.Clean("/"+d.Subtree) {
		return err
	}
	if err := d.mkdirAll(ctx, path.Dir(name), 0o755); err != nil {
		return err
	}
	parent, err := d.openDir(ctx, path.Dir(name))
	if err != nil {
		return err
	}
	defer parent.close()
	return parent.prepareDir(ctx, entry{name: path.Base(name), mode: meta.ModeDir | perm}, nil)
}

func (d Drive) broken() error {
	if d.Client.Over() {
		_, why := d.Client.State()
		return errs.E("", errs.Refused, why, nil)
	}
	return d.Client.Lost()
}

func (d Drive) sync(ctx context.Context) error {
	if err := d.scope().Sync(ctx); err != nil {
		return err
	}
	return d.broken()
}

func driveEntry(ctx context.Context, s *direct.Scope, name string, a meta.Attr) (e entry, err error) {
	e = entry{
		name: name, id: fileID{inode: uint64(a.Ino)}, mode: a.Mode, size: a.Size, links: uint64(a.Nlink),
		mtime: a.Mtime, ctime: a.Ctime, sparse: a.Bytes < a.Size,
	}
	if e.kind() == meta.ModeSymlink {
		e.target, err = s.Readlink(ctx, a.Ino)
	}
	return e, err
}

type driveDir struct {
	drive Drive
	held  *direct.Scope
	attr  meta.Attr
	path  string
}

func (d *driveDir) close() { d.held.Release() }

func (d *driveDir) list(ctx context.Context) (entries []entry, err error) {
	for found, err := range d.held.Entries(ctx, d.attr.Ino) {
		if err != nil {
			return nil, err
		}
		if err := rules.CheckName(found.Name); err != nil {
			return nil, err
		}
		e, err := driveEntry(ctx, d.held, found.Name, found.Attr)
		if err != nil {
			return nil, err
		}
		entries = append(entries, e)
	}
	// Files that were created together share blocks.
	slices.SortFunc(entries, func(a, b entry) int { return cmp.Compare(a.id.inode, b.id.inode) })
	return entries, nil
}

func (d *driveDir) stat(ctx context.Context, name string) (entry, error) {
	attr, err := d.held.Lookup(ctx, d.attr.Ino, name)
	if err != nil {
		return entry{}, err
	}
	return driveEntry(ctx, d.held, name, attr)
}

func (d *driveDir) enter(ctx context.Context, name string) (directory, error) {
	s := d.held.Sub()
	attr, err := s.Lookup(ctx, d.attr.Ino, name)
	if err != nil {
		return nil, err
	}
	return &driveDir{d.drive, s, attr, path.Join(d.path, name)}, nil
}

func (d *driveDir) open(ctx context.Context, name string) (source, error) {
	s := d.held.Sub()
	attr, err := s.Lookup(ctx, d.attr.Ino, name)
	if err != nil {
		return nil, err
	}
	return driveFile{s, s.Open(attr.Ino)}, nil
}

func (d *driveDir) prepareDir(ctx context.Context, e entry, old *entry) (err error) {
	if old == nil {
		s := d.drive.creator(d.attr)
		defer s.Release()
		_, err = s.EnsureDir(ctx, d.attr.Ino, e.name, e.perm())
	}
	return err
}

func attrsOf(ino meta.Ino, e entry) *meta.SetAttr {
	op := &meta.SetAttr{Ino: ino, Set: meta.SetMtime, Mode: e.perm(), Mtime: e.mtime}
	if e.kind() != meta.ModeSymlink {
		op.Set |= meta.SetMode
	}
	return op
}

func (d *driveDir) finish(ctx context.Context, e *entry) error {
	now, err := d.held.Stat(ctx, d.attr.Ino)
	if err != nil || e == nil || now.Mode == e.mode && now.Mtime == e.mtime {
		return err
	}
	return d.held.Do(ctx, attrsOf(d.attr.Ino, *e))
}

func (d *driveDir) acl(ctx context.Context, name string) ([]byte, error) {
	s := d.held.Sub()
	defer s.Release()
	attr, err := s.Lookup(ctx, d.attr.Ino, name)
	if err != nil {
		return nil, err
	}
	return s.ACL(ctx, attr)
}

func (d *driveDir) setAttrs(ctx context.Context, e entry) error {
	attr, err := d.held.Lookup(ctx, d.attr.Ino, e.name)
	if err != nil {
		return err
	}
	return d.held.Do(ctx, attrsOf(attr.Ino, e))
}

func (d *driveDir) remove(ctx context.Context, e entry) error {
	if e.isDir() {
		return d.held.Do(ctx, &meta.Rmdir{Parent: d.attr.Ino, Name: e.name})
	}
	return d.held.Do(ctx, &meta.Unlink{Parent: d.attr.Ino, Name: e.name})
}

func (d *driveDir) putFile(ctx context.Context, c *content, replace bool) error {
	owner := d.attr
	if replace {
		probe := d.held.Sub()
		old, err := probe.Lookup(ctx, d.attr.Ino, c.name)
		probe.Release() // a held file would keep its space
		if err == nil {
			owner = old
		} else if !errs.Is(err, errs.NotExist) {
			return err
		}
	}
	s := d.drive.creator(owner)
	defer s.Release()
	if !replace && !c.sparse && c.size <= maxInPlace {
		attr, err := s.Make(ctx, meta.Make{Parent: d.attr.Ino, Name: c.name, Mode: meta.ModeRegular | c.perm()})
		if err == nil {
			return unlinkOnError(ctx, s, d.attr.Ino, c.name, fillDriveFile(ctx, s, s.Open(attr.Ino), c))
		} else if !errs.Is(err, errs.Exist) {
			return err
		}
	}
	draft, err := s.NewDraft(ctx, d.attr.Ino, c.perm())
	if err == nil {
		err = fillDriveFile(ctx, s, draft.File, c)
	}
	if err == nil {
		err = draft.KeepAccess(ctx, d.attr.Ino, c.name, direct.KeepOnlyACL)
	}
	if err == nil {
		_, err = draft.Commit(ctx, d.attr.Ino, c.name, direct.Replace)
	}
	return err
}

func fillDriveFile(ctx context.Context, s *direct.Scope, f *fuseclient.File, c *content) error {
	err := c.copyTo(ctx, func(off uint64, r io.Reader) error {
		_, err := direct.WriteFrom(ctx, f, off, r)
		return err
	})
	if err != nil {
		return err
	}
	op := attrsOf(f.Ino(), c.entry)
	if c.sparse {
		op.Set, op.Size = op.Set|meta.SetSize, c.size
	}
	return s.Do(ctx, op)
}

func (d *driveDir) putSymlink(ctx context.Context, e entry) error {
	s := d.drive.creator(d.attr)
	defer s.Release()
	return placeOnDrive(ctx, s, d.attr.Ino, e.name, func(name string) error {
		attr, err := s.Make(ctx, meta.Make{Parent: d.attr.Ino, Name: name, Mode: meta.ModeSymlink | 0o777, Target: e.target})
		if err != nil {
			return err
		}
		return s.Do(ctx, attrsOf(attr.Ino, e))
	})
}

func (d *driveDir) link(ctx context.Context, from, to string) (bool, error) {
	s := d.held.Sub()
	defer s.Release()
	file, fileErr := d.drive.Resolve(ctx, s, path.Join(d.path, from))
	dir, err := d.drive.Resolve(ctx, s, path.Join(d.path, path.Dir(to)))
	if err := cmp.Or(fileErr, err); err != nil {
		return false, err
	}
	if old, err := s.Lookup(ctx, dir.Ino, path.Base(to)); err == nil && old.Ino == file.Ino {
		return false, nil
	}
	return true, placeOnDrive(ctx, s, dir.Ino, path.Base(to), func(name string) error {
		if name != path.Base(to) { // the old file must outlive a loss of the buffered data
			if err := s.Sync(ctx); err != nil {
				return err
			}
			if err := s.Lost(); err != nil {
				return err
			}
		}
		return s.Do(ctx, &meta.Link{Ino: file.Ino, Parent: dir.Ino, Name: name})
	})
}

// placeOnDrive creates name. If that is taken, it creates a temporary name and renames it.
func placeOnDrive(ctx context.Context, s *direct.Scope, dir meta.Ino, name string, create func(name string) error) error {
	err := create(name)
	if !errs.Is(err, errs.Exist) {
		return err
	}
	temp := tempName()
	if err = create(temp); err == nil {
		err = s.Do(ctx, &meta.Rename{OldParent: dir, OldName: temp, NewParent: dir, NewName: name})
	}
	return unlinkOnError(ctx, s, dir, temp, err)
}

func tempName() string { return direct.TempPrefix + rand.Text() }

func unlinkOnError(ctx context.Context, s *direct.Scope, dir meta.Ino, name string, err error) error {
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		defer cancel()
		_ = s.Do(ctx, &meta.Unlink{Parent: dir, Name: name}) // err is the one to report
	}
	return err
}

type driveFile struct {
	held *direct.Scope
	file *fuseclient.File
}

func (f driveFile) close() { f.held.Release() }

func (f driveFile) stat(ctx context.Context) (entry, error) {
	attr, err := f.held.Stat(ctx, f.file.Ino())
	if err != nil {
		return entry{}, err
	}
	return driveEntry(ctx, f.held, "", attr)
}

func (f driveFile) find(ctx context.Context, off, end uint64, hole bool) (uint64, error) {
	return f.file.Find(ctx, off, end, hole)
}

func (f driveFile) section(ctx context.Context, off, length uint64) io.ReadCloser {
	return direct.NewReader(ctx, f.file, off, length)
}
