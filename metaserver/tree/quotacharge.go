package tree

import (
	"encoding/binary"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// chargeDirQuotas books the unit's changes of inodes. It comes before any write, so it can
// still refuse the operation.
func (u *unit) chargeDirQuotas() error {
	f, changes := u.quotaFinder(u.tx), quotaSums{}
	for _, n := range u.nodes {
		now := positionOf(&n.inode)
		if n.dead {
			now = position{}
		}
		if now == n.loaded && !n.relinked && u.needed == 0 {
			continue
		}
		before, after := f.of(n.loaded, nil), f.of(now, u.edits)
		switch wasDir := n.IsDir() && n.loaded.named; {
		case wasDir && !now.named:
			f.fail(u.endQuota(n.Ino))
		case wasDir && !slices.Equal(before, after): // it would take a walk to count what moves
			f.fail(fail("tree.rename", errs.CrossDevice, "directory %d would cross the boundary of a quota", n.Ino))
		}
		changes.subtract(before, n.loaded.use)
		changes.add(after, now.use)
	}
	for _, dir := range changes.dirs() {
		if u.enforce && f.err == nil {
			f.fail(u.checkDirQuota(f, dir, plus(changes[dir], meta.Room{Bytes: u.needed - u.replaced})))
		}
		if u.excess.Overdraft != nil && f.err == nil {
			f.fail(u.excess.addDirectory(*f.record(dir), changes[dir], u.replaced))
		}
		if changes[dir] != (meta.Room{}) {
			f.fail(u.addToQuota(dir, dirQuota{Used: changes[dir]}))
		}
	}
	return f.err
}

// fullDirOp is the errs.Error.Op of a refusal for a directory's quota.
const fullDirOp = "tree.quota(%d)"

// FullDirectory returns the directory whose quota caused an errs.Quota or errs.Again, or 0.
func FullDirectory(err error) (dir meta.Ino) {
	if e, ok := err.(*errs.Error); ok && e != nil && (e.Kind == errs.Quota || e.Kind == errs.Again) {
		if _, err := fmt.Sscanf(e.Op, fullDirOp, &dir); err == nil {
			return dir
		}
	}
	return 0
}

func (u *unit) checkDirQuota(f *quotaFinder, dir meta.Ino, growth meta.Room) error {
	q, reserved := f.record(dir), f.reserved(dir)
	if q.fits(growth, reserved) {
		return nil
	}
	op, free := fmt.Sprintf(fullDirOp, dir), q.free(reserved)
	switch {
	case reserved != meta.Room{}:
		return fail(op, errs.Again, "the directory is full but for what sessions were promised")
	case f.awaitsDeletes(dir):
		return fail(op, errs.Again, "the directory is full, deletes are pending")
	}
	limit, left, unit := q.Max.Bytes, free.Bytes, "bytes"
	if !q.fits(meta.Room{Files: growth.Files}, reserved) {
		limit, left, unit = q.Max.Files, free.Files, "files"
	}
	// It names no path, since the directory may be outside the caller's subtree.
	return errs.E(op, errs.Quota, fmt.Sprintf("a directory with a limit of %d %s may hold %d more", limit, unit, left), nil).
		WithHint("delete files, or raise the quota with `agentdrive drive set DRIVE --path DIR`; `agentdrive drive get DRIVE` lists the quotas")
}

// maxPendingDeletes bounds the work of awaitsDeletes.
const maxPendingDeletes = 1024

// awaitsDeletes reports whether an unresolved orphan or a trim may count for a quota.
func (f *quotaFinder) awaitsDeletes(dir meta.Ino) (found bool) {
	seen := 0
	visit := func(k, _ []byte) bool { // both kinds of key end with the inode
		n := inode{Attr: meta.Attr{Ino: meta.Ino(binary.BigEndian.Uint64(k[len(k)-8:]))}}
		exists, err := get(f.v, f.inodeKey(n.Ino), &n)
		f.fail(err)
		seen++
		found = found || seen > maxPendingDeletes || exists && slices.Contains(f.of(positionOf(&n), nil), dir)
		return !found
	}
	f.fail(f.v.Scan(f.unresolvedKey(0, 0), key(prefixUnresolved, uint64(f.Layer)+1), visit))
	f.fail(f.v.Scan(f.gcKey(gcTrim, 0), f.gcKey(gcTrim+1, 0), visit))
	return found
}
