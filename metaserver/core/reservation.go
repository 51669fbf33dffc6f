package core

import (
	"slices"
	"strings"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Programs that take locks and open files without pause would keep a merge out for ever. So a waiting merge
// reserves the drive: the leader grants no leases on it, and holds back the requests that start such a use.
// The uses in progress then end.

// AwaitTurn starts or extends the reservation of a merge. It holds back the creation of files whose names
// end in ".lock", and the lookups of Names. It has no answer.
type AwaitTurn struct {
	Drive meta.DriveID
	Turn  uint64          // the ID of the reservation; random
	Names []state.NameKey // in addition to those of earlier events
	// Holders were in the merge's way after the previous AwaitTurn. Their requests from before that event
	// go on, because a holder may need them to finish: git takes the lock of HEAD while it has that of the index.
	Holders []meta.SessionID
}

// EndTurn ends a reservation, and starts the requests that it has held back.
type EndTurn struct {
	Drive meta.DriveID
	Turn  uint64
}

func (AwaitTurn) event() {}
func (EndTurn) event()   {}

type reservation struct {
	id    uint64
	names map[state.NameKey]bool
	held  []heldRequest
	older int // how many of held came before the last AwaitTurn
}

type heldRequest struct {
	session meta.SessionID
	start   func()
}

func (r *reservation) holdsBack(op meta.Op) bool {
	switch op := op.(type) {
	case *meta.Make:
		return strings.HasSuffix(op.Name, ".lock")
	case *meta.Lookup:
		return r.names[state.NameKey{Dir: op.Parent, Name: op.Name}]
	}
	return false
}

// unlessReserved starts a session's request now, or when the reservation of a merge lets it go on.
func (se *session) unlessReserved(op meta.Op, start func()) {
	for _, r := range se.drive.barrier.reservations {
		if r.holdsBack(op) {
			r.held = append(r.held, heldRequest{se.ID, start})
			return
		}
	}
	start()
}

func (b *driveBarrier) findReservation(id uint64) int {
	return slices.IndexFunc(b.reservations, func(r *reservation) bool { return r.id == id })
}

func (k *barrierKeeper) reserve(ev AwaitTurn) {
	d := k.sessions.drive(ev.Drive)
	b := &d.barrier
	if b.findReservation(ev.Turn) < 0 {
		b.reservations = append(b.reservations, &reservation{id: ev.Turn, names: map[state.NameKey]bool{}})
		b.withheld[meta.LeaseRead]++
	}
	r, cached := b.reservations[b.findReservation(ev.Turn)], &TouchSet{}
	for _, n := range ev.Names {
		if !r.names[n] {
			r.names[n], cached.Names = true, append(cached.Names, n)
		}
	}
	var left []heldRequest
	for i, held := range r.held {
		if i < r.older && slices.Contains(ev.Holders, held.session) {
			k.ready.push(held.start)
		} else {
			left = append(left, held)
		}
	}
	r.held, r.older = left, len(left)
	k.await([]barrier{{drive: ev.Drive, kind: meta.LeaseRead, only: cached}}, func() { k.forget(d) })
}

func (k *barrierKeeper) endReservation(ev EndTurn) {
	d := k.sessions.drives[ev.Drive]
	if d == nil || d.barrier.findReservation(ev.Turn) < 0 { // it began in an earlier term
		return
	}
	b := &d.barrier
	i := b.findReservation(ev.Turn)
	for _, held := range b.reservations[i].held {
		k.ready.push(held.start)
	}
	b.reservations = slices.Delete(b.reservations, i, i+1)
	b.withheld[meta.LeaseRead]--
	k.forget(d)
}
