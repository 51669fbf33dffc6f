package transfer

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// largeFile is the size above which an upload can be continued, and an unchanged file is never copied again.
const largeFile = 1 << 20

// Drive is a session as a Filesystem. Its paths start at the drive's root, and must be within Subtree.
type Drive struct {
	Client  *fuseclient.Client
	Subtree string // the session's root
	// User owns what is written, unless that is root. Then a new file gets the owner of its
	// directory, and a replacement that of the old file.
	User meta.Cred

	unfinished  *unfinished // set for the destination of a Job
	followLinks bool
}

// Tree returns the drive's files with the options of `cp`. The caller releases it.
func (d Drive) Tree() *pathfs.Tree {
	o := pathfs.Options{Inherit: pathfs.InheritACL, InheritXattrs: true, FollowLinks: d.followLinks, Subtree: d.Subtree}
	if d.User.UID != 0 {
		o.Owner = &d.User
	}
	return pathfs.New(d.Client, o)
}

// inSession returns a path of the drive as the session names it.
func (d Drive) inSession(name string) string { return strings.TrimPrefix(name, d.Subtree) }

// Resolve finds a path, and has s hold it. A final slash requires a directory.
func (d Drive) Resolve(ctx context.Context, s *pathfs.Tree, name string) (meta.Attr, error) {
	attr, err := s.Resolve(ctx, d.inSession(name))
	switch {
	case errs.Is(err, errs.NotExist):
		err = errs.E("", errs.NotExist, fmt.Sprintf("%q does not exist on the drive", name), nil)
	case errs.Is(err, errs.NotDir), err == nil && !attr.IsDir() && strings.HasSuffix(name, "/"):
		err = errs.E("", errs.NotDir, fmt.Sprintf("%q leads through a file or symbolic link, not a directory", name), nil)
	}
	return attr, err
}

func (d Drive) locate(ctx context.Context, name string) (string, entry, error) {
	s := d.Tree()
	defer s.Release()
	attr, err := d.Resolve(ctx, s, name)
	if err != nil {
		return "", entry{}, err
	}
	e, err := driveEntry(ctx, s, path.Base(name), attr)
	return path.Clean(name), e, err
}

func (d Drive) openDir(ctx context.Context, name string) (directory, error) {
	s := d.Tree()
	attr, err := d.Resolve(ctx, s, name)
	if err != nil {
		s.Release()
		return nil, err
	}
	return &driveDir{d, s, attr, name}, nil
}

func (d Drive) openFile(ctx context.Context, name string) (source, error) {
	s := d.Tree()
	attr, err := d.Resolve(ctx, s, name)
	if err == nil && !attr.IsRegular() {
		err = errs.E("", errs.NotExist, fmt.Sprintf("%q is not a regular file", name), nil)
	}
	if err != nil {
		s.Release()
		return nil, err
	}
	return driveFile{s, s.Open(attr.Ino), d}, nil
}

func (d Drive) absolute(name string) (abs, top string, err error) {
	return path.Clean(name), path.Clean("/" + d.Subtree), nil
}

func (d Drive) mkdirAll(ctx context.Context, name string, perm uint32) error {
	s := d.Tree()
	defer s.Release()
	name = path.Clean(name)
	if _, err := d.Resolve(ctx, s, name+"/"); !errs.Is(err, errs.NotExist) || name == path.Clean("/"+d.Subtree) {
		return err
	}
	p, err := s.NewPlace(ctx, d.inSession(name))
	if err == nil {
		_, err = s.EnsureDir(ctx, p, perm)
	}
	return err
}

func (d Drive) broken() error {
	if d.Client.Over() {
		_, why := d.Client.State()
		return errs.E("", errs.Refused, why, nil)
	}
	return d.Client.Lost()
}

func (d Drive) sync(ctx context.Context, _ string) error {
	if err := d.Tree().Sync(ctx); err != nil {
		return err
	}
	return d.broken()
}

func driveEntry(ctx context.Context, s *pathfs.Tree, name string, a meta.Attr) (e entry, err error) {
	e = entry{
		name: name, id: fileID{inode: uint64(a.Ino)}, mode: a.Mode, size: a.Size, links: uint64(a.Nlink),
		mtime: a.Mtime, ctime: a.Ctime, born: a.Btime, sparse: a.Bytes < a.Size,
	}
	e.target, err = s.Target(ctx, a)
	return e, err
}

