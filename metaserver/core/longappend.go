package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// The kernel splits a long append into pieces. If those are synchronous, the first piece leaves the
// file latched for its session until the last has been applied (rule C16). A snapshot or a move between two
// pieces would divide the record too, so those wait at an appendGate.

// maxAppendPieces is enough for 64 MiB. After that many, the waiting operations go first.
const maxAppendPieces = 256

// appendPatience is how long a file stays latched for the next piece: 5 s.
func (e *env) appendPatience() Time { return e.cfg.TTL / 3 }

// longAppend holds the latch of a file between two pieces.
type longAppend struct {
	latchSet
	pieces   int
	activeAt Time
}

// appendGate waits until no long append is in progress on some drives, and holds back those that would start.
type appendGate struct {
	drives   []meta.DriveID
	deadline Time   // at which the appends in progress lose their latches
	then     func() // nil once it is about to run
	held     []*mutation
}

func (mu *mutator) hasLongAppend(drives []meta.DriveID) bool {
	return slices.ContainsFunc(mu.longAppends, func(a *longAppend) bool { return slices.Contains(drives, a.owner.Drive) })
}

// gateOf returns the oldest gate of a drive, or nil.
func (mu *mutator) gateOf(drive meta.DriveID) *appendGate {
	if i := slices.IndexFunc(mu.gates, func(g *appendGate) bool { return slices.Contains(g.drives, drive) }); i >= 0 {
		return mu.gates[i]
	}
	return nil
}

// awaitsLongAppends reports whether one of the drives has a long append in progress. If so, it calls retry once they have none.
func (mu *mutator) awaitsLongAppends(drives []meta.DriveID, retry func()) bool {
	if !mu.hasLongAppend(drives) {
		return false
	}
	mu.gates = append(mu.gates, &appendGate{drives: drives, deadline: mu.now + 2*mu.cfg.TTL, then: retry})
	return true
}

// openGates removes a gate only when its waiter runs, so that no append starts before that.
func (mu *mutator) openGates() {
	for _, g := range mu.gates {
		then := g.then
		if then == nil || mu.hasLongAppend(g.drives) {
			continue
		}
		g.then = nil
		mu.ready.push(func() {
			mu.gates = slices.DeleteFunc(mu.gates, func(other *appendGate) bool { return other == g })
			then()
			for _, m := range g.held {
				mu.start(m)
			}
		})
	}
}

func (mu *mutator) onLongAppend(se *session, f *meta.LongAppend) {
	se.appending = slices.DeleteFunc(se.appending, func(ino meta.Ino) bool { return ino == f.Ino })
	if !f.Done && len(se.appending) < meta.OpWindow {
		se.appending = append(se.appending, f.Ino)
	}
	mu.endLongAppends()
}

// isPiece reports whether the mutation is part of a long append.
func (m *mutation) isPiece() bool {
	w, ok := m.intent.Op.(*meta.Write)
	return ok && w.Append && slices.Contains(m.se.appending, w.Ino)
}

// isAppendingTo reports whether a file is latched for a long append of the session.
func (se *session) isAppendingTo(ino meta.Ino) bool {
	l := se.drive.latches.byKey[latchKey{ino: ino}]
	return l != nil && l.appender != nil && l.appender.owner == se
}

// latchPiece is takeLatches for a piece. Later pieces overtake the operations that wait for the file.
func (mu *mutator) latchPiece(m *mutation, file latchKey) {
	table, specs := &m.se.drive.latches, []latchSpec{{file, latchSession}}
	m.latches = latchSet{owner: m.se, specs: specs, onAcquired: func() {
		l := table.byKey[file]
		if l.appender == nil {
			if g := mu.gateOf(m.se.Drive); g != nil {
				m.release(false)
				g.held = append(g.held, m)
				return
			}
			l.appender = &longAppend{latchSet: latchSet{owner: m.se, specs: specs}}
			l.grantTo(&l.appender.latchSet)
			mu.longAppends = append(mu.longAppends, l.appender)
			// The kernel may need a page for the next piece, which a read keeps locked while it waits for a lease.
			m.se.recalls.refuseAcquires(file.ino)
		}
		l.appender.pieces++
		l.appender.activeAt = mu.now
		mu.recallAndPropose(m)
	}}
	if m.se.isAppendingTo(file.ino) {
		table.byKey[file].grantTo(&m.latches)
	}
	table.acquire(&m.latches)
}

// endLongAppends frees the files whose appends are done or overdue. The leader's regular Ticks suffice for that.
func (mu *mutator) endLongAppends() {
	mu.longAppends = slices.DeleteFunc(mu.longAppends, func(a *longAppend) bool {
		se, file := a.owner, a.specs[0].latchKey
		l := se.drive.latches.byKey[file]
		if l.count[latchSession] > 1 { // a piece is in progress
			a.activeAt = mu.now
		}
		i := slices.Index(se.appending, file.ino)
		if i >= 0 {
			g := mu.gateOf(se.Drive)
			if !se.ended && a.pieces < maxAppendPieces && mu.now-a.activeAt < mu.appendPatience() && (g == nil || mu.now < g.deadline) {
				return false
			}
			se.appending = slices.Delete(se.appending, i, i+1)
		}
		l.appender = nil
		se.drive.latches.release(&a.latchSet, false)
		return true
	})
	mu.openGates()
}
