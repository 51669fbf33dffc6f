package tree

import (
	"cmp"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Overdraft bounds what Apply adds beyond the quota of the drive and those of its directories.
type Overdraft struct {
	Quota Room       // of the drive
	Left  *meta.Room // is reduced by that amount
}

// excess is how far one operation goes beyond the quotas. A file counts once, although it may be
// under several of them.
type excess struct {
	*Overdraft // nil: nothing is bounded
	amount     meta.Room
}

// add notes that the usage under a limit changes from before to after.
func (e *excess) add(before, after meta.Room, limit Room) error {
	beyond := func(before, after, limit uint64) uint64 { return after - min(after, max(before, limit)) }
	e.amount.Bytes = max(e.amount.Bytes, beyond(before.Bytes, after.Bytes, limit.Bytes))
	e.amount.Files = max(e.amount.Files, beyond(before.Files, after.Files, limit.Files))
	if e.amount.Bytes > e.Left.Bytes || e.amount.Files > e.Left.Files {
		return fail("tree.quota", errs.Quota, "the quota is used up, and so is the session's credit")
	}
	return nil
}

// addDrive takes the bytes that are counted twice for now: see unit.replaced.
func (e *excess) addDrive(before, after *counters, replaced uint64) error {
	if e.Overdraft == nil {
		return nil
	}
	return e.add(meta.Room{Bytes: before.Bytes + replaced, Files: before.Files}, meta.Room{Bytes: after.Bytes, Files: after.Files}, e.Quota)
}

func (e *excess) addDirectory(q dirQuota, change meta.Room, replaced uint64) error {
	before := plus(q.use(), meta.Room{Bytes: replaced})
	q.Used = plus(q.Used, change)
	return e.add(before, q.use(), Room{cmp.Or(q.Max.Bytes, Unlimited.Bytes), cmp.Or(q.Max.Files, Unlimited.Files)})
}

// settle is called when the operation has succeeded.
func (e *excess) settle() {
	if e.Overdraft != nil {
		*e.Left = minus(*e.Left, e.amount)
	}
}
