package tree

import (
	"cmp"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/meta"
)

// patchNames finds the paths that names have before and after a patch. It keeps its first error.
//
// The paths in the planner's decisions will not do. If theirs renames /d to /x and removes /x/f, the
// planner removes "/x/f", a path that exists at no time. The history must show that /d/f was removed.
type patchNames struct {
	patch     *planner.Patch
	ours      *PathFinder                // knows the paths before the patch
	arrivals  map[meta.Ino]planner.Place // the last name that each directory gains
	dirsAfter map[meta.Ino]string
	err       error
}

func newPatchNames(ours *version, patch *planner.Patch) *patchNames {
	p := &patchNames{
		patch: patch, ours: NewPathFinder(ours.v, ours.Space, nil),
		arrivals: map[meta.Ino]planner.Place{}, dirsAfter: map[meta.Ino]string{meta.RootIno: ""},
	}
	for _, e := range patch.Names {
		if e.Given && e.Inode.Result().IsDir() {
			p.arrivals[e.Inode.Ino] = e.At
		}
	}
	return p
}

func (p *patchNames) before(at planner.Place) string {
	dir, err := p.ours.pathOfDir(at.Dir)
	p.err = cmp.Or(p.err, err)
	return dir + "/" + at.Name
}

func (p *patchNames) after(at planner.Place) string { return p.dirAfter(at.Dir) + "/" + at.Name }

func (p *patchNames) dirAfter(dir meta.Ino) string {
	if path, known := p.dirsAfter[dir]; known || p.err != nil {
		return path
	}
	at, arrived := p.arrivals[dir]
	if !arrived {
		var n *inode
		if n, p.err = p.ours.head.Inode(dir); p.err != nil {
			return ""
		}
		at.Dir = n.Parent
		at.Name, p.err = p.ours.head.Name(n)
	}
	p.dirsAfter[dir] = "" // ends the recursion if the parents form a cycle
	path := p.after(at)
	p.dirsAfter[dir] = path
	return path
}

// checkWithin refuses an undo that changes a name outside the caller's subtree root. The selected
// changes are all inside it, but the undo follows a file that others have moved out since.
func (p *patchNames) checkWithin(root string) error {
	outside := slices.ContainsFunc(p.patch.Names, func(e planner.NameEdit) bool {
		if e.Given {
			return !planner.Within(p.after(e.At), root)
		}
		return e.Old != nil && !planner.Within(p.before(e.At), root)
	})
	if !outside || p.err != nil {
		return p.err
	}
	return errs.E("", errs.Access, "others have moved a changed file out of the subtree", nil).WithHint("use access to the whole drive")
}

// changes describes the patch for the history, removals first. A removal, and the origin of a
// rename, have their path from before the patch. All other paths are from after it.
func (p *patchNames) changes() (list []NameChange, _ error) {
	departed := map[*planner.Inode]planner.Place{} // the old name of each renamed inode
	for _, e := range p.patch.Names {
		if n := e.Inode; e.New == nil && len(n.Links) == 1 && n.Old != nil && !n.Old.IsLinked() {
			departed[n] = e.At
		}
	}
	for _, e := range p.patch.Names {
		n := e.Inode
		c := NameChange{Op: meta.Written, Dir: n.Result().IsDir()}
		origin, renamed := departed[n]
		switch {
		case e.New == nil && !renamed:
			list = append(list, NameChange{Op: meta.Removed, Path: p.before(e.At), Dir: c.Dir})
			continue
		case !e.Given || e.New != n: // the edit that gives the name its final inode describes it
			continue
		case renamed:
			c.Op, c.OldPath = meta.Renamed, p.before(origin)
		case e.Old == nil:
			c.Op = meta.Created
		case e.Old != n: // another inode replaces the file, which counts as a write
		case n.Source == nil || !n.ChangesContent() && planner.SameAttributes(n.Old, n.Source):
			continue
		case !n.ChangesContent():
			c.Op = meta.AttrsSet
		}
		c.Path = p.after(e.At)
		list = append(list, c)
	}
	for _, d := range p.patch.Attributes {
		if !planner.SameAttributes(d.Ours, d.Theirs) { // a directory, because other files are listed only for their times
			list = append(list, NameChange{Op: meta.AttrsSet, Path: p.dirAfter(d.Ours.Ino), Dir: true})
		}
	}
	list = append(list, p.changesAtKeptNames()...)
	return list, p.err
}

// changesAtKeptNames describes the changes that show under names which the patch does not edit, through hard links.
func (p *patchNames) changesAtKeptNames() (list []NameChange) {
	edited := map[planner.Place]bool{}
	for _, e := range p.patch.Entries {
		if e.Old != nil {
			edited[e.At] = true
		}
	}
	for _, n := range p.patch.Inodes {
		isLinked := len(n.Links) > 1 || len(n.Links) == 1 && n.Links[0].Names > 1
		if !isLinked || n.Old == nil || planner.SameState(n.Old, n.Result()) {
			continue
		}
		op := meta.Written
		if planner.SameContent(n.Old, n.Source) {
			op = meta.AttrsSet
		}
		places, err := p.ours.head.placesOf(n.Ino)
		p.err = cmp.Or(p.err, err)
		for _, at := range places {
			if !edited[at] {
				list = append(list, NameChange{Op: op, Path: p.after(at)})
			}
		}
	}
	return list
}
