package pathfs

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"path"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// TempPrefix starts the name that a file has just before it replaces another.
const TempPrefix = meta.TempPrefix

// cleanupTimeout bounds the removal of an unfinished file after a failure.
const cleanupTimeout = 5 * time.Second

// Existing says what happens if the name that a file is to get is taken.
type Existing bool

// The choices.
const (
	Exclusive Existing = false // fail with errs.Exist
	Replace   Existing = true  // replace it atomically; errs.IsDir for a directory
)

var ownTempPrefix = TempPrefix + rand.Text()[:12]

// TempName returns a name that no other file has.
func TempName() string { return ownTempPrefix + rand.Text()[:14] }

// IsOwnTempName reports whether a name comes from TempName in this process.
func IsOwnTempName(name string) bool { return strings.HasPrefix(name, ownTempPrefix) }

// renaming returns the operation that moves a name of dir to a place.
func renaming(dir meta.Ino, name string, to Place, existing Existing) *meta.Rename {
	op := &meta.Rename{OldParent: dir, OldName: name, NewParent: to.Dir.Ino, NewName: to.Name}
	if existing == Exclusive {
		op.Flags = meta.RenameNoReplace
	}
	return op
}

// Rename moves a file or directory atomically, after it has created the parent directories of to.
func (t *Tree) Rename(ctx context.Context, from, to string, existing Existing) error {
	source, file, err := t.Find(ctx, from)
	if err != nil {
		return err
	} else if strings.HasPrefix(path.Clean("/"+to), source.Path+"/") {
		return errs.E("", errs.Invalid, fmt.Sprintf("%.300q cannot be moved into itself", source.Path), nil)
	}
	target, err := t.NewPlace(ctx, to)
	if err != nil {
		return err
	}
	if existing == Replace { // the rename would succeed, and leave both names
		if old, err := t.At(ctx, target); err == nil && old.Ino == file.Ino {
			return errs.E("", errs.Invalid, "both paths are the same file, or hard links to it", nil)
		}
	}
	err = t.Do(ctx, renaming(source.Dir.Ino, source.Name, target, existing))
	if errs.Is(err, errs.NotExist) {
		return source.explain(err)
	}
	return target.explain(err)
}

// Move gives a file or directory a name that is free. Both directories must exist.
func (t *Tree) Move(ctx context.Context, from, to Place) error {
	return t.Do(ctx, renaming(from.Dir.Ino, from.Name, to, Exclusive))
}

// Install has build create a file of any type under a temporary name, and then renames the file to p.
// It is for the files that cannot be drafts, such as links and directories. It does not sync.
func (t *Tree) Install(ctx context.Context, p Place, existing Existing, build func(temp Place) (meta.Ino, error)) (a meta.Attr, _ error) {
	temp := Place{Dir: p.Dir, Name: TempName()}
	if t.Resumable {
		temp.Name = fmt.Sprintf("%s%.12x", TempPrefix, sha256.Sum256([]byte(p.Name)))
	}
	err := t.staged(ctx, temp, func() error {
		ino, err := build(temp)
		if errs.Is(err, errs.Exist) { // a killed run has left the name
			if err = t.removeAny(ctx, temp); err == nil {
				ino, err = build(temp)
			}
		}
		if err != nil {
			return err
		}
		if t.Resumable {
			if now, err := t.At(ctx, temp); errs.Is(err, errs.NotExist) || err == nil && now.Ino != ino {
				return errTempTaken
			}
		}
		a, err = t.attrs(ctx, renaming(p.Dir.Ino, temp.Name, p, existing))
		return err
	})
	return a, err
}

// AddOrReplace has build create a file under its own name, or with Install if that name is taken.
func (t *Tree) AddOrReplace(ctx context.Context, p Place, build func(Place) (meta.Ino, error)) error {
	_, err := build(p)
	if errs.Is(err, errs.Exist) {
		_, err = t.Install(ctx, p, Replace, build)
	}
	return err
}

// errTempTaken means that a concurrent run has mistaken the temporary name for a leftover, and now uses it.
var errTempTaken = errs.E("", errs.Busy, "another restore is writing the same file", nil).WithHint("run one at a time")

// staged runs the steps that create the name temp and rename it. If they fail, it removes the name.
func (t *Tree) staged(ctx context.Context, temp Place, steps func() error) error {
	if t.client.Mode() != meta.ReadWrite { // the temporary name could not be removed
		return errs.E("", errs.Permission, "permission denied: an append-only token cannot replace a file", nil)
	}
	err := steps()
	if err != nil && err != error(errTempTaken) {
		t.Discard(ctx, temp)
	}
	return err
}

// Discard tries to remove an unfinished file after a failure, even if ctx has ended.
func (t *Tree) Discard(ctx context.Context, p Place) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = t.removeAny(ctx, p) // the caller reports the first failure
}
