package core

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/locks"
	"agentdrive/metaserver/meta"
)

// Locks are leader memory, as leases: sessions declare theirs to a new leader,
// and lose them when they end. They meet no gates. Who holds Write may be left
// to decide about the locks of the inode; it tells what became of them before
// it answers a recall, and anybody else's request waits for that.

// fileLocks are the locks of a drive.
type fileLocks struct {
	table *locks.Table
	waits map[locks.Ticket]*read // blocked requests; look-up only
	due   map[meta.Ino]int       // requests that wait for a holder who decides; look-up only
}

// lockOp is the part of a read that is a SetLock.
type lockOp struct {
	ticket    locks.Ticket // 0: not blocked
	cancelled bool
	due       bool // counted in fileLocks.due
}

func (d *drive) lockTable() *fileLocks {
	if d.locks == nil {
		d.locks = &fileLocks{table: locks.New(), waits: map[locks.Ticket]*read{}, due: map[meta.Ino]int{}}
	}
	return d.locks
}

// lockAsked notes a SetLock that arrived, so that it can be cancelled.
func (s *Server) lockAsked(st *stream, f *meta.OpFrame) *read {
	r := &read{stream: st, id: f.ID, op: f.Op, lock: &lockOp{}}
	if st.lockOps == nil {
		st.lockOps = map[meta.OpID]*read{}
	}
	st.lockOps[f.ID] = r
	return r
}

// lockConfirmed carries out a SetLock or GetLock.
func (s *Server) lockConfirmed(r *read) {
	if _, set := r.op.(*meta.SetLock); !s.alive(r) || set && r.stream.lockOps[r.id] != r {
		return // nobody waits for it, or it was answered when it was cancelled
	}
	se := r.stream.session
	d := se.drive
	if d.undeclared > 0 && !s.breaks.noReclaimWait {
		s.park(d, func() { s.lockConfirmed(r) })
		return
	}
	if s.checkLock(r) {
		return
	}
	t := d.lockTable()
	if op, ok := r.op.(*meta.GetLock); ok {
		if r.rounds == 0 && s.recallLocks(r, op.Lock.Ino) {
			r.rounds++
			return
		}
		l, found := t.table.Get(se.ID, op.Lock)
		if !found {
			l = meta.FileLock{Ino: op.Lock.Ino, Flock: op.Lock.Flock, Kind: meta.Unlocked, End: meta.LockEOF}
		}
		s.answer(r, meta.Outcome{Result: &meta.LockResult{Lock: l}}, nil)
		return
	}
	if r.lock.cancelled {
		s.lockAnswer(r, interrupted())
		return
	}
	op := r.op.(*meta.SetLock)
	if op.Lock.Kind != meta.Unlocked && s.recallLocks(r, op.Lock.Ino) {
		t.wait(r)
		return
	}
	t.waited(r)
	res := t.table.Set(se.ID, op.Lock, op.Wait)
	switch res.Verdict {
	case locks.Granted:
		s.lockAnswer(r, nil)
	case locks.Conflict:
		s.lockAnswer(r, errs.E("lock.set", errs.WouldBlock, "", nil))
	case locks.Deadlock:
		s.lockAnswer(r, errs.E("lock.set", errs.Deadlock, "", nil))
	case locks.Queued:
		r.lock.ticket = res.Ticket
		t.waits[res.Ticket] = r
		s.stats.LockWaits++
	}
	s.lockWoken(d, res.Woken)
}

// recallLocks asks another session that may decide about the locks of an inode
// by itself to tell them, and goes on with r when it has.
func (s *Server) recallLocks(r *read, ino meta.Ino) bool {
	se := r.stream.session
	n := se.drive.nodes[ino]
	if n == nil {
		return false
	}
	for i := range n.holders {
		h := &n.holders[i]
		if h.se == se || h.kind != meta.LeaseWrite || !h.locks {
			continue
		}
		// Leadership is confirmed again: it may take long. And what the holder
		// told before its ack is confirmed before.
		r.wait = wait{then: func() { s.confirm(confirmable{stream: r.stream, lock: r}) }}
		s.recall(&r.wait, []ask{{se: h.se, ino: ino, mode: meta.RecallDowngrade}})
		return true
	}
	return false
}

