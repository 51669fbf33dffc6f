package core

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// While a session has a meta.SharedPagesLock, no other gets the file's write lease. So their changes of
// its content are synchronous, whatever their release, and the leader refuses them (rule S14).

var errSharedPages = errs.E("session.op", errs.Busy, "a sandbox is reading the file through shared pages", nil).
	WithHint("write a new file and rename it into place; `agentdrive locks` names the reader")

// awaitsSharedPages reports whether a mutation would change a file that has such a lock. It is then refused if the drive
// has the setting, and otherwise continued. The lock alone proves nothing, because any client can claim one.
func (mu *mutator) awaitsSharedPages(m *mutation) bool {
	se := m.se
	if m.ignoresSharedPages || se.drive.locks.table.Len() == 0 {
		return false
	}
	desc := meta.Describe(m.intent.Op)
	if desc.Access != meta.ChangesContent || !se.drive.locks.table.SharedByOthers(desc.Inodes[0], se.ID) {
		return false
	}
	mu.stateReader.read(se.Drive, 0, &meta.GetLock{Lock: meta.SharedPagesLock(desc.Inodes[0], meta.LockShared)}, func(o meta.Outcome) {
		if m.ignoresSharedPages = failedWith(&o, errs.Unsupported); m.ignoresSharedPages {
			mu.recallAndPropose(m)
			return
		}
		// Nothing is recorded, so a repetition on the next stream is decided again.
		m.release(false)
		delete(se.ops.inFlight, m.item.ID)
		se.ops.acked = append(se.ops.acked, m.item.Acked...)
		if se.stream != nil {
			se.stream.answered[m.item.ID] = true
			mu.sendReply(se.stream, m.item.ID, meta.Failed(errSharedPages), nil)
		}
	})
	return true
}
