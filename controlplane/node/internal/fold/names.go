//go:build linux

package fold

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// parkedPrefix starts the name of an entry that is no longer wanted where it is. It stays in its
// directory, because a directory cannot be moved across the boundary of a quota.
const parkedPrefix = meta.TempPrefix + "fold-"

var errForeign = errs.E("", errs.Stale, "the staging fork lacks a file that the overlay has inherited", nil)

// parkedName is a parked entry of a directory.
type parkedName struct {
	dir  *file // nil if the entry has moved on
	name string
}

// arranger gives the inodes of the stage their names. Going from the root down, it never moves a directory into itself.
type arranger struct {
	base, stage *pathfs.Tree
	claimed     map[meta.Ino]bool // new inodes that stand for a file, which may be in a skipped directory
	parked      []*parkedName
	parkedDirs  map[meta.Ino]*parkedName
}

// arrange returns the names that remain parked. Afterwards, an entry that is no directory
// either has its name in the stage, or its name is free there and it is marked as missing.
func arrange(ctx context.Context, base, stage *pathfs.Tree, upper *upperLayer, known *stamps) ([]*parkedName, error) {
	a := &arranger{base: base, stage: stage, claimed: map[meta.Ino]bool{}, parkedDirs: map[meta.Ino]*parkedName{}}
	for _, s := range known.Files {
		a.claimed[s.Ino] = true
	}
	err := a.visit(ctx, upper.root, false)
	return slices.DeleteFunc(a.parked, func(p *parkedName) bool { return p.dir == nil }), err
}

func (a *arranger) visit(ctx context.Context, dir *file, isNew bool) error {
	lacksInode := func(e entry) bool { return e.file != nil && (e.ino == 0 || e.skipped) }
	if dir.unchanged = dir.unchanged && !slices.ContainsFunc(dir.entries, lacksInode); !dir.unchanged {
		if err := a.compare(ctx, dir, isNew); err != nil {
			return err
		}
	}
	for i := range dir.entries {
		e := &dir.entries[i]
		if e.file == nil {
			continue
		}
		dir.unsettled = dir.unsettled || e.skipped
		isNew := e.missing && e.ino == 0
		if err := a.supply(ctx, dir, e); err != nil {
			return fmt.Errorf("%.300q: %w", e.name, err)
		}
		if e.isDir() && !e.skipped {
			if err := a.visit(ctx, e.file, isNew); err != nil {
				return err
			}
		}
	}
	return nil
}

// compare marks the entries that the stage's directory is missing, and parks those that the overlay does not show.
func (a *arranger) compare(ctx context.Context, dir *file, isNew bool) (err error) {
	var present, inherited map[string]meta.Attr
	if !isNew {
		if _, err := hold(ctx, a.stage, dir.ino); err != nil {
			return err
		}
		present, err = listNames(ctx, a.stage, dir.ino)
	}
	if dir.inherited && err == nil {
		inherited, err = listNames(ctx, a.base, dir.ino)
	}
	if err != nil {
		return err
	}
	for i, e := range dir.entries {
		delete(inherited, e.name)
		if e.file == nil {
			continue
		}
		fits, err := a.fits(ctx, e.file, present[e.name])
		if err != nil {
			return err
		} else if fits {
			delete(present, e.name)
		}
		dir.entries[i].missing = !fits
	}
	for name, attr := range inherited {
		if present[name].Ino != attr.Ino {
			return fmt.Errorf("%.300q: %w", name, errForeign)
		}
		delete(present, name)
	}
	for name, attr := range present {
		if err := a.park(ctx, &parkedName{dir, name}, attr); err != nil {
			return err
		}
	}
	return nil
}

// fits reports whether the inode that has a file's name in the stage can stay there. A new file without
// a stamp takes over that inode if it can, so that a fold after a killed one does not write everything again.
func (a *arranger) fits(ctx context.Context, f *file, present meta.Attr) (bool, error) {
	switch {
	case present.Mode&meta.ModeType != f.kind():
		return false, nil
	case f.skipped: // the fast-forward ignores which directory it is
		return true, nil
	case f.ino != 0 || a.claimed[present.Ino]:
		return f.ino == present.Ino, nil
	}
	if inherited, err := isInherited(ctx, a.base, present.Ino); err != nil || inherited {
		return false, err
	}
	if !f.isDir() && f.kind() != meta.ModeRegular {
		held := a.stage.Sub()
		defer held.Release()
		attr, err := hold(ctx, held, present.Ino)
		if err != nil {
			return false, err
		}
		if target, err := held.Target(ctx, attr); err != nil || target != f.target || attr.Rdev != f.device {
			return false, err
		}
	}
	f.ino, a.claimed[present.Ino] = present.Ino, true
	return true, nil
}

func (a *arranger) park(ctx context.Context, p *parkedName, attr meta.Attr) error {
	a.parked = append(a.parked, p)
	if attr.IsDir() {
		a.parkedDirs[attr.Ino] = p
	}
	if strings.HasPrefix(p.name, parkedPrefix) {
		return nil
	}
	from := place(p.dir.ino, p.name)
	p.name = parkedPrefix + rand.Text()
	return a.stage.Move(ctx, from, place(p.dir.ino, p.name))
}

// supply adds a missing name, except for a new file that is no directory: that should not count against a quota before the purge.
func (a *arranger) supply(ctx context.Context, dir *file, e *entry) (err error) {
	switch {
	case !e.missing || e.ino == 0 && !e.isDir():
		return nil
	case e.ino == 0:
		_, err = create(ctx, a.stage, dir.ino, *e)
	case e.isDir():
		err = a.moveDir(ctx, e.ino, place(dir.ino, e.name))
	default: // if the file was renamed, its old name gets parked
		if _, err = hold(ctx, a.stage, e.ino); err == nil {
			err = a.stage.Do(ctx, &meta.Link{Ino: e.ino, Parent: dir.ino, Name: e.name})
		}
	}
	e.missing = false
	return err
}

func (a *arranger) moveDir(ctx context.Context, ino meta.Ino, to pathfs.Place) error {
	if p := a.parkedDirs[ino]; p != nil {
		from := place(p.dir.ino, p.name)
		p.dir = nil
		return a.stage.Move(ctx, from, to)
	}
	held := a.stage.Sub()
	defer held.Release()
	parent, err := pathfs.Call[*meta.EntryResult](ctx, held.Scope, &meta.FindInode{Ino: ino, Parent: true})
	if err != nil {
		return err
	}
	for e, err := range held.Names(ctx, parent.Attr.Ino) {
		if err != nil {
			return err
		} else if e.Attr.Ino == ino {
			return held.Move(ctx, place(parent.Attr.Ino, e.Name), to)
		}
	}
	return errForeign
}