// wait notes that r waits for a holder who decides: nobody is left to decide
// about the inode before r had its turn.
func (t *fileLocks) wait(r *read) {
	if !r.lock.due {
		r.lock.due = true
		t.due[r.op.(*meta.SetLock).Lock.Ino]++
	}
}

func (t *fileLocks) waited(r *read) {
	if !r.lock.due {
		return
	}
	r.lock.due = false
	ino := r.op.(*meta.SetLock).Lock.Ino
	if t.due[ino]--; t.due[ino] == 0 {
		delete(t.due, ino)
	}
}

// grantLocks leaves it to a session to decide about the locks of an inode, with
// Write on it, if nobody else has anything to do with the inode or its locks.
func (s *Server) grantLocks(se *session, ino meta.Ino) []meta.Grant {
	d := se.drive
	if !s.mayGrant(se) || s.bestOf(se, ino) != meta.LeaseWrite || d.locks.due[ino] > 0 || d.locks.table.Foreign(ino, se.ID) {
		return nil
	}
	g := granting{s: s, se: se}
	g.inode(ino, meta.LeaseWrite)
	if len(g.list) > 0 {
		d.nodes[ino].find(se).locks = true
	}
	return g.list
}

func interrupted() error { return errs.E("lock.set", errs.Interrupted, "", nil) }

func (s *Server) lockAnswer(r *read, err error) {
	delete(r.stream.lockOps, r.id)
	if !s.alive(r) {
		return // the client asks again, and finds the lock set
	}
	if err != nil {
		s.answer(r, meta.Failed(err), nil)
		return
	}
	var grants []meta.Grant
	if !r.refuse {
		grants = s.grantLocks(r.stream.session, r.op.(*meta.SetLock).Lock.Ino)
	}
	s.answer(r, meta.Outcome{Result: &meta.EmptyResult{}}, grants)
}

// lockWoken answers requests whose locks came.
func (s *Server) lockWoken(d *drive, woken []locks.Ticket) {
	for _, k := range woken {
		if r := d.locks.waits[k]; r != nil {
			delete(d.locks.waits, k)
			s.lockAnswer(r, nil)
		}
	}
}

// onCancelOp ends a blocked SetLock.
func (s *Server) onCancelOp(st *stream, se *session, f *meta.CancelOp) {
	r := st.lockOps[f.ID]
	if r == nil {
		return // answered, or no lock
	}
	t := se.drive.lockTable()
	r.lock.cancelled = true
	if r.lock.due {
		t.waited(r) // whoever decides may take long
		s.lockAnswer(r, interrupted())
		return
	}
	if r.lock.ticket == 0 {
		return // answered when it is confirmed
	}
	if t.table.Cancel(r.lock.ticket) {
		delete(t.waits, r.lock.ticket)
		s.lockAnswer(r, interrupted())
	}
}

// dropLockWaits forgets blocked requests of a stream that broke: the client
// makes them again on another.
func (s *Server) dropLockWaits(st *stream) {
	if st.session == nil || st.session.drive.locks == nil {
		return
	}
	t := st.session.drive.locks
	for _, r := range st.lockOps { // order does not matter: nobody is woken
		t.waited(r)
		if r.lock.ticket != 0 && t.table.Cancel(r.lock.ticket) {
			delete(t.waits, r.lock.ticket)
		}
	}
	st.lockOps = nil
}

// dropLocks takes an ended session's locks away.
func (s *Server) dropLocks(se *session) {
	if t := se.drive.locks; t != nil {
		s.lockWoken(se.drive, t.table.DropSession(se.ID))
	}
}
