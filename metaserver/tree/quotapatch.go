package tree

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// quotaPatch works out what a merge or rollback does to directory quotas. A patch lists all
// inodes below a directory that it moves, so their changes are complete. Limits are settings of
// the drive, and stay as they are.
type quotaPatch struct {
	before, after *quotaFinder
	changes       quotaSums
	nested, ended map[meta.Ino]bool
}

func newQuotaPatch(ours side, inodes []*patchedInode) *quotaPatch {
	q := &quotaPatch{ours.quotaFinder(ours.v), ours.quotaFinder(ours.v), quotaSums{}, map[meta.Ino]bool{}, map[meta.Ino]bool{}}
	q.after.moved = map[meta.Ino]meta.Ino{}
	for _, p := range inodes {
		if len(p.links) > 0 && cmp.Or(p.source, p.old).IsDir() {
			q.after.moved[p.ino] = p.dirs()[0]
		}
	}
	return q
}

func (n *patchedInode) dirs() []meta.Ino { return slices.Sorted(maps.Keys(n.links)) }

func (q *quotaPatch) err() error { return cmp.Or(q.before.err, q.after.err) }

// check refuses a result that grows beyond a quota. As for the drive's, removed files do not count.
func (q *quotaPatch) check(inodes []*patchedInode, drive string) error {
	growth := quotaSums{}
	for _, p := range inodes {
		if p.old != nil {
			growth.subtract(q.before.of(p.old.position(), nil), p.old.position().use)
		}
		growth.add(q.after.ofParents(p.dirs()), cmp.Or(p.source, p.old).position().use)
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

// book notes that p becomes n.
func (q *quotaPatch) book(p *patchedInode, n *inode) {
	if p.old != nil {
		q.changes.subtract(q.before.of(p.old.position(), nil), p.old.position().use)
	}
	quotas := q.after.ofParents(p.dirs())
	if len(p.links) == 0 {
		quotas = q.before.at(p.lastDir)
	}
	q.changes.add(quotas, n.position().use)
	if n.IsDir() && q.before.has(p.ino) {
		q.changes.add([]meta.Ino{p.ino}, meta.Room{})
		q.ended[p.ino] = len(p.links) == 0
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
