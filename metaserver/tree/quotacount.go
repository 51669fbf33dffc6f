package tree

import (
	"cmp"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// A new quota books all changes from its first moment. So in every later state its record is
// short by the same amount, which a walk of any one of them finds, outside the Raft log.

// QuotaCount is what a directory held when its quota began.
type QuotaCount struct {
	Dir   meta.Ino
	Began uint64 // dirQuota.Uncounted; 0 if there is nothing to count
	Held  meta.Room
}

// UncountedQuotas lists the directories that need CountDirQuota.
func (s Space) UncountedQuotas(v kv.View) (dirs []meta.Ino, err error) {
	v = s.view(v)
	var sums counters
	if _, err := get(v, s.counterKey(), &sums); err != nil || sums.DirQuotas == 0 {
		return nil, err
	}
	err = s.eachQuota(v, func(dir meta.Ino, q *dirQuota) error {
		if q.Uncounted != 0 {
			dirs = append(dirs, dir)
		}
		return nil
	})
	return dirs, err
}

// CountDirQuota walks the tree of a new quota, in a view without a merge in progress. It calls
// step for each name, and stops if that fails.
func (s Space) CountDirQuota(v kv.View, dir meta.Ino, step func() error) (QuotaCount, error) {
	tree := s.open(v)
	f := s.quotaFinder(tree.v)
	q := f.record(dir)
	if q.Uncounted == 0 {
		return QuotaCount{}, f.err
	}
	var total meta.Room
	pending, seen := []meta.Ino{dir}, map[meta.Ino]bool{}
	visit := func(_ string, ino meta.Ino) error {
		n, err := s.inode(tree.v, ino)
		if err := cmp.Or(err, step()); err != nil || seen[ino] {
			return err
		}
		if n.Parent == 0 { // several names, or none
			seen[ino] = true
			if !slices.Contains(f.of(positionOf(n), nil), dir) {
				return nil
			}
		} else if n.IsDir() {
			pending = append(pending, ino)
		}
		total = plus(total, positionOf(n).use)
		return nil
	}
	for len(pending) > 0 && f.err == nil {
		next := pending[len(pending)-1]
		pending = pending[:len(pending)-1]
		f.fail(tree.EachEntry(next, visit))
	}
	f.fail(scanPrefix(tree.v, key(prefixOrphan, uint64(s.Layer)), func(k, _ []byte) error { return visit("", meta.Ino(keyInt(k, 1))) }))
	return QuotaCount{dir, q.Uncounted, minus(total, q.Used)}, f.err
}

// CompleteDirQuota adds a count to its quota, unless that has one or has ended.
func (s Space) CompleteDirQuota(tx kv.Tx, st Stamp, c QuotaCount) error {
	u := s.newUnit(tx, st)
	var q dirQuota
	if _, err := get(u.tx, s.quotaKey(c.Dir), &q); err != nil || q.Uncounted == 0 || q.Uncounted != c.Began {
		return err
	}
	q.Used, q.Uncounted = plus(q.Used, c.Held), 0
	u.set(s.quotaKey(c.Dir), encode(&q))
	return u.commit()
}

// dirQuotas compares the records of quotas with the sums over all inodes.
func (c *checker) dirQuotas(f *quotaFinder, want quotaSums, number uint32) error {
	if f.err != nil {
		c.problem(0, "directory quotas cannot be checked: %v", f.err)
		return nil
	}
	var found uint32
	err := c.eachQuota(c.v, func(dir meta.Ino, q *dirQuota) error {
		found++
		parent := f.parent(dir)
		if parent == 0 {
			c.problem(dir, "directory %d has a quota, but no name", dir)
		}
		if use := want[dir]; q.Uncounted == 0 && q.Used != use {
			c.problem(dir, "quota of directory %d: %d files, want %d; %d bytes, want %d", dir, q.Used.Files, use.Files, q.Used.Bytes, use.Bytes)
		}
		for _, outer := range f.at(parent) {
			if !f.record(outer).Nested {
				c.problem(outer, "quota of directory %d is not marked as having others below it", outer)
			}
		}
		return f.err
	})
	if err == nil && found != number {
		c.problem(0, "counters: %d directory quotas, want %d", number, found)
	}
	return err
}
