package core

import (
	"math"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Bounds of the log.
const (
	logDelay   = Time(50e6)  // records wait so long for company
	logBatch   = 256 << 10   // bytes of records in one frame, and that send it at once
	logRecords = 512         // records in one frame
	logStall   = Time(500e6) // a record unacknowledged for so long stops new local operations (P2)
	logMax     = 16 << 20    // bytes of records; more stop new local operations
)

// record is one delegated operation in the log. Its place is its seq; it is
// sent when it and all before it are ready. The operation of a record that is
// not ready may still be completed in place.
type record struct {
	seq   uint64
	now   int64
	op    meta.Op
	ready bool
	inos  []meta.Ino      // that it changes: they stay pinned until it is durable
	done  func(err error) // it is durable, or the session ended

	at    Time // when it was appended
	bytes int
	born  meta.Ino // Make: the server pins it when the record arrives
	dirs  []meta.Ino
}

// logbook is the log of the session: records in order, those before the first
// are durable.
type logbook struct {
	c *Client

	recs     []*record
	last     uint64 // seq of the last one appended
	acked    uint64 // durable up to here
	sent     uint64 // sent on this stream up to here
	bytes    int
	unsent   int    // bytes not sent on this stream
	flushAt  Time   // when what is not sent leaves; 0 = nothing waits
	want     uint64 // send at once up to here
	waiters  []logWaiter
	stalled  []*request // local operations that wait for the log to move
	resume   []func()   // how these go on
	poisoned bool       // the servers refused a record
}

type logWaiter struct {
	seq uint64
	req *request
	fn  func(err error)
}

// append gives a record the next place in the log.
func (lb *logbook) append(r *record) {
	lb.last++
	r.seq, r.at, r.bytes = lb.last, lb.c.now, recordBytes(r.op)
	lb.recs = append(lb.recs, r)
	lb.bytes += r.bytes
	lb.unsent += r.bytes
	if lb.flushAt == 0 {
		lb.flushAt = lb.c.now + logDelay
	}
	for _, ino := range r.inos {
		n := lb.c.leases.node(ino)
		n.seq, n.changed = r.seq, lb.c.ops.last
	}
	if r.ready {
		lb.c.journalRecord(r)
	}
}

// markReady says that a record may be sent: the blocks it names are durable.
func (lb *logbook) markReady(r *record) {
	r.ready = true
	n := recordBytes(r.op)
	lb.bytes += n - r.bytes
	if r.seq > lb.sent {
		lb.unsent += n - r.bytes
	}
	r.bytes = n
	lb.c.leases.progress++
	lb.c.journalRecord(r)
}

// after sends the log up to seq at once and calls fn when it is durable, or
// with the error that lost it.
func (lb *logbook) after(seq uint64, r *request, fn func(err error)) {
	if seq <= lb.acked {
		fn(nil)
		return
	}
	lb.want = max(lb.want, seq)
	lb.waiters = append(lb.waiters, logWaiter{seq, r, fn})
}

// durable is the seq up to which the log is durable.
func (lb *logbook) durable() uint64 { return lb.acked }

// mayAppend reports whether a new local operation may begin, by the bounds of
// what a crash may lose.
func (lb *logbook) mayAppend() bool {
	return len(lb.recs) == 0 || lb.bytes < logMax && lb.recs[0].at+logStall > lb.c.now && !lb.c.broken("C9-wait-for-log")
}

// stall makes a local operation wait until the log moves.
func (lb *logbook) stall(r *request, fn func()) {
	lb.stalled = append(lb.stalled, r)
	lb.resume = append(lb.resume, fn)
	lb.want = lb.last
}

// unstall lets waiting operations go on, in order, as far as the bounds allow.
func (lb *logbook) unstall() {
	for len(lb.stalled) > 0 && (lb.mayAppend() || !lb.c.ses.valid()) {
		r, fn := shift(&lb.stalled), shift(&lb.resume)
		if !r.done {
			fn()
		}
	}
}

// pump sends what is due: the longest prefix of records that are ready.
func (lb *logbook) pump() {
	if lb.c.ses.phase != phaseReady || lb.poisoned || lb.sent >= lb.last {
		return
	}
	if lb.c.now < lb.flushAt && lb.unsent < logBatch && lb.want <= lb.sent {
		return
	}
	if lb.c.broken("log-reorder") {
		lb.sendReversed()
		return
	}
	for lb.sendFrame() {
	}
	if lb.sent >= lb.last {
		lb.flushAt = 0
	} else {
		lb.flushAt = lb.c.now + logDelay
	}
}

// sendFrame sends one frame of records, and reports whether it could.
func (lb *logbook) sendFrame() bool {
	i := int(lb.sent - lb.acked)
	f := &meta.Log{First: lb.sent + 1}
	size := 0
	for ; i < len(lb.recs) && lb.recs[i].ready && len(f.Records) < logRecords; i++ {
		r := lb.recs[i]
		if size += r.bytes; size > logBatch && len(f.Records) > 0 {
			break
		}
		f.Records = append(f.Records, meta.LogRecord{Now: r.now, Op: r.op})
		lb.recordLeaves(r)
	}
	if len(f.Records) == 0 {
		return false
	}
	lb.c.send(f)
	return true
}

// recordLeaves follows a record into a frame.
func (lb *logbook) recordLeaves(r *record) {
	lb.sent = r.seq
	lb.unsent -= r.bytes
}

// sendReversed breaks the order of the log, for a test of the tests: two
// neighbours change places.
func (lb *logbook) sendReversed() {
	i := int(lb.sent - lb.acked)
	for j := i; j+1 < len(lb.recs) && lb.recs[j].ready && lb.recs[j+1].ready; j += 2 {
		lb.recs[j].op, lb.recs[j+1].op = lb.recs[j+1].op, lb.recs[j].op
		lb.recs[j].now, lb.recs[j+1].now = lb.recs[j+1].now, lb.recs[j].now
	}
	for lb.sendFrame() {
	}
	lb.flushAt = lb.c.now + logDelay
}

// onAck takes the servers' word on the log.
func (lb *logbook) onAck(a *meta.LogAck) {
	if a.Refused {
		lb.onRefused(a)
		return
	}
	lb.onDurable(a.Seq)
}

// onDurable ends the life of the records up to seq.
func (lb *logbook) onDurable(seq uint64) {
	if seq <= lb.acked {
		return
	}
	lb.c.leases.progress++
	for len(lb.recs) > 0 && lb.recs[0].seq <= seq {
		r := shift(&lb.recs)
		lb.acked = r.seq
		lb.bytes -= r.bytes
		if r.seq > lb.sent {
			lb.recordLeaves(r)
		}
		if r.done != nil {
			r.done(nil)
		}
		for _, ino := range r.inos {
			if n := lb.c.leases.nodeOf(ino); n != nil && n.seq == r.seq {
				lb.c.leases.retire(n)
				lb.c.leases.tidy(n)
			}
			lb.c.pins.settlePin(ino)
		}
	}
	lb.c.emit(LogGone{lb.acked})
	lb.wakeWaiters(nil)
	lb.unstall()
}

// wakeWaiters calls those who waited for records that are durable, or with an
// error everybody.
func (lb *logbook) wakeWaiters(err error) {
	var ready []logWaiter
	kept := lb.waiters[:0]
	for _, w := range lb.waiters {
		if err != nil || w.seq <= lb.acked {
			ready = append(ready, w)
		} else {
			kept = append(kept, w)
		}
	}
	clear(lb.waiters[len(kept):])
	lb.waiters = kept
	for _, w := range ready {
		if w.req == nil || !w.req.done {
			w.fn(err)
		}
	}
}

// onRefused handles a record that the servers do not take: it and all behind
// it were not executed, and nothing that stands on them is true. The session
// is given up.
func (lb *logbook) onRefused(a *meta.LogAck) {
	if lb.poisoned {
		return
	}
	lb.onDurable(a.Seq)
	lb.poisoned = true
	err := errs.E("log", errs.IO, "the servers refused a delegated operation", a.Err)
	lb.c.say(lb.c.ses.state(), err, "the servers refused delegated operations; the session starts over")
	lb.c.send(&meta.Close{})
}

// resumeAt continues the log on a new stream of the same session.
func (lb *logbook) resumeAt(lastSeq uint64) {
	lb.onDurable(min(lastSeq, lb.last))
	lb.sent, lb.unsent = lb.acked, lb.bytes
	if len(lb.recs) > 0 {
		lb.flushAt = lb.c.now // at once
	}
}

// lostLog is what a lost log means to people.
type lostLog struct{ records, dirs int }

// onLost drops the log: the session ended. Directories with lost operations
// remember it.
func (lb *logbook) onLost(err *errs.Error) (lost lostLog) {
	recs, waiters := lb.recs, lb.waiters
	stalled, resume := lb.stalled, lb.resume
	*lb = logbook{c: lb.c, waiters: waiters}
	lb.c.emit(LogGone{math.MaxUint64})
	lost.records = len(recs)
	for _, r := range recs {
		for _, dir := range r.dirs {
			if n := lb.c.leases.node(dir); n.peek().lost == nil {
				n.edit().lost = err
				lost.dirs++
			}
		}
	}
	for _, r := range recs {
		if r.done != nil {
			r.done(err)
		}
		for _, ino := range r.inos {
			if f, ok := lb.c.wb.files.Get(ino); ok && f.handles > 0 {
				f.lost = err
			}
		}
	}
	lb.wakeWaiters(err)
	for i, r := range stalled {
		if !r.done {
			resume[i]()
		}
	}
	return lost
}

func (lb *logbook) timers(want func(Time)) {
	if lb.c.ses.phase == phaseReady && !lb.poisoned && lb.sent < lb.last && lb.recs[lb.sent-lb.acked].ready {
		want(max(lb.flushAt, lb.c.now+1))
	}
}

// recordBytes estimates the encoded size of a record, rather too high.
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
