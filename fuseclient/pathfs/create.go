package pathfs

import (
	"context"
	"io"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Add creates an empty file or directory, or a symbolic link to target. It fails with errs.Exist if the name is taken.
func (t *Tree) Add(ctx context.Context, p Place, mode uint32, target string) (meta.Attr, error) {
	return t.makeAs(ctx, t.ownerLike(p.Dir), meta.Make{Parent: p.Dir.Ino, Name: p.Name, Mode: mode, Target: target})
}

// Mkdir is Add for a directory.
func (t *Tree) Mkdir(ctx context.Context, p Place, perm uint32) (meta.Attr, error) {
	return t.Add(ctx, p, meta.ModeDir|perm, "")
}

// EnsureDir finds or creates a directory. It fails with errs.NotDir if something else has the name.
func (t *Tree) EnsureDir(ctx context.Context, p Place, perm uint32) (meta.Attr, error) {
	dir, err := t.findOrCreate(ctx, p, func(ctx context.Context, p Place) (meta.Attr, error) { return t.Mkdir(ctx, p, perm) })
	if err != nil {
		return dir, err
	}
	return dir, t.CheckType(ctx, p.path(), dir, meta.ModeDir)
}

// findOrCreate starts again if another client creates the name between the lookup and create.
func (t *Tree) findOrCreate(ctx context.Context, p Place, create step) (meta.Attr, error) {
	for {
		a, err := t.At(ctx, p)
		if errs.Is(err, errs.NotExist) {
			a, err = create(ctx, p)
		}
		if !errs.Is(err, errs.Exist) {
			return a, err
		}
	}
}

// NewDraft starts a file for the directory dir. old is the file that it is going to replace, or zero.
func (t *Tree) NewDraft(ctx context.Context, dir, old meta.Attr) (*Draft, error) {
	if old.IsRegular() {
		return t.draftAs(ctx, t.ownerLike(old), dir.Ino, old.Mode&0o777)
	}
	return t.draftAs(ctx, t.ownerLike(dir), dir.Ino, ModeIn(dir, t.FileMode))
}

// Create is NewDraft for a place. It refuses a name that Commit would refuse, so that no content is sent in vain.
func (t *Tree) Create(ctx context.Context, p Place, existing Existing) (*Draft, error) {
	probe := t.Sub()
	old, err := probe.At(ctx, p)
	probe.Release() // a held file would keep its space
	switch {
	case errs.Is(err, errs.NotExist):
	case err != nil:
		return nil, err
	case existing == Exclusive:
		return nil, p.explain(errs.E("", errs.Exist, "", nil))
	case old.IsDir():
		return nil, t.CheckType(ctx, p.path(), old, meta.ModeRegular)
	}
	return t.NewDraft(ctx, p.Dir, old)
}

// Commit gives a complete draft its name, and returns when the content and the name are durable.
// Like a rename on a mount, it does not wait for locks on the old file.
func (t *Tree) Commit(ctx context.Context, d *Draft, p Place, existing Existing) (meta.Attr, error) {
	a, err := t.CommitBuffered(ctx, d, p, existing)
	if err == nil {
		err = explain(ctx, d.Sync(ctx))
	}
	return a, err
}

// CommitBuffered is Commit for a caller that syncs later. The name is never durable before the content, so a crash can lose only the whole file.
func (t *Tree) CommitBuffered(ctx context.Context, d *Draft, p Place, existing Existing) (meta.Attr, error) {
	if existing == Replace && t.client.Mode() == meta.ReadWrite {
		if err := t.InheritAccess(ctx, p, d.Ino()); err != nil {
			return meta.Attr{}, err
		}
	}
	a, err := d.commitBuffered(ctx, p.Dir.Ino, p.Name, existing)
	return a, p.explain(err)
}

// WriteFile is Create and Commit for a file that has all of r. Errors of r are returned as they are.
func (t *Tree) WriteFile(ctx context.Context, p Place, r io.Reader, existing Existing) (meta.Attr, error) {
	d, err := t.Create(ctx, p, existing)
	if err != nil {
		return meta.Attr{}, err
	}
	if _, err := WriteFrom(ctx, d.File, 0, r); err != nil {
		return meta.Attr{}, err
	}
	return t.Commit(ctx, d, p, existing)
}
