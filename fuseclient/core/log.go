package core

import (
	"math"

	"agentdrive/internal/errs"
	"agentdrive/internal/flight"
	"agentdrive/metaserver/meta"
)

// Bounds of the log.
const (
	logDelay        = Time(50e6)  // records are batched for this long
	logFrameBytes   = 256 << 10   // bytes in one frame; a full frame is sent at once
	logFrameRecords = 512         // records in one frame
	newFileRecords  = 16          // records after which a new file's data follows it; see publishNewFiles
	logStallAge     = Time(500e6) // local operations wait while a record is older than this (P2)
	logMaxBytes     = 16 << 20    // local operations wait while the log is this large
)

// record is one locally executed operation in the log. It is sent once it and
// all earlier records are ready. Until it is ready, its op may still be
// modified.
type record struct {
	seq       uint64
	timestamp int64
	op        meta.Op
	ready     bool
	removed   meta.Ino        // the inode whose last name it removes, or 0
	inos      []meta.Ino      // the inodes that it changes; pinned until it is durable
	done      func(err error) // called when it is durable or the session is lost

	appendedAt Time
	bytes      int
	dirs       []meta.Ino
	movedBytes uint64 // credit spent on a file that it names in another directory
}

// opLog is the session's log of operations that were executed locally under
// write leases. It holds, in order, the records that are not durable yet.
type opLog struct {
	c *Client

	recs    []*record
	last    uint64 // seq of the last one appended
	acked   uint64 // durable up to here
	sent    uint64 // sent on this stream up to here
	checked uint64 // publishNewFiles has seen the records up to here
	bytes   int
	unsent  int    // bytes not yet sent on this stream
	flushAt Time   // when to send the unsent records; 0 if there are none
	flushTo uint64 // send up to here without delay
	window  uint64 // see meta.LogWindow

	flight  flight.Window // only with Config.Tunnel
	copies  logCopies
	waiters []logWaiter
	stalled []*request // local operations waiting for the log to drain
	resume  []func()   // continuations of the stalled operations
	refused bool       // the servers refused or lost a record
}

type logWaiter struct {
	seq uint64
	req *request
	fn  func(err error)

	copySuffices bool // it may also be woken by the write log
}

// append assigns the next sequence number to a record and adds it to the log.
func (lg *opLog) append(r *record) {
	lg.c.wb.closeBlockBefore(r)
	lg.last++
	r.seq, r.appendedAt, r.bytes = lg.last, lg.c.now, recordBytes(r.op)
	lg.recs = append(lg.recs, r)
	lg.bytes += r.bytes
	lg.unsent += r.bytes
	if lg.flushAt == 0 {
		lg.flushAt = lg.c.now + lg.batchDelay()
	}
	for _, ino := range r.inos {
		n := lg.c.leases.ensureNode(ino)
		n.lastSeq, n.changedAfter = r.seq, lg.c.ops.lastID
	}
	if r.ready {
		lg.c.journalRecord(r)
	}
}

// markReady allows a record to be sent, because the blocks that it refers to
// are durable.
func (lg *opLog) markReady(r *record) {
	r.ready = true
	n := recordBytes(r.op)
	lg.bytes += n - r.bytes
	if r.seq > lg.sent {
		lg.unsent += n - r.bytes
	}
	r.bytes = n
	lg.c.leases.progress++
	lg.c.journalRecord(r)
}

// afterDurable sends the log up to seq without delay and calls fn when that
// record is durable, or with an error if it is lost.
func (lg *opLog) afterDurable(seq uint64, r *request, fn func(err error)) {
	if seq <= lg.acked {
		fn(nil)
		return
	}
	lg.flushTo = max(lg.flushTo, seq)
	lg.waiters = append(lg.waiters, logWaiter{seq: seq, req: r, fn: fn})
}

