package tree

import (
	"cmp"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/meta"
)

// quotaPatch works out what a merge or rollback does to directory quotas. It takes each inode
// of the patch out of the quotas above its old names, and adds it to the quotas above its new names.
// That is complete, because a patch lists all inodes below a directory that it moves. The limits
// themselves are settings of the drive, and a merge does not change them.
type quotaPatch struct {
	before, after *quotaFinder // after sees the directories in their new parents
	changes       quotaSums
	nested, ended map[meta.Ino]bool // the quotas that now contain another quota, and those whose directory is removed
}

func newQuotaPatch(ours *version, inodes []*planner.Inode) *quotaPatch {
	q := &quotaPatch{ours.quotaFinder(ours.v), ours.quotaFinder(ours.v), quotaSums{}, map[meta.Ino]bool{}, map[meta.Ino]bool{}}
	q.after.moved = map[meta.Ino]meta.Ino{}
	for _, p := range inodes {
		if len(p.Links) > 0 && p.Result().IsDir() {
			q.after.moved[p.Ino] = dirsOf(p)[0]
		}
	}
	return q
}

// dirsOf returns the directories in which an inode has a name after the patch.
func dirsOf(p *planner.Inode) (dirs []meta.Ino) {
	for _, link := range p.Links {
		dirs = append(dirs, link.Dir)
	}
	return dirs
}

func (q *quotaPatch) err() error { return cmp.Or(q.before.err, q.after.err) }

// check refuses a result that grows beyond a quota. As for the drive's quota, removed files count as freed at once.
func (q *quotaPatch) check(inodes []*planner.Inode, drive string) error {
	growth := quotaSums{}
	for _, p := range inodes {
		if p.Old != nil {
			growth.subtract(q.before.of(positionOf(&p.Old.Inode), nil), positionOf(&p.Old.Inode).use)
		}
		growth.add(q.after.ofParents(dirsOf(p)), positionOf(&p.Result().Inode).use)
	}
	for _, dir := range growth.dirs() {
		if !q.before.record(dir).fits(growth[dir], meta.Room{}) {
			path, err := q.before.directoryPath(q.before.v, dir)
			return cmp.Or[error](q.err(), err, errs.E("", errs.Quota, fmt.Sprintf("the result exceeds the quota of %q in drive %q", path, drive), nil).
				WithHint(fmt.Sprintf("raise it with `agentdrive drive set %s --path %q`", drive, path)))
		}
	}
	return q.err()
}

// book notes that the inode p gets the record n. An orphan counts for the quotas above its last name.
func (q *quotaPatch) book(p *planner.Inode, n *inode) {
	if p.Old != nil {
		q.changes.subtract(q.before.of(positionOf(&p.Old.Inode), nil), positionOf(&p.Old.Inode).use)
	}
	quotas := q.after.ofParents(dirsOf(p))
	if len(p.Links) == 0 {
		quotas = q.before.at(p.Last.Dir)
	}
	q.changes.add(quotas, positionOf(n).use)
	if n.IsDir() && q.before.has(p.Ino) {
		q.changes.add([]meta.Ino{p.Ino}, meta.Room{})
		q.ended[p.Ino] = len(p.Links) == 0
		for _, outer := range quotas {
			q.nested[outer] = true
		}
	}
}

// write emits differences instead of whole records, since orphans may die during the patch.
func (q *quotaPatch) write(w *patchWriter) {
	w.fail(q.err())
	for _, dir := range q.changes.dirs() {
		change := dirQuota{Used: q.changes[dir], Nested: q.nested[dir]}
		if q.ended[dir] {
			w.set(w.ours.quotaKey(dir), nil)
		} else if change != (dirQuota{}) {
			w.set(w.ours.quotaKey(dir), encode(&change))
		}
	}
}

// patchQuota applies a record of quotaPatch.write.
func (u *unit) patchQuota(k, val []byte) error {
	if len(val) == 0 {
		return u.endQuota(dirOfQuotaKey(k))
	}
	var change dirQuota
	if err := decode(k, val, &change); err != nil {
		return err
	}
	return u.addToQuota(dirOfQuotaKey(k), change)
}
