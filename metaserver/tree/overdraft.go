package tree

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Overdraft bounds what Apply adds beyond the quota of the drive and those of its directories.
type Overdraft struct {
	Quota Room       // of the drive
	Left  *meta.Room // is reduced by that amount
}

// overdraw notes that the unit takes the usage under a limit from before to after. A file
// counts once, although it may be under several limits.
func (u *unit) overdraw(before, after meta.Room, limit Room) error {
	if u.Overdraft == nil {
		return nil
	}
	excess := func(before, after, limit uint64) uint64 { return after - min(after, max(before, limit)) }
	u.overdrawn.Bytes = max(u.overdrawn.Bytes, excess(before.Bytes, after.Bytes, limit.Bytes))
	u.overdrawn.Files = max(u.overdrawn.Files, excess(before.Files, after.Files, limit.Files))
	if left := u.Overdraft.Left; u.overdrawn.Bytes > left.Bytes || u.overdrawn.Files > left.Files {
		return fail("tree.quota", errs.Quota, "the quota is used up, and so is the session's credit")
	}
	return nil
}

func (u *unit) overdrawDrive(before counters) error {
	if u.Overdraft == nil {
		return nil
	}
	return u.overdraw(meta.Room{Bytes: before.Bytes + u.replaced, Files: before.Files}, meta.Room{Bytes: u.count.Bytes, Files: u.count.Files}, u.Overdraft.Quota)
}

func (u *unit) overdrawDirectory(q dirQuota, change meta.Room) error {
	limit := Unlimited
	if q.Max.Bytes != 0 {
		limit.Bytes = q.Max.Bytes
	}
	if q.Max.Files != 0 {
		limit.Files = q.Max.Files
	}
	before := plus(q.use(), meta.Room{Bytes: u.replaced})
	q.Used = plus(q.Used, change)
	return u.overdraw(before, q.use(), limit)
}

// settleOverdraft is called when the unit has been committed.
func (u *unit) settleOverdraft() {
	if u.Overdraft != nil {
		u.Overdraft.Left.Bytes -= u.overdrawn.Bytes
		u.Overdraft.Left.Files -= u.overdrawn.Files
	}
}