// mayAppend reports whether a new local operation may start. It bounds the age
// and size of what a crash can lose.
func (lg *opLog) mayAppend() bool {
	if lg.window > 0 && lg.sent-lg.acked >= lg.window {
		return false
	}
	return len(lg.recs) == 0 ||
		lg.bytes < lg.c.bufferLimit(logMaxBytes) && lg.recs[0].appendedAt+lg.c.ageLimit(logStallAge) > lg.c.now && !lg.c.breaksRule("C9-wait-for-log")
}

func (lg *opLog) setWindow(records uint32) {
	lg.window = uint64(records)
	lg.resumeStalled()
}

// advancesTo reports whether a record has been sent, or the next record to send waits for no upload.
func (lg *opLog) advancesTo(seq uint64) bool {
	return seq <= lg.sent || seq <= lg.last && lg.recs[lg.sent-lg.acked].ready
}

// isBatchFull reports whether the unsent records should not wait for more.
func (lg *opLog) isBatchFull() bool {
	return lg.unsent >= lg.frameLimit() || lg.window > 0 && 2*(lg.last-lg.sent) >= lg.window
}

// stall makes a local operation wait until mayAppend allows it.
func (lg *opLog) stall(r *request, fn func()) {
	lg.stalled = append(lg.stalled, r)
	lg.resume = append(lg.resume, fn)
	lg.flushTo = lg.last
}

// resumeStalled resumes waiting operations in order, as far as the bounds
// allow.
func (lg *opLog) resumeStalled() {
	for len(lg.stalled) > 0 && (lg.mayAppend() || !lg.c.ses.leasesValid()) {
		r, fn := shift(&lg.stalled), shift(&lg.resume)
		if !r.done {
			fn()
		}
	}
}

// sendReady sends the longest prefix of ready records, if a flush is due.
func (lg *opLog) sendReady() {
	if lg.c.ses.phase != phaseReady || lg.refused || lg.sent >= lg.last {
		return
	}
	// A history ends an interval after a number of changes, so a file's data should follow it closely even in a large batch.
	if from := max(lg.checked, lg.sent); lg.last >= from+2*newFileRecords {
		lg.checked = lg.last - newFileRecords
		lg.c.wb.publishNewFiles(lg.recs[from-lg.acked : lg.checked-lg.acked])
	}
	if lg.isFlightFull() { // the next LogAck continues
		return
	}
	if lg.c.now < lg.flushAt && !lg.isBatchFull() && lg.flushTo <= lg.sent {
		return
	}
	if lg.c.breaksRule("log-reorder") {
		lg.sendReversed()
		return
	}
	if unsent := lg.recs[lg.sent-lg.acked:]; unsent[0].ready {
		lg.c.wb.publishNewFiles(unsent)
	}
	for !lg.isFlightFull() && lg.sendFrame() {
	}
	if lg.sent >= lg.last {
		lg.flushAt = 0
	} else {
		lg.flushAt = lg.c.now + lg.batchDelay()
	}
}

// resendThrough sends records up to seq that an earlier stream has carried, even if a tunnel's window is full.
func (lg *opLog) resendThrough(seq uint64) {
	for lg.sent < seq && lg.sendFrame() {
	}
}

// batchDelay returns how long records are batched. While a recall is postponed
// the servers apply them as they come, so that few are left when it starts.
func (lg *opLog) batchDelay() Time {
	if len(lg.c.slicer.postponed) > 0 {
		return sliceLogDelay
	}
	return logDelay
}

// shortenBatch applies a batchDelay that has just become shorter to the unsent
// records.
func (lg *opLog) shortenBatch() {
	if lg.sent < lg.last {
		lg.flushAt = min(lg.flushAt, lg.recs[lg.sent-lg.acked].appendedAt+lg.batchDelay())
	}
}

