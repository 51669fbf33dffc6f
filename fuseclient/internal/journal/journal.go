// Package journal keeps what a client has acknowledged, but the servers have not yet
// stored, in shared memory. After a crash the next daemon continues the session from it.
//
// The journal also decides how long the memory of a buffered write is in use: the core
// needs a write no longer than its successor would.
package journal

import (
	"math"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/blockbuf"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/metaserver/meta"
)

// Journal follows the effects of one core. Only Forget may be called concurrently.
type Journal struct {
	store *shmstore.Store
	tx    *shmstore.Tx // during Step
	buf   []byte
	entry entry // being encoded; a field, so that it is not allocated each time

	pool       *blockbuf.Pool
	lastBuffer uint64
	deleted    []write // by this transaction

	session    meta.Resume
	sessionRef shmstore.Ref
	durable    uint64
	durableRef shmstore.Ref
	failures   shmstore.Ref
	records    map[uint64]shmstore.Ref // by seq
	lastWrite  uint64
	unplaced   map[stream][]write // oldest first
	placed     []placed           // by seq
	ops        map[meta.OpID]shmstore.Ref
	locks      map[meta.Ino]shmstore.Ref
	dirs       map[meta.Ino]shmstore.Ref
	obsolete   []shmstore.Ref // deleted by the next Step
}

// stream is the writes that share a numbering.
type stream struct {
	ino   meta.Ino
	aside bool
}

type write struct {
	id, number uint64
	ref        shmstore.Ref
	buf        *blockbuf.Buffer // or nil
}

// placed is writes that wait for the log.
type placed struct {
	seq    uint64
	ref    shmstore.Ref
	writes []write
}

// Request is a request of the kernel that must not be executed twice.
type Request struct {
	Unique uint64 // as the kernel delivers it again
	Kind   meta.OpKind
	answer shmstore.Ref
}

// NewRequest returns nil if op may simply be repeated.
func NewRequest(unique uint64, op any) *Request {
	if kind, ok := KindOf(op); ok && unique != 0 {
		return &Request{Unique: unique, Kind: kind}
	}
	return nil
}

// KindOf returns the kind of a core.Request's operation if it changes the drive.
func KindOf(op any) (kind meta.OpKind, ok bool) {
	switch op := op.(type) {
	case core.WriteFile:
		return meta.KindWrite, op.Append
	case meta.Op:
		return op.Kind(), !op.Kind().IsRead()
	}
	return 0, false
}

// Step records the effects of one step atomically. requests returns nil for one that
// needs no record.
func (j *Journal) Step(session meta.Resume, effects []core.Effect, requests func(core.ReqID) *Request) {
	j.update(func() {
		for _, ref := range j.obsolete {
			j.tx.Delete(ref)
		}
		j.obsolete = nil
		if session != j.session {
			j.session, j.sessionRef = session, j.replace(j.sessionRef, entry{kind: kindSession, session: session})
		}
		for _, ef := range effects {
			j.apply(ef, requests)
		}
	})
}

// update runs fn as one transaction.
func (j *Journal) update(fn func()) {
	if j.store == nil {
		fn() // all refs are zero
	} else {
		j.store.Update(func(tx *shmstore.Tx) {
			j.tx = tx
			fn()
		})
	}
	release(j.deleted) // not before the commit, or a successor could find writes without their buffer
	j.deleted = nil
}

// Forget removes the answer to a request, once the kernel has the reply.
func (j *Journal) Forget(r *Request) { j.store.Replace(&r.answer, kindAnswer, nil) }

// Close unmaps the journal, and leaves its records as they are.
func (j *Journal) Close() error {
	err := j.store.Close()
	for _, writes := range j.unplaced {
		release(writes)
	}
	for _, p := range j.placed {
		release(p.writes)
	}
	j.unplaced, j.placed = nil, nil
	return err
}

func (j *Journal) put(e entry) shmstore.Ref {
	if j.store == nil {
		return shmstore.Ref{}
	}
	j.entry = e
	j.buf = j.entry.encode(j.buf[:0])
	j.entry = entry{}
	return j.tx.Put(e.kind, j.buf, e.write.Data)
}

func (j *Journal) replace(old shmstore.Ref, e entry) shmstore.Ref {
	j.tx.Delete(old)
	return j.put(e)
}

