package pathfs

import (
	"context"
	"iter"

	"agentdrive/metaserver/meta"
)

// Stat returns an inode's current attributes.
func (s *Scope) Stat(ctx context.Context, ino meta.Ino) (meta.Attr, error) {
	return s.attrs(ctx, &meta.GetAttr{Ino: ino})
}

func (s *Scope) attrs(ctx context.Context, op meta.Op) (meta.Attr, error) {
	r, err := Call[*meta.AttrResult](ctx, s, op)
	if err != nil {
		return meta.Attr{}, err
	}
	return r.Attr, nil
}

// Lookup finds one name in a directory.
func (s *Scope) Lookup(ctx context.Context, dir meta.Ino, name string) (meta.Attr, error) {
	return s.entry(ctx, &meta.Lookup{Parent: dir, Name: name})
}

// Readlink returns the target of a symbolic link.
func (s *Scope) Readlink(ctx context.Context, ino meta.Ino) (string, error) {
	r, err := Call[*meta.BytesResult](ctx, s, &meta.Readlink{Ino: ino})
	if err != nil {
		return "", err
	}
	return string(r.Data), nil
}

// Make creates an inode, or fails with errs.Exist. It fills in Cred, and applies the
// directory's default ACL.
func (s *Scope) Make(ctx context.Context, op meta.Make) (meta.Attr, error) {
	return s.makeAs(ctx, s.cred, op)
}

func (s *Scope) makeAs(ctx context.Context, owner meta.Cred, op meta.Make) (meta.Attr, error) {
	op.Cred, op.Excl = owner, true
	op.Inherit(0)
	return s.entry(ctx, &op)
}

func (s *Scope) entry(ctx context.Context, op meta.Op) (meta.Attr, error) {
	r, err := Call[*meta.EntryResult](ctx, s, op)
	if err != nil {
		return meta.Attr{}, err
	}
	return r.Attr, nil
}

// Resolve finds a path below the session's root. It fails with errs.Invalid for "..", and
// with errs.NotDir if the path leads through a file or symbolic link.
func (s *Scope) Resolve(ctx context.Context, path string) (meta.Attr, error) {
	return s.tree().Resolve(ctx, path)
}

// MkdirAll is Resolve for a directory, and creates the missing ones.
func (s *Scope) MkdirAll(ctx context.Context, path string, perm uint32) (meta.Attr, error) {
	t := s.tree()
	t.MakeParent = func(ctx context.Context, p Place) (meta.Attr, error) { return t.Mkdir(ctx, p, perm) }
	return t.MkdirAll(ctx, path)
}

// EnsureDir finds or creates a subdirectory. It fails with errs.NotDir if something else has the name.
func (s *Scope) EnsureDir(ctx context.Context, dir meta.Ino, name string, perm uint32) (meta.Attr, error) {
	return s.tree().EnsureDir(ctx, placeIn(dir, name), perm)
}

// tree returns a view of the scope in which new files belong to the scope's credentials.
func (s *Scope) tree() *Tree { return &Tree{s, Options{Owner: &s.cred}} }

// Names iterates over a directory in hash order. Attr has only Ino and the type.
// An error ends the iteration.
func (s *Scope) Names(ctx context.Context, dir meta.Ino) iter.Seq2[meta.DirEntry, error] {
	return s.list(ctx, dir, false)
}

// Entries is Names with all attributes. An entry is held only during its turn of the loop.
func (s *Scope) Entries(ctx context.Context, dir meta.Ino) iter.Seq2[meta.DirEntry, error] {
	return s.list(ctx, dir, true)
}

func (s *Scope) list(ctx context.Context, dir meta.Ino, plus bool) iter.Seq2[meta.DirEntry, error] {
	return func(yield func(meta.DirEntry, error) bool) {
		held := s.Sub()
		defer held.Release()
		for cookie, done := uint64(0), false; !done; held.Release() {
			page, err := Call[*meta.DirResult](ctx, held, &meta.ReadDir{Dir: dir, Cookie: cookie, Limit: 1024, Plus: plus})
			if err != nil {
				yield(meta.DirEntry{}, err)
				return
			}
			for _, e := range page.Entries {
				cookie = e.Cookie
				if !yield(e, nil) {
					return
				}
			}
			done = page.EOF
		}
	}
}
