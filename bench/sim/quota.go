package sim

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// use is what the drive takes after entry index, by the servers' own count.
func (o *oracle) use(index uint64) *meta.StatFSResult {
	res, err := state.Read(o.views[index-1], theDrive, &meta.StatFS{})
	if err != nil {
		o.w.fail("entry %d: what the drive takes cannot be read: %v", index, err)
		return &meta.StatFSResult{}
	}
	return res.(*meta.StatFSResult)
}

// checkQuota checks that a drive never takes more than it may: what clients do
// by themselves is within what they were given, but for pages that a recall drives out.
func (o *oracle) checkQuota(index uint64) {
	p := o.w.plan
	if p.Bytes == 0 && p.Files == 0 {
		return
	}
	u := o.use(index)
	if p.Files != 0 && u.Files > p.Files+o.rollbacks.grownFiles || p.Bytes != 0 && u.Bytes > p.Bytes+o.w.driven+o.rollbacks.grownBytes {
		o.w.fail("entry %d: the drive takes %d files and %d bytes, and may take %d and %d", index, u.Files, u.Bytes, p.Files, p.Bytes)
	}
}

// overQuota takes an operation that was refused for the quota, and reports
// whether it was one. It must be one that makes the drive grow beyond its room.
func (o *oracle) overQuota(index uint64, it *state.Item, got meta.Outcome) bool {
	if got.Err == nil || got.Err.Kind != errs.Quota {
		return false
	}
	o.stats.OverQuota++
	p := o.w.plan
	u := o.use(index) // after the entry: what came behind it may have freed something
	if index > 1 {
		was := o.use(index - 1)
		u.Files, u.Bytes = max(u.Files, was.Files), max(u.Bytes, was.Bytes)
	}
	files, bytes := uint64(0), uint64(0)
	switch op := it.Op.(type) {
	case *meta.Make:
		files, bytes = 1, uint64(len(op.Target))
	case *meta.Write:
		for i := range op.Extents {
			bytes += uint64(op.Extents[i].Len)
		}
		if k := o.w.history.incarnations[it.Session].k; k != nil {
			k.failed = true
			o.w.data.blockFailed(k.c)
		}
	}
	if (p.Files == 0 || files == 0 || u.Files+files+it.Reserved.Files <= p.Files) &&
		(p.Bytes == 0 || bytes == 0 || u.Bytes+bytes+it.Reserved.Bytes <= p.Bytes) {
		o.w.fail("entry %d: %T is refused for the quota (%d of %d files, %d of %d bytes): %v",
			index, it.Op, u.Files, p.Files, u.Bytes, p.Bytes, got.Err)
	}
	return true
}