func remove[K comparable](tx *shmstore.Tx, m map[K]shmstore.Ref, key K) {
	tx.Delete(m[key])
	delete(m, key)
}

func (j *Journal) apply(ef core.Effect, requests func(core.ReqID) *Request) {
	switch ef := ef.(type) {
	case core.Recorded:
		j.records[ef.Seq] = j.replace(j.records[ef.Seq], entry{kind: kindRecord, seq: ef.Seq, inos: ef.Inos, record: ef.Record})
	case core.LogGone:
		j.logGone(ef.Seq)
	case core.Buffered:
		s := stream{ef.Write.Ino, ef.Write.Aside}
		j.unplaced[s] = append(j.unplaced[s], j.putWrite(ef.Write))
		if ef.Append != 0 { // with O_SYNC the answer comes later
			j.answer(requests(ef.Append), &meta.AttrResult{Attr: meta.Attr{Ino: s.ino, Mode: meta.ModeRegular}, Off: ef.Write.Off})
		}
	case core.Placed:
		j.place(ef)
	case core.Send:
		// Late copies are reported only to save repair work.
		if f, ok := ef.Frame.(*meta.OpFrame); ok && !f.Op.Kind().IsRead() && f.Op.Kind() != meta.KindLateAck {
			e := entry{kind: kindOp, frame: meta.OpFrame{ID: f.ID, After: f.After, Op: f.Op}}
			if r := requests(ef.For); r != nil {
				e.unique = r.Unique
			}
			j.ops[f.ID] = j.replace(j.ops[f.ID], e)
		}
	case core.OpGone:
		remove(j.tx, j.ops, ef.ID)
	case core.Answer:
		if result, ok := ef.Result.(meta.Result); ok && ef.Err == nil {
			j.answer(requests(ef.ID), result)
		}
	case core.LocksHeld:
		remove(j.tx, j.locks, ef.Ino)
		if len(ef.Locks) > 0 {
			j.locks[ef.Ino] = j.put(entry{kind: kindLocks, ino: ef.Ino, locks: ef.Locks})
		}
	case core.NamesCached:
		remove(j.tx, j.dirs, ef.Dir)
		if ef.Cached {
			j.dirs[ef.Dir] = j.put(entry{kind: kindDir, ino: ef.Dir})
		}
	case core.Failures:
		j.failures = j.replace(j.failures, entry{kind: kindFailures, count: uint64(ef.Count), inos: ef.Inos})
	}
}

func (j *Journal) answer(r *Request, result meta.Result) {
	if r != nil && r.answer == (shmstore.Ref{}) {
		r.answer = j.put(entry{kind: kindAnswer, unique: r.Unique, opKind: r.Kind, outcome: meta.Outcome{Result: result}})
	}
}

func (j *Journal) place(ef core.Placed) {
	s := stream{ef.Ino, ef.Aside}
	writes, n := j.unplaced[s], 0
	for n < len(writes) && writes[n].number <= ef.Through {
		n++
	}
	j.unplaced[s] = writes[n:]
	if n == len(writes) {
		delete(j.unplaced, s)
	}
	if n == 0 || ef.Seq <= j.durable {
		j.deleteWrites(writes[:n])
		return
	}
	j.placed = append(j.placed, placed{ef.Seq, j.put(entry{kind: kindPlaced, ino: ef.Ino, id: writes[n-1].id, seq: ef.Seq}), writes[:n]})
}

func (j *Journal) deleteWrites(writes []write) {
	for _, w := range writes {
		j.tx.Delete(w.ref)
		if w.buf != nil {
			j.deleted = append(j.deleted, w)
		}
	}
}

func (j *Journal) logGone(seq uint64) {
	for len(j.placed) > 0 && j.placed[0].seq <= seq {
		j.tx.Delete(j.placed[0].ref)
		j.deleteWrites(j.placed[0].writes)
		j.placed[0], j.placed = placed{}, j.placed[1:]
	}
	if seq == math.MaxUint64 { // the session is lost, and the next one counts from 0
		for s := range j.records {
			remove(j.tx, j.records, s)
		}
		for _, writes := range j.unplaced {
			j.deleteWrites(writes)
		}
		clear(j.unplaced)
		seq = 0
	}
	for s := j.durable + 1; s <= seq; s++ {
		remove(j.tx, j.records, s)
	}
	j.durable, j.durableRef = seq, j.replace(j.durableRef, entry{kind: kindDurable, seq: seq})
}
