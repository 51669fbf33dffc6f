package tree

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/meta"
)

// namedInode is a name that a patch gives to an inode, or takes from it.
type namedInode struct {
	*patchedInode
	at    namePlace
	given bool
}

// patchNames finds the paths that names have before and after a patch. The paths of a plan
// will not do: below a renamed directory they have names from both. It keeps its first error.
type patchNames struct {
	ours         *PathFinder
	taken, given map[namePlace]*patchedInode
	arrivals     map[meta.Ino]namePlace
	dirsAfter    map[meta.Ino]string
	err          error
}

func (b *patchBuilder) newPatchNames() *patchNames {
	p := &patchNames{
		ours: NewPathFinder(b.ours.raw, b.ours.Space, nil), taken: map[namePlace]*patchedInode{}, given: map[namePlace]*patchedInode{},
		arrivals: map[meta.Ino]namePlace{}, dirsAfter: map[meta.Ino]string{meta.RootIno: ""},
	}
	for _, n := range b.named {
		if n.given {
			p.given[n.at], p.arrivals[n.ino] = n.patchedInode, n.at
		} else if p.given[n.at] == nil {
			p.taken[n.at] = n.patchedInode
		}
	}
	return p
}

func (p *patchNames) before(at namePlace) string {
	dir, err := p.ours.pathOfDir(at.dir)
	p.err = cmp.Or(p.err, err)
	return dir + "/" + at.name
}

func (p *patchNames) after(at namePlace) string { return p.dirAfter(at.dir) + "/" + at.name }

func (p *patchNames) dirAfter(dir meta.Ino) string {
	if path, known := p.dirsAfter[dir]; known || p.err != nil {
		return path
	}
	at, arrived := p.arrivals[dir]
	if !arrived {
		var n *inode
		if n, p.err = p.ours.head.inode(p.ours.head.v, dir); p.err != nil {
			return ""
		}
		at.dir = n.Parent
		at.name, p.err = p.ours.head.nameIn(n)
	}
	p.dirsAfter[dir] = "" // ends a cycle
	path := p.after(at)
	p.dirsAfter[dir] = path
	return path
}

// leaves reports whether the patch changes a name outside a directory.
func (b *patchBuilder) leaves(root string) (bool, error) {
	p := b.newPatchNames()
	outside := slices.ContainsFunc(b.named, func(n namedInode) bool {
		if n.given {
			return !within(p.after(n.at), root)
		}
		return p.taken[n.at] != nil && !within(p.before(n.at), root)
	})
	return outside, p.err
}

// changes describes the patch, removals first. A removal, and the origin of a rename, have
// their path from before the patch. All other paths are from after it.
func (b *patchBuilder) changes() (list []NameChange, _ error) {
	p, departed := b.newPatchNames(), map[*patchedInode]namePlace{}
	for _, n := range b.named {
		if p.given[n.at] == nil && len(n.links) == 1 && n.old != nil && !n.old.isLinked() {
			departed[n.patchedInode] = n.at
		}
	}
	for _, n := range b.named {
		c := NameChange{Op: meta.Written, Dir: cmp.Or(n.source, n.old).IsDir()}
		origin, renamed := departed[n.patchedInode]
		switch {
		case p.given[n.at] == nil && !renamed:
			list = append(list, NameChange{Op: meta.Removed, Path: p.before(n.at), Dir: c.Dir})
			continue
		case !n.given || p.given[n.at] != n.patchedInode:
			continue
		case renamed:
			c.Op, c.OldPath = meta.Renamed, p.before(origin)
		case p.taken[n.at] == nil:
			c.Op = meta.Created
		case p.taken[n.at] != n.patchedInode:
		case n.source == nil || sameState(n.old, n.source):
			continue
		case sameContent(&n.old.inode, &n.source.inode):
			c.Op = meta.AttrsSet
		}
		c.Path = p.after(n.at)
		list = append(list, c)
	}
	for _, d := range b.directories {
		if !sameAttributes(d.ours, d.theirs) {
			list = append(list, NameChange{Op: meta.AttrsSet, Path: p.dirAfter(d.ours.Ino), Dir: true})
		}
	}
	return list, p.err
}
