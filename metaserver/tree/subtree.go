package tree

import (
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// Above lists a directory and those above it, the drive's root left out: the
// roots of all subtrees that it lies in.
func (s Space) Above(v kv.View, dir meta.Ino) ([]meta.Ino, error) {
	v = s.view(v)
	var list []meta.Ino
	for range maxDepth {
		if dir == meta.RootIno || dir == 0 {
			return list, nil
		}
		list = append(list, dir)
		n, err := s.inode(v, dir)
		if errs.Is(err, errs.Stale) {
			return list, nil
		}
		if err != nil {
			return nil, err
		}
		dir = n.Parent
	}
	return nil, fail("tree.parents", errs.Corrupt, "the parents of inode %d form a ring", dir)
}

// maxDepth ends walks to the root that a damaged store made endless.
const maxDepth = 1 << 20

// within reports whether dir is root or lies below it. known, if not nil, keeps
// what was found of directories in this view.
func (s Space) within(v kv.View, root, dir meta.Ino, known map[meta.Ino]bool) (bool, error) {
	var way []meta.Ino
	found := func(in bool) (bool, error) {
		for _, ino := range way {
			known[ino] = in
		}
		return in, nil
	}
	for range maxDepth {
		if in, ok := known[dir]; ok || dir == root {
			return found(in || dir == root)
		}
		if dir == meta.RootIno || dir == 0 {
			return found(false)
		}
		n, err := s.inode(v, dir)
		if errs.Is(err, errs.Stale) {
			return found(false)
		}
		if err != nil {
			return false, err
		}
		if known != nil {
			way = append(way, dir)
		}
		dir = n.Parent
	}
	return false, fail("tree.parents", errs.Corrupt, "the parents of inode %d form a ring", dir)
}

// maxParents bounds the parents of a file with several links that InSubtree
// looks at.
const maxParents = 1024

// InSubtree reports whether ino is root or lies below it, by stored parents.
// A file with several links counts when one of the first maxParents
// directories that hold it does. An orphan lies where its last name was, if the
// space was Bound then, else nowhere.
func (s Space) InSubtree(v kv.View, root, ino meta.Ino) (bool, error) {
	v = s.view(v)
	if ino == root {
		return true, nil
	}
	n, err := s.inode(v, ino)
	if err != nil {
		return false, err
	}
	return s.below(v, root, n, nil)
}

// below is InSubtree for an inode that was read and is not root; known is that of
// within.
func (s Space) below(v kv.View, root meta.Ino, n *inode, known map[meta.Ino]bool) (bool, error) {
	if n.Parent == 0 && (n.Nlink == 0 || n.IsDir()) {
		var o orphan
		_, err := get(v, s.orphanKey(n.Ino), &o)
		return slices.Contains(o.Above, root), err
	}
	if n.Nlink <= 1 || n.IsDir() {
		return s.within(v, root, n.Parent, known)
	}
	var parents []meta.Ino
	lo := key(prefixParent, uint64(s.Layer), uint64(n.Ino))
	err := v.Scan(lo, keysEnd(lo), func(k, _ []byte) bool {
		parents = append(parents, meta.Ino(keyInt(k, 2)))
		return len(parents) < maxParents
	})
	if err != nil {
		return false, err
	}
	for _, p := range parents {
		if in, err := s.within(v, root, p, known); err != nil || in {
			return in, err
		}
	}
	return false, nil
}

// Place is where an inode lies, seen from a subtree.
type Place uint8

// Places of an inode.
const (
	Nowhere Place = iota // there is no such inode
	Outside
	Inside
)

// Locate tells of many inodes at once what InSubtree tells of one. inos ascend.
// Inodes with numbers close to each other, as those born in one directory have,
// are read by scans, which takes a tenth of the time.
func (s Space) Locate(v kv.View, root meta.Ino, inos []meta.Ino) ([]Place, error) {
	v = s.view(v)
	p := placing{Space: s, v: v, root: root, known: map[meta.Ino]bool{}}
	for len(inos) > 0 && p.err == nil {
		n := 1
		for n < len(inos) && inos[n]-inos[n-1] <= closeBy {
			n++
		}
		if n >= worthScan {
			p.scan(inos[:n])
		} else {
			p.read(inos[:n])
		}
		inos = inos[n:]
	}
	return p.places, p.err
}

// A scan costs as much as a few reads, and a record that it passes a tenth of one.
const (
	closeBy   = 8
	worthScan = 8
)

// placing is the work of Locate.
type placing struct {
	Space
	v      kv.View
	root   meta.Ino
	known  map[meta.Ino]bool
	places []Place
	err    error
}

func (p *placing) read(inos []meta.Ino) {
	for _, ino := range inos {
		n, err := p.inode(p.v, ino)
		if errs.Is(err, errs.Stale) {
			p.places = append(p.places, Nowhere)
		} else if err != nil {
			p.err = err
			return
		} else {
			p.place(n)
		}
	}
}

func (p *placing) scan(inos []meta.Ino) {
	end := p.inodeKey(inos[len(inos)-1] + 1)
	err := p.v.Scan(p.inodeKey(inos[0]), end, func(k, val []byte) bool {
		at := meta.Ino(keyInt(k, 1))
		for inos[0] < at {
			p.places = append(p.places, Nowhere)
			inos = inos[1:]
		}
		if inos[0] > at {
			return true
		}
		inos = inos[1:]
		n := &inode{}
		if p.err = decode(k, val, n); p.err == nil {
			n.Ino = at
			p.place(n)
		}
		return p.err == nil && len(inos) > 0
	})
	for range inos { // the last ones are gone
		p.places = append(p.places, Nowhere)
	}
	if p.err == nil {
		p.err = err
	}
}

func (p *placing) place(n *inode) {
	in, err := n.Ino == p.root, error(nil)
	if !in {
		in, err = p.below(p.v, p.root, n, p.known)
	}
	if err != nil {
		p.err = err
	}
	place := Outside
	if in {
		place = Inside
	}
	p.places = append(p.places, place)
}