// sendFrame sends one frame of records and reports whether there were any to
// send.
func (lg *opLog) sendFrame() bool {
	i := int(lg.sent - lg.acked)
	f := &meta.Log{First: lg.sent + 1}
	size, settledBefore := 0, lg.c.oldestServerRequest()
	for ; i < len(lg.recs) && lg.recs[i].ready && len(f.Records) < logFrameRecords; i++ {
		r := lg.recs[i]
		if size+r.bytes > lg.frameLimit() && len(f.Records) > 0 {
			break
		}
		size += r.bytes
		logged := meta.LogRecord{Now: r.timestamp, Op: r.op}
		if r.appendedAt < settledBefore && lg.c.pins.isForgotten(r) {
			logged.Forgotten = r.removed
		}
		f.Records = append(f.Records, logged)
		lg.markSent(r)
	}
	if len(f.Records) == 0 {
		return false
	}
	lg.noteFlight(size)
	lg.c.drive.reportUpgrades()
	lg.c.send(f)
	return true
}

// markSent accounts for a record that has been sent.
func (lg *opLog) markSent(r *record) {
	lg.sent = r.seq
	lg.unsent -= r.bytes
}

// sendReversed swaps neighbouring records before it sends them. It implements
// Config.Break "log-reorder".
func (lg *opLog) sendReversed() {
	i := int(lg.sent - lg.acked)
	for j := i; j+1 < len(lg.recs) && lg.recs[j].ready && lg.recs[j+1].ready; j += 2 {
		lg.recs[j].op, lg.recs[j+1].op = lg.recs[j+1].op, lg.recs[j].op
		lg.recs[j].timestamp, lg.recs[j+1].timestamp = lg.recs[j+1].timestamp, lg.recs[j].timestamp
	}
	for lg.sendFrame() {
	}
	lg.flushAt = lg.c.now + logDelay
}

// onAck handles a LogAck.
func (lg *opLog) onAck(a *meta.LogAck) {
	if a.Refused {
		lg.onRefused(a)
		return
	}
	lg.onDurable(a.Seq)
}

// onDurable removes the records up to seq, which the servers have committed.
func (lg *opLog) onDurable(seq uint64) {
	if seq <= lg.acked {
		return
	}
	lg.c.leases.progress++
	lg.flight.Acked(flight.Time(lg.c.now), seq)
	for len(lg.recs) > 0 && lg.recs[0].seq <= seq {
		r := shift(&lg.recs)
		lg.acked = r.seq
		lg.bytes -= r.bytes
		if r.seq > lg.sent {
			lg.markSent(r)
		}
		if r.done != nil {
			r.done(nil)
		}
		for _, ino := range r.inos {
			if n := lg.c.leases.nodeOf(ino); n != nil && n.lastSeq == r.seq {
				lg.c.leases.queueReleaseIfUnlinked(n)
				lg.c.leases.removeIfUnused(n)
			}
			lg.c.pins.unpinIfUnused(ino)
		}
	}
	lg.c.emit(LogGone{lg.acked})
	lg.wakeWaiters(nil)
	lg.resumeStalled()
}

// wakeWaiters calls the waiters whose records are durable, or all waiters if
// err is set.
func (lg *opLog) wakeWaiters(err error) {
	var ready []logWaiter
	kept := lg.waiters[:0]
	for _, w := range lg.waiters {
		if err != nil || w.seq <= lg.acked || w.copySuffices && w.seq <= lg.copies.stored {
			ready = append(ready, w)
		} else {
			kept = append(kept, w)
		}
	}
	clear(lg.waiters[len(kept):])
	lg.waiters = kept
	for _, w := range ready {
		if w.req == nil || !w.req.done {
			w.fn(err)
		}
	}
}

// onRefused handles a record that the servers refused. Neither it nor any later
// record was executed, so the local state that builds on them is wrong and the
// session is closed.
func (lg *opLog) onRefused(a *meta.LogAck) {
	if lg.refused {
		return
	}
	lg.onDurable(a.Seq)
	lg.refused = true
	err := errs.E("log", errs.IO, "the servers refused a delegated operation", a.Err)
	lg.c.emitNotice(lg.c.ses.state(), err, "the servers refused delegated operations; the session starts over")
	lg.c.send(&meta.Close{})
}