type driveDir struct {
	drive Drive
	held  *pathfs.Tree
	attr  meta.Attr
	path  string
}

func (d *driveDir) close() { d.held.Release() }

func (d *driveDir) place(name string) pathfs.Place { return pathfs.Place{Dir: d.attr, Name: name} }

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
	s := d.held.Sub()
	defer s.Release()
	attr, err := s.Lookup(ctx, d.attr.Ino, name)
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
	return driveFile{s, s.Open(attr.Ino), d.drive}, nil
}

func (d *driveDir) prepareDir(ctx context.Context, e entry, old *entry) (err error) {
	if old == nil {
		s := d.held.Sub()
		defer s.Release()
		_, err = s.EnsureDir(ctx, d.place(e.name), e.perm())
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
	return s.Xattr(ctx, attr, meta.XattrAccessACL)
}

func (d *driveDir) setAttrs(ctx context.Context, e entry) error {
	attr, err := d.held.Lookup(ctx, d.attr.Ino, e.name)
	if err != nil {
		return err
	}
	return d.held.Do(ctx, attrsOf(attr.Ino, e))
}

func (d *driveDir) remove(ctx context.Context, e entry) error {
	return d.held.Remove(ctx, d.place(e.name), e.mode)
}

func (d *driveDir) putFile(ctx context.Context, c *content, replace bool) (err error) {
	d.drive.unfinished.addDir(d.path)
	s, p := d.held.Sub(), d.place(c.name)
	defer s.Release()
	s.FileMode = c.perm()
	var draft *pathfs.Draft
	if replace {
		draft, err = s.Create(ctx, p, pathfs.Replace)
	} else { // the listing has shown that the name is free
		draft, err = s.NewDraft(ctx, d.attr, meta.Attr{})
	}
	if err != nil {
		return err
	}
	if c.size > largeFile {
		err = d.fillResumably(ctx, s, draft.File, c)
	} else if err = d.fill(ctx, s, draft.File, c); err == nil && c.size > core.InlineFile {
		err = d.drive.unfinished.syncs.await(ctx, s)
	}
	if err == nil {
		_, err = s.CommitBuffered(ctx, draft, p, pathfs.Replace)
	}
	if err != nil { // the next attempt counts the whole file
		c.progress.Bytes.Add(-c.counted)
	}
	return err
}

func (d *driveDir) fill(ctx context.Context, s *pathfs.Tree, f *fuseclient.File, c *content) error {
	shared, err := c.shareWith(ctx, driveFile{s, f, d.drive})
	if err == nil && !shared {
		err = c.copyTo(ctx, func(off uint64, r io.Reader) error {
			_, err := pathfs.WriteFrom(ctx, f, off, r)
			return err
		})
	}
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
	d.drive.unfinished.addDir(d.path)
	s := d.held.Sub()
	defer s.Release()
	return s.AddOrReplace(ctx, d.place(e.name), func(p pathfs.Place) (meta.Ino, error) {
		attr, err := s.Add(ctx, p, meta.ModeSymlink|0o777, e.target)
		if err != nil {
			return 0, err
		}
		return attr.Ino, s.Do(ctx, attrsOf(attr.Ino, e))
	})
}

func (d *driveDir) link(ctx context.Context, from, to string) (bool, error) {
	d.drive.unfinished.addDir(path.Join(d.path, path.Dir(to)))
	s := d.held.Sub()
	defer s.Release()
	file, fileErr := d.drive.Resolve(ctx, s, path.Join(d.path, from))
	target, err := s.Place(ctx, d.drive.inSession(path.Join(d.path, to)))
	if err := cmp.Or(fileErr, err); err != nil {
		return false, err
	}
	if old, err := s.At(ctx, target); err == nil && old.Ino == file.Ino {
		return false, nil
	}
	return true, s.AddOrReplace(ctx, target, func(p pathfs.Place) (meta.Ino, error) {
		if p.Name != target.Name { // the old file must outlive a loss of the buffered data
			if err := s.Flush(ctx); err != nil {
				return 0, err
			}
		}
		return file.Ino, s.Do(ctx, &meta.Link{Ino: file.Ino, Parent: p.Dir.Ino, Name: p.Name})
	})
}

type driveFile struct {
	held  *pathfs.Tree
	file  *fuseclient.File
	drive Drive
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
	return &driveReader{ctx: ctx, from: f, off: off, end: off + length}
}
