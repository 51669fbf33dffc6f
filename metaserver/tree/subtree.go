package tree

import (
	"cmp"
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

// within reports whether dir is root or lies below it. known, if not nil, caches
// the result for each directory visited, and is valid only for this view and root.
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

// InSubtree reports whether ino is root or lies below it, by following the stored parents.
// A file with several links is in the subtree if any of its first maxParents directories is.
// An orphan is in the subtrees that contained its last name. Those are recorded at the unlink only
// if Space.Bound is set or the drive has directory quotas; any other orphan is in no subtree.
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

// below is InSubtree for an inode other than root that has already been read.
// known caches the results for directories, as in within.
func (s Space) below(v kv.View, root meta.Ino, n *inode, known map[meta.Ino]bool) (bool, error) {
	if n.Parent == 0 && (n.Nlink == 0 || n.IsDir()) {
		var o orphan
		_, err := get(v, s.orphanKey(n.Ino), &o)
		return slices.Contains(o.Above, root), err
	}
	if n.Nlink <= 1 || n.IsDir() {
		return s.within(v, root, n.Parent, known)
	}
	parents, err := s.linkParents(v, n)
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

// linkParents returns the first maxParents directories that hold a file with several links.
func (s Space) linkParents(v kv.View, n *inode) (parents []meta.Ino, err error) {
	lo := key(prefixParent, uint64(s.Layer), uint64(n.Ino))
	err = v.Scan(lo, kv.PrefixEnd(lo), func(k, _ []byte) bool {
		parents = append(parents, meta.Ino(keyInt(k, 2)))
		return len(parents) < maxParents
	})
	return parents, err
}

// Place is where an inode lies, seen from a subtree.
type Place uint8

// Places of an inode.
const (
	Nowhere Place = iota // there is no such inode
	Outside
	Inside
)

// Locate is InSubtree for many inodes at once. inos must be in ascending order.
func (s Space) Locate(v kv.View, root meta.Ino, inos []meta.Ino) ([]Place, error) {
	v = s.view(v)
	places, known := make([]Place, len(inos)), map[meta.Ino]bool{}
	err := s.visitInodes(v, inos, func(i int, n *inode) (err error) {
		in := n.Ino == root
		if !in {
			in, err = s.below(v, root, n, known)
		}
		places[i] = Outside
		if in {
			places[i] = Inside
		}
		return err
	})
	return places, err
}

// Enclosing returns, for each inode, those of the roots for which InSubtree is true. inos ascend.
// The lists share memory, and must not be changed.
func (s Space) Enclosing(v kv.View, roots, inos []meta.Ino) ([][]meta.Ino, error) {
	v = s.view(v)
	onlyRoots := func(dirs []meta.Ino) []meta.Ino {
		return slices.DeleteFunc(dirs, func(dir meta.Ino) bool { return !slices.Contains(roots, dir) })
	}
	enclosing, ofDir := make([][]meta.Ino, len(inos)), map[meta.Ino][]meta.Ino{}
	err := s.visitInodes(v, inos, func(i int, n *inode) (err error) {
		dirs := []meta.Ino{n.Parent}
		switch {
		case n.Parent == 0 && (n.Nlink == 0 || n.IsDir()):
			var o orphan
			_, err = get(v, s.orphanKey(n.Ino), &o)
			enclosing[i] = onlyRoots(append(o.Above, n.Ino))
			return err
		case n.IsDir():
			dirs[0] = n.Ino
		case n.Nlink > 1:
			if dirs, err = s.linkParents(v, n); err != nil {
				return err
			}
		}
		for _, dir := range dirs {
			found, known := ofDir[dir]
			if !known {
				if found, err = s.Above(v, dir); err != nil {
					return err
				}
				found = onlyRoots(found)
				ofDir[dir] = found
			}
			if len(enclosing[i]) > 0 {
				found = slices.Concat(enclosing[i], found)
			}
			enclosing[i] = found
		}
		return nil
	})
	return enclosing, err
}

// A scan costs as much as a few reads, and a record that it passes a tenth of one.
const (
	closeBy   = 8
	worthScan = 8
)

// visitInodes calls visit for each of the inodes that exists, with its position in inos, which ascend.
// Inodes with numbers close to each other, as those born in one directory have, are read by
// scans, which takes a tenth of the time.
func (s Space) visitInodes(v kv.View, inos []meta.Ino, visit func(i int, n *inode) error) error {
	for first, end := 0, 0; first < len(inos); first = end {
		end = first + 1
		for end < len(inos) && inos[end]-inos[end-1] <= closeBy {
			end++
		}
		read := s.readInodes
		if end-first >= worthScan {
			read = s.scanInodes
		}
		if err := read(v, inos[first:end], func(i int, n *inode) error { return visit(first+i, n) }); err != nil {
			return err
		}
	}
	return nil
}

func (s Space) readInodes(v kv.View, inos []meta.Ino, visit func(i int, n *inode) error) error {
	for i, ino := range inos {
		n, err := s.inode(v, ino)
		if errs.Is(err, errs.Stale) {
			continue
		}
		if err == nil {
			err = visit(i, n)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s Space) scanInodes(v kv.View, inos []meta.Ino, visit func(i int, n *inode) error) (failed error) {
	err := v.Scan(s.inodeKey(inos[0]), s.inodeKey(inos[len(inos)-1]+1), func(k, val []byte) bool {
		i, wanted := slices.BinarySearch(inos, meta.Ino(keyInt(k, 1)))
		if !wanted {
			return true
		}
		n := &inode{}
		if failed = decode(k, val, n); failed == nil {
			n.Ino = inos[i]
			failed = visit(i, n)
		}
		return failed == nil
	})
	return cmp.Or(err, failed)
}
