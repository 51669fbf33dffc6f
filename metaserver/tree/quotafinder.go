package tree

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// quotaFinder tells which directory quotas an inode counts for, in one view. A quota is named by
// its directory. After an error, which err keeps, its answers are incomplete.
type quotaFinder struct {
	Space
	v     kv.View
	known map[meta.Ino][]meta.Ino // results of at
	moved map[meta.Ino]meta.Ino   // parents of directories that override those in v
	err   error
}

func (s Space) quotaFinder(v kv.View) *quotaFinder {
	return &quotaFinder{Space: s, v: v, known: map[meta.Ino][]meta.Ino{}}
}

func (f *quotaFinder) fail(err error) { f.err = cmp.Or(f.err, err) }

func (f *quotaFinder) has(dir meta.Ino) bool {
	_, ok, err := f.v.Get(f.quotaKey(dir))
	f.fail(err)
	return ok
}

func (f *quotaFinder) record(dir meta.Ino) *dirQuota {
	q := new(dirQuota)
	_, err := get(f.v, f.quotaKey(dir), q)
	f.fail(err)
	return q
}

func (f *quotaFinder) parent(dir meta.Ino) meta.Ino {
	if parent, ok := f.moved[dir]; ok {
		return parent
	}
	var n inode
	_, err := get(f.v, f.inodeKey(dir), &n)
	f.fail(err)
	return n.Parent
}

// at returns the quotas of a directory and of those above it, the outermost first. The
// caller must not change the list.
func (f *quotaFinder) at(dir meta.Ino) (quotas []meta.Ino) {
	var way []meta.Ino
	for known := false; dir > meta.RootIno && f.err == nil; dir = f.parent(dir) {
		if quotas, known = f.known[dir]; known {
			break
		}
		if way = append(way, dir); len(way) > maxDepth {
			f.fail(fail("tree.parents", errs.Corrupt, "the parents of inode %d form a ring", dir))
			return nil
		}
	}
	if len(f.known) >= maxReachable {
		clear(f.known)
	}
	for _, dir := range slices.Backward(way) {
		if f.has(dir) {
			quotas = append(slices.Clip(quotas), dir)
		}
		f.known[dir] = quotas
	}
	return quotas
}

// below returns the quotas under a directory, without its own.
func (f *quotaFinder) below(root meta.Ino) (quotas []meta.Ino) {
	if outer := f.at(root); len(outer) > 0 && !f.record(outer[len(outer)-1]).Nested {
		return nil
	}
	known := map[meta.Ino]bool{}
	f.fail(f.eachQuota(f.v, func(dir meta.Ino, _ *dirQuota) (err error) {
		inside := root == meta.RootIno
		if !inside && dir != root {
			inside, err = f.within(f.v, root, dir, known)
		}
		if inside {
			quotas = append(quotas, dir)
		}
		return err
	}))
	return quotas
}

// ofParents returns the quotas of a file with names in these directories, which ascend.
func (f *quotaFinder) ofParents(dirs []meta.Ino) (quotas []meta.Ino) {
	for _, dir := range dirs[:min(len(dirs), maxParents)] {
		quotas = append(quotas, f.at(dir)...)
	}
	slices.Sort(quotas)
	return slices.Compact(quotas)
}

// ofOrphan returns the quotas among orphan.Above.
func (f *quotaFinder) ofOrphan(above []meta.Ino) []meta.Ino {
	return slices.DeleteFunc(slices.Clone(above), func(dir meta.Ino) bool { return !f.has(dir) })
}

// position is what an inode's quotas and its use of them follow from.
type position struct {
	ino, parent meta.Ino
	named       bool
	use         meta.Room
}

func positionOf(n *inode) position {
	return position{n.Ino, n.Parent, n.Nlink > 0, meta.Room{Bytes: n.Bytes, Files: 1}}
}

// of returns the quotas of an inode, as if pending had been written.
func (f *quotaFinder) of(p position, pending []edit) []meta.Ino {
	switch {
	case p.ino == 0:
		return nil
	case p.parent != 0:
		return f.at(p.parent)
	case p.named:
		return f.ofParents(f.firstParents(p.ino, pending))
	}
	var o orphan
	k := f.orphanKey(p.ino)
	_, err := get(f.v, k, &o)
	f.fail(err)
	for _, e := range pending {
		if e.val != nil && bytes.Equal(e.key, k) {
			f.fail(decode(k, e.val, &o))
		}
	}
	return f.ofOrphan(o.Above)
}

// firstParents returns at least the first maxParents directories of a file with several names.
func (f *quotaFinder) firstParents(ino meta.Ino, pending []edit) (dirs []meta.Ino) {
	prefix := key(prefixParent, uint64(f.Layer), uint64(ino))
	f.fail(f.v.Scan(prefix, kv.PrefixEnd(prefix), func(k, _ []byte) bool {
		dirs = append(dirs, meta.Ino(keyInt(k, 2)))
		return len(dirs) < maxParents+len(pending)
	}))
	for _, e := range pending {
		if !bytes.HasPrefix(e.key, prefix) {
			continue
		}
		dir := meta.Ino(keyInt(e.key, 2))
		if i, found := slices.BinarySearch(dirs, dir); found && e.val == nil {
			dirs = slices.Delete(dirs, i, i+1)
		} else if !found && e.val != nil {
			dirs = slices.Insert(dirs, i, dir)
		}
	}
	return dirs
}

// quotaSums has an amount for each quota, which wraps if it is negative.
type quotaSums map[meta.Ino]meta.Room

func (s quotaSums) add(quotas []meta.Ino, use meta.Room) {
	for _, dir := range quotas {
		s[dir] = plus(s[dir], use)
	}
}

func (s quotaSums) subtract(quotas []meta.Ino, use meta.Room) { s.add(quotas, minus(meta.Room{}, use)) }

func (s quotaSums) dirs() []meta.Ino { return slices.Sorted(maps.Keys(s)) }
