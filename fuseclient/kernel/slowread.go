//go:build linux

package kernel

import (
	"slices"
	"time"

	"agentdrive/fuseclient/core"
)

// The kernel locks the pages of a READ until the reply, and an invalidation waits for those locks. If the
// READ waits for a bucket that hangs, the mount would not acknowledge a recall, and would lose its session.
// So a slow READ becomes a pageLocker, whose pages an invalidation skips. Nobody can read those pages meanwhile.

// slowRead is how long a READ may delay an invalidation.
const slowRead = time.Second

// fetchData fills buf from a plan. overtaken reports that an invalidation has skipped the READ's
// pages, so that the bytes may be out of date, and the caller must plan again.
func (f *fileSystem) fetchData(call *Call, op core.ReadFile, plan *core.FilePlan, buf []byte) (n int, overtaken bool, err error) {
	call.releaseLent() // from an earlier plan
	if op.Direct || !slices.ContainsFunc(plan.Pieces, func(p core.Piece) bool { return p.Block != nil }) {
		n, err = f.backend.ReadData(call, plan, buf)
		return n, false, err
	}
	added := make(chan *pageLocker, 1)
	timer := time.AfterFunc(slowRead, func() {
		locker := &pageLocker{ino: op.Ino, span: pageSpan(op.Off, uint64(op.Len)), isRead: true}
		f.conn.sequencer.addLocker(locker)
		added <- locker
	})
	n, err = f.backend.ReadData(call, plan, buf)
	if timer.Stop() {
		return n, false, err
	}
	drops := f.conn.sequencer.removeLocker(<-added)
	f.conn.scheduleDrops(op.Ino, drops...)
	return n, len(drops) > 0, err
}
