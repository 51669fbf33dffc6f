package core

import (
	"slices"
	"strings"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Programs that take locks and open files without pause would keep a merge out for ever. While a merge
// waits for its turn, the leader therefore grants no leases on the drive, and holds back the requests
// that start such a use. What is in progress then runs out.

// AwaitTurn starts or continues the wait of a merge. It holds back the creation of files whose names
// end in ".lock", and the lookups of Names. It has no answer.
type AwaitTurn struct {
	Drive meta.DriveID
	Turn  uint64          // random
	Names []state.NameKey // in addition to those of earlier events
	// Holders were in the merge's way after the previous AwaitTurn. Their requests from before that event
	// go on, because a holder may need them to finish: git takes the lock of HEAD while it has that of the index.
	Holders []meta.SessionID
}

// EndTurn lets all requests go on that AwaitTurn has held back.
type EndTurn struct {
	Drive meta.DriveID
	Turn  uint64
}

func (AwaitTurn) event() {}
func (EndTurn) event()   {}

type turn struct {
	id    uint64
	names map[state.NameKey]bool
	held  []heldRequest
	older int // how many of held came before the last AwaitTurn
}

type heldRequest struct {
	session meta.SessionID
	start   func()
}

func (t *turn) holdsBack(op meta.Op) bool {
	switch op := op.(type) {
	case *meta.Make:
		return strings.HasSuffix(op.Name, ".lock")
	case *meta.Lookup:
		return t.names[state.NameKey{Dir: op.Parent, Name: op.Name}]
	}
	return false
}

// inTurn starts a session's request now, or when a waiting merge lets it go on.
func (se *session) inTurn(op meta.Op, start func()) {
	for _, t := range se.drive.barrier.turns {
		if t.holdsBack(op) {
			t.held = append(t.held, heldRequest{se.ID, start})
			return
		}
	}
	start()
}

func (b *driveBarrier) findTurn(id uint64) int {
	return slices.IndexFunc(b.turns, func(t *turn) bool { return t.id == id })
}

func (k *barrierKeeper) awaitTurn(ev AwaitTurn) {
	d := k.sessions.drive(ev.Drive)
	b := &d.barrier
	if b.findTurn(ev.Turn) < 0 {
		b.turns = append(b.turns, &turn{id: ev.Turn, names: map[state.NameKey]bool{}})
		b.withheld[meta.LeaseRead]++
	}
	t, cached := b.turns[b.findTurn(ev.Turn)], &TouchSet{}
	for _, n := range ev.Names {
		if !t.names[n] {
			t.names[n], cached.Names = true, append(cached.Names, n)
		}
	}
	var left []heldRequest
	for i, r := range t.held {
		if i < t.older && slices.Contains(ev.Holders, r.session) {
			k.ready.push(r.start)
		} else {
			left = append(left, r)
		}
	}
	t.held, t.older = left, len(left)
	k.await([]barrier{{drive: ev.Drive, kind: meta.LeaseRead, only: cached}}, func() { k.forget(d) })
}

func (k *barrierKeeper) endTurn(ev EndTurn) {
	d := k.sessions.drives[ev.Drive]
	if d == nil || d.barrier.findTurn(ev.Turn) < 0 { // it began in an earlier term
		return
	}
	b := &d.barrier
	i := b.findTurn(ev.Turn)
	for _, r := range b.turns[i].held {
		k.ready.push(r.start)
	}
	b.turns = slices.Delete(b.turns, i, i+1)
	b.withheld[meta.LeaseRead]--
	k.forget(d)
}