// onRolledBack handles servers that have the log only up to lastSeq, although
// they acknowledged more. The caches are wrong, so the session is closed.
func (lg *opLog) onRolledBack(lastSeq uint64) {
	if !lg.refused {
		lg.refused = true
		err := errs.E("", errs.IO, "the metadata servers went back to an older state; unmount and mount again", nil)
		lg.c.wb.losses.add(int(lg.acked-lastSeq), err)
		lg.c.stats.Lost += lg.acked - lastSeq
		lg.c.emitNotice(StateConnecting, err, "acknowledged operations are lost; the session starts over")
	}
	lg.c.send(&meta.Close{})
}

// resumeAt continues the log on a new stream of the same session.
func (lg *opLog) resumeAt(lastSeq uint64) {
	lg.onDurable(min(lastSeq, lg.last))
	lg.sent, lg.unsent, lg.window, lg.flight = lg.acked, lg.bytes, 0, flight.Window{}
	if len(lg.recs) > 0 {
		lg.flushAt = lg.c.now // at once
	}
}

// lostLog summarises a lost log for the operator's Notice.
type lostLog struct{ records, dirs int }

// onSessionLost drops the log. Each directory with lost operations remembers
// the error.
func (lg *opLog) onSessionLost(err *errs.Error) (lost lostLog) {
	recs, waiters := lg.recs, lg.waiters
	stalled, resume := lg.stalled, lg.resume
	*lg = opLog{c: lg.c, waiters: waiters}
	lg.c.emit(LogGone{math.MaxUint64})
	lost.records = len(recs)
	for _, r := range recs {
		for _, dir := range r.dirs {
			if n := lg.c.leases.ensureNode(dir); n.readExtra().lostErr == nil {
				n.editExtra().lostErr = err
				lost.dirs++
			}
		}
	}
	for _, r := range recs {
		if r.done != nil {
			r.done(err)
		}
		for _, ino := range r.inos {
			if f, ok := lg.c.wb.files.Get(ino); ok && f.handles > 0 {
				f.stickyErr = err
			}
		}
	}
	lg.wakeWaiters(err)
	for i, r := range stalled {
		if !r.done {
			resume[i]()
		}
	}
	return lost
}

func (lg *opLog) timers(want func(Time)) {
	if lg.c.ses.phase == phaseReady && !lg.refused && lg.sent < lg.last && lg.recs[lg.sent-lg.acked].ready && !lg.isFlightFull() {
		want(max(lg.flushAt, lg.c.now+1))
	}
}

// recordBytes returns a generous estimate of a record's encoded size.
func recordBytes(op meta.Op) int {
	const base = 96
	switch op := op.(type) {
	case *meta.Write:
		n := base + 100*len(op.Blocks)
		for i := range op.Extents {
			n += 56 + len(op.Extents[i].Inline)
		}
		return n
	case *meta.Make:
		return base + len(op.Name) + len(op.Target)
	case *meta.Link:
		return base + len(op.Name)
	case *meta.Unlink:
		return base + len(op.Name)
	case *meta.Rmdir:
		return base + len(op.Name)
	case *meta.Rename:
		return base + len(op.OldName) + len(op.NewName)
	case *meta.SetXattr:
		return base + len(op.Name) + len(op.Value)
	case *meta.RemoveXattr:
		return base + len(op.Name)
	}
	return base
}

// lastSeq returns the last log record that changes the inode and is not durable
// yet, or 0. Whatever is ordered after that record also follows all records of
// the blocks that the inode shares.
func (lg *opLog) lastSeq(ino meta.Ino) uint64 {
	if n := lg.c.leases.nodeOf(ino); n != nil && n.lastSeq > lg.acked {
		lg.c.wb.closeBlockThrough(n.lastSeq)
		return n.lastSeq
	}
	return 0
}
