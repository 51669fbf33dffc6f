package core

import (
	"slices"

	"agentdrive/fuseclient/internal/walindex"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// These times apply only while another mount waits.
const (
	// dbLeaseSlice is several times as long as moving the database lease takes.
	dbLeaseSlice = Time(100e6)
	// dbLeaseIdle covers the gaps between the locks with which SQLite begins a transaction.
	dbLeaseIdle = Time(10e6)
	// dbLeaseDrain is how long new transactions wait for the running ones to end, which may depend on them.
	// They are then admitted for as long, which exceeds SQLite's longest pause between two attempts.
	dbLeaseDrain = Time(1e9)
)

type dbLeasePhase uint8

const (
	dbLeaseFree dbLeasePhase = iota
	dbLeaseRequested
	dbLeaseMoving // the mount has the lock, and checks or publishes the files
	dbLeaseHeld
)

// dbLease is a mount's state of a database lease, the exclusive right to run transactions.
type dbLease struct {
	phase   dbLeasePhase
	step    *request // of a lease that is requested or moving
	checked bool     // the index agrees with the log
	wanted  bool

	contested bool       // see onContested
	locking   []*request // see startLock

	requestedAt, usedAt Time
	sliceEnd            Time // 0 before the first unlock, so that a slow start cannot use the slice up

	waiters     []transactionWaiter
	interrupted []uint64 // lock owners, since the request
}

func (d *database) isAtRest() bool {
	return len(d.waiters) == 0 && (d.phase == dbLeaseFree || d.phase == dbLeaseHeld && !d.wanted)
}

func (d *database) isDraining() bool { return d.wanted && d.sliceEnd != 0 && d.c.now >= d.sliceEnd }

func (d *database) noteUnlock() {
	d.usedAt = d.c.now
	if d.sliceEnd == 0 || !d.wanted {
		d.sliceEnd = d.c.now + dbLeaseSlice
	}
}

func (d *database) timers(want func(Time)) {
	for _, w := range d.waiters {
		want(d.deadlineOf(w))
	}
	if d.phase == dbLeaseHeld && d.wanted {
		want(d.usedAt + dbLeaseIdle)
		want(d.sliceEnd + dbLeaseDrain)
	}
}

func (d *database) advance() {
	now := d.c.now
	if d.isDraining() && now >= d.sliceEnd+dbLeaseDrain && d.inTransaction() {
		d.sliceEnd = now + dbLeaseDrain
	}
	d.answerWaiters()
	switch {
	case d.phase == dbLeaseFree && len(d.waiters) > 0:
		d.request()
	case d.phase == dbLeaseRequested && !d.step.canceled && !d.usesLease():
		d.c.cancel(d.step.id)
	case d.phase != dbLeaseHeld || !d.wanted || d.inTransaction():
	case d.isDraining(), now >= d.usedAt+dbLeaseIdle, !d.usesLease(), d.damage != nil:
		d.handOver()
	}
}

// newStep returns the next step of a move. After an error the mount gives the lease up, and the index gets no clean-handover marker.
func (d *database) newStep(args any, then func(Answer)) *request {
	d.step = d.c.newOwnRequest(args, func(a Answer) {
		switch {
		case d.lostErr != nil:
		case a.Err == nil:
			then(a)
		case d.phase == dbLeaseRequested && errs.Is(a.Err, errs.WouldBlock):
			d.onContested()
		default:
			for _, w := range d.waiters {
				if !d.checked && !errs.Is(a.Err, errs.Interrupted) { // otherwise the next lease can serve the request
					d.c.answer(w.req, nil, a.Err)
				}
			}
			d.release()
		}
	})
	return d.step
}

func (d *database) request() {
	d.dbLease = dbLease{phase: dbLeaseRequested, requestedAt: d.c.now, waiters: d.waiters}
	d.askForLease(d.isSQLite())
}

func (d *database) askForLease(wait bool) {
	d.c.dispatch(d.newStep(&meta.SetLock{Lock: meta.TurnLock(d.Index, meta.LockExcl), Wait: wait}, d.takeOver))
}

// takeOver resets the index unless the previous holder has left a clean-handover marker.
func (d *database) takeOver(Answer) {
	c := d.c
	d.phase = dbLeaseMoving
	if !d.isSQLite() {
		d.dropPages(func(Answer) { d.begin(nil) })
		return
	}
	damage := d.damage
	begin := func(Answer) { d.begin(damage) }
	if c.leases.isAuthoritative(d.Index) && c.leases.nodeOf(d.Index).attr.Size < walindex.HeaderSize {
		begin(Answer{}) // this is the first connection, which builds the index
		return
	}
	check := func(index, log meta.Attr) {
		if damage == nil && hasMarker(index, log) || index.Size < walindex.HeaderSize {
			begin(Answer{})
			return
		}
		random := c.cfg.NewBlockID()
		reset := WriteFile{Ino: d.Index, Data: walindex.Reset(log.Size, [8]byte(random[8:]))}
		c.dispatch(d.newStep(reset, func(Answer) { d.dropPages(begin) }))
	}
	r := d.newStep(nil, func(Answer) { d.dropPages(func(Answer) { d.stat(check) }) })
	c.leases.acquire(r, []meta.Grant{{Ino: d.Index, Kind: meta.LeaseWrite}, {Ino: d.Log, Kind: meta.LeaseWrite}}, func(err error) { c.answer(r, nil, err) })
}

// begin admits transactions, unless the database has suffered another damage than the repaired one.
func (d *database) begin(repaired error) {
	if d.damage == repaired {
		d.damage, d.c.journal.failuresChanged = nil, d.c.journal.failuresChanged || repaired != nil
	}
	d.phase, d.checked, d.usedAt = dbLeaseHeld, d.damage == nil, d.c.now
	d.wanted = d.wanted || !d.checked
}

// handOver publishes the files, and sets the marker. A mount that was the only user leaves that out,
// because the next connection to open the database empties the index.
func (d *database) handOver() {
	c := d.c
	d.phase = dbLeaseMoving
	if n := c.leases.nodeOf(d.Index); !d.usesLease() && n != nil && (n.unlinked || n.localLocks) {
		d.release()
		return
	}
	d.dropPages(func(Answer) {
		r := d.newStep(nil, func(Answer) {
			if d.checked && d.isSQLite() {
				d.stat(d.markClean)
			} else { // an inherited or damaged lease sets no marker, but its pages must not arrive under the next lease
				d.release()
			}
		})
		c.wb.afterPublishAll(d.files(), r, func(err error) { c.answer(r, nil, err) })
	})
}

func (d *database) markClean(index, log meta.Attr) {
	hasError := func(ino meta.Ino) bool {
		f, ok := d.c.wb.files.Get(ino)
		return ok && f.hasError()
	}
	if hasMarker(index, log) || !d.checked || slices.ContainsFunc(d.files(), hasError) {
		d.returnFileLeases(Answer{})
		return
	}
	d.c.dispatch(d.newStep(setMarker(index, log), d.returnFileLeases))
}

// returnFileLeases saves the next holder the recalls.
func (d *database) returnFileLeases(Answer) {
	c := d.c
	if c.ses.phase != phaseReady {
		d.release()
		return
	}
	c.slicer.endSlice(d.Index)
	c.slicer.endSlice(d.Log)
	c.onRecall(&meta.Recall{ID: ownRecall, Items: []meta.RecallItem{{Ino: d.Index, Mode: meta.RecallRelease}, {Ino: d.Log, Mode: meta.RecallRelease}}})
	r := d.newStep(nil, func(Answer) { d.release() })
	c.slicer.afterRecalls(d.Index, func() { c.answer(r, nil, nil) })
}

func (d *database) release() {
	d.phase = dbLeaseMoving
	d.step = d.c.newOwnRequest(&meta.SetLock{Lock: meta.TurnLock(d.Index, meta.Unlocked)}, func(Answer) { d.dbLease = dbLease{waiters: d.waiters} })
	d.c.dispatch(d.step)
}

// dropPages has the kernel write back and drop all its pages of the index. A page that arrived
// later would be missing from the marked index, and would overwrite the next holder's commits.
func (d *database) dropPages(then func(Answer)) {
	c, r := d.c, d.newStep(nil, then)
	c.inval.invalidate([]Inval{{Ino: d.Index, Drain: true}}, func() {
		c.wb.afterDeferredWrites(d.Index, r, func() { c.answer(r, nil, nil) })
	})
}

func (d *database) stat(then func(index, log meta.Attr)) {
	d.c.dispatch(d.newStep(&meta.GetAttr{Ino: d.Index}, func(index Answer) {
		d.c.dispatch(d.newStep(&meta.GetAttr{Ino: d.Log}, func(log Answer) {
			then(index.Result.(*meta.AttrResult).Attr, log.Result.(*meta.AttrResult).Attr)
		}))
	}))
}
