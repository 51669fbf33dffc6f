package core

import (
	"cmp"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// While a session has a meta.SharedPagesLock, no other gets the file's write lease. So their changes of
// its content are synchronous, whatever their release, and the leader refuses them (rule S14).

var errSharedPages = errs.E("session.op", errs.Busy, "a sandbox is reading the file through shared pages", nil).
	WithHint("write a new file and rename it into place; `agentdrive locks` names the reader")

// awaitsSharedPages reports whether a mutation would change a file that has such a lock. It then waits for the readers if the drive
// has the setting, and otherwise continues. The lock alone proves nothing, because any client can claim one.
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
		m.release(false)
		m.readersDeadline = cmp.Or(m.readersDeadline, mu.now+mu.readersWait(m))
		mu.awaitingReaders = append(mu.awaitingReaders, m)
	})
	return true
}

// refusal is a session's last change that was refused for shared pages.
type refusal struct {
	ino meta.Ino
	at  Time
}

// readersWait is how long a mutation waits for the lock to end: a reader's mount learns of a close only after close(2)
// has returned. Right after a refusal the wait is short, because a kernel writes a mapping back one page at a time.
func (mu *mutator) readersWait(m *mutation) Time {
	const timesTheGap = 10
	if last := m.se.refusedForReaders; last.ino == m.firstInode() {
		return min(mu.tickInterval(), timesTheGap*(mu.now-last.at))
	}
	return mu.tickInterval()
}

func (m *mutation) firstInode() meta.Ino { return meta.Describe(m.intent.Op).Inodes[0] }

// endReaderWaits continues the mutations whose file has no such lock any more, and refuses those whose wait is over.
func (mu *mutator) endReaderWaits() {
	waiting := mu.awaitingReaders
	mu.awaitingReaders = nil
	for _, m := range waiting {
		switch se := m.se; {
		case se.ended || !se.drive.locks.table.SharedByOthers(m.firstInode(), se.ID):
			mu.start(m)
		case mu.now < m.readersDeadline:
			mu.awaitingReaders = append(mu.awaitingReaders, m)
		default: // nothing is recorded, so a repetition on the next stream is decided again
			se.refusedForReaders = refusal{m.firstInode(), mu.now}
			delete(se.ops.inFlight, m.item.ID)
			se.ops.acked = append(se.ops.acked, m.item.Acked...)
			if se.stream != nil {
				se.stream.answered[m.item.ID] = true
				mu.sendReply(se.stream, m.item.ID, meta.Failed(errSharedPages), nil)
			}
		}
	}
}

// readerWaitEnd returns the earliest deadline of those mutations, or 0.
func (mu *mutator) readerWaitEnd() (end Time) {
	for _, m := range mu.awaitingReaders {
		end = earliest(end, m.readersDeadline)
	}
	return end
}
