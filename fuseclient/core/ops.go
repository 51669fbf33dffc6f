package core

import (
	"github.com/tidwall/btree"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// op is one operation or read on its way to the server.
type op struct {
	id       meta.OpID // 0 until sent; a retry after errs.Again is a new operation
	body     meta.Op   // frozen once sent
	read     bool
	dropped  bool         // nobody wants it sent any longer
	canceled bool         // a SetLock whose caller is gone: CancelOp follows it
	forReq   bool         // a request waits for its reply, for Stats.Waits
	req      ReqID        // of a change: the request that it carries out; 0 = none
	after    uint64       // the log must be executed up to here before it
	touched  *touched     // a change that has its knowledge blocked
	grants   []meta.Grant // of the reply, set before done runs
	pause    Time         // before the next attempt after errs.Again
	// done takes the outcome: exactly one of result and error. If the
	// operation is withdrawn before it is sent, withdrawn is called instead, if set.
	done      func(meta.Result, error)
	withdrawn func()
}

// ops is the exactly-once machinery. Ids grow; every frame of a stream is
// sent in the order of ids.
type ops struct {
	c *Client

	last      meta.OpID
	reads     []*op // wait for a stream
	changes   []*op // wait for a stream or the window
	flight    btree.Map[meta.OpID, *op]
	mutations int // in flight
	telling   int // changes that wait until the kernel has forgotten
	delayed   []delayedOp

	// Acknowledgements: replies that the client has and the server does not
	// yet know of, and those told in a frame whose arrival is not yet proven.
	acks    []meta.OpID
	ackAt   Time // when acks are told without a frame to ride on; 0 = none
	acking  []ackBatch
	carrier bool // a read that only carries acks is in flight
}

// ackBatch are acknowledgements told in the frame of operation with: any
// reply to it or to a later operation proves their arrival.
type ackBatch struct {
	with meta.OpID
	ids  []meta.OpID
}

type delayedOp struct {
	at Time
	op *op
}

func (oq *ops) submit(o *op) {
	o.after = min(o.after, oq.c.log.last) // of this session's log
	o.read = o.body.Kind().IsRead()
	if o.read {
		oq.reads = append(oq.reads, o)
	} else {
		oq.changes = append(oq.changes, o)
	}
}

// drop withdraws an operation that was not sent.
func (oq *ops) drop(o *op) {
	o.dropped = true
	sweep(&oq.reads)
	sweep(&oq.changes)
	oq.c.cache.unblock(o)
	if o.withdrawn != nil {
		o.withdrawn()
	}
}

// sweep removes dropped operations at once: queues grow while no stream is up,
// and the operations of cancelled callers must not pile up then.
func sweep(q *[]*op) {
	kept := (*q)[:0]
	for _, o := range *q {
		if !o.dropped {
			kept = append(kept, o)
		}
	}
	clear((*q)[len(kept):])
	*q = kept
}

// unacknowledged counts the mutations that the server may hold a record of.
func (o *ops) unacknowledged() int {
	n := o.mutations + len(o.acks)
	for i := range o.acking {
		n += len(o.acking[i].ids)
	}
	return n
}

// pump sends what may be sent.
func (oq *ops) pump() {
	if oq.c.ses.phase != phaseReady {
		return
	}
	if len(oq.reads)+len(oq.changes) > 0 {
		oq.c.pins.flushUnpins(true)
	}
	if len(oq.reads) > 0 {
		reads := oq.reads
		oq.reads = nil
		for _, r := range reads {
			if r.after > oq.c.log.sent {
				oq.reads = append(oq.reads, r) // behind what the log holds
				continue
			}
			oq.launch(r)
		}
	}
	for len(oq.changes) > 0 && oq.unacknowledged() < meta.OpWindow-1 && oq.changes[0].after <= oq.c.log.sent {
		oq.launch(shift(&oq.changes))
	}
	if len(oq.changes) > 0 && len(oq.acks) > 0 {
		oq.carryAcks()
	}
}

func shift[T any](q *[]T) T {
	var zero T
	x := (*q)[0]
	(*q)[0] = zero
	*q = (*q)[1:]
	return x
}

// launch sends an operation for the first time.
func (oq *ops) launch(o *op) {
	oq.last++
	o.id = oq.last
	oq.flight.Set(o.id, o)
	if !o.read {
		oq.mutations++
	}
	oq.sendOp(o)
}

func (oq *ops) sendOp(o *op) {
	f := &meta.OpFrame{ID: o.id, After: o.after, Op: o.body}
	if n := min(len(oq.acks), meta.OpWindow); n > 0 {
		f.Acked = append([]meta.OpID(nil), oq.acks[:n]...)
		oq.acks = append([]meta.OpID(nil), oq.acks[n:]...)
		oq.acking = append(oq.acking, ackBatch{o.id, f.Acked})
		if len(oq.acks) == 0 {
			oq.ackAt = 0
		}
	}
	oq.c.emit(Send{Stream: oq.c.ses.stream, Frame: f, For: o.req})
}

// resend repeats everything unanswered on a new stream, in the first order
// and with the first ids.
func (oq *ops) resend() {
	var again []*op
	oq.flight.Scan(func(_ meta.OpID, o *op) bool { again = append(again, o); return true })
	for _, o := range again {
		oq.sendOp(o)
		if o.canceled {
			oq.c.send(&meta.CancelOp{ID: o.id})
		}
	}
}

func (oq *ops) streamDown() {
	var acks []meta.OpID
	for _, b := range oq.acking {
		acks = append(acks, b.ids...)
	}
	oq.acks, oq.acking = append(acks, oq.acks...), nil
	if len(oq.acks) > 0 && oq.ackAt == 0 {
		oq.ackAt = oq.c.now + ackDelay
	}
	oq.c.interruptCanceled()
}

func (oq *ops) reply(r *meta.Reply) {
	o, ok := oq.flight.Delete(r.ID)
	if !ok {
		return
	}
	if !o.read {
		oq.mutations--
		oq.acks = append(oq.acks, o.id)
		if oq.ackAt == 0 {
			oq.ackAt = oq.c.now + ackDelay
		}
	}
	for len(oq.acking) > 0 && oq.acking[0].with <= o.id {
		shift(&oq.acking)
	}
	if o.forReq {
		oq.c.stats.Waits++
	}
	oq.c.leases.granted(o, r.Grants)
	switch {
	case r.Outcome.Err != nil && (r.Outcome.Err.Kind == errs.Again || oq.quotaMayFree(o, r.Outcome.Err)):
		oq.delay(o)
	case r.Outcome.Err != nil:
		o.done(nil, r.Outcome.Err)
	case r.Outcome.Result == nil:
		o.done(nil, errs.E("reply", errs.Corrupt, "reply without outcome", nil))
	default:
		o.done(r.Outcome.Result, nil)
	}
	if !o.read {
		oq.c.emit(OpGone{r.ID})
	}
}

// quotaMayFree reports whether the drive was full for an operation perhaps only
// because inodes that were removed here were not given back, or not long ago:
// who removes a file may make another.
func (oq *ops) quotaMayFree(o *op, err *errs.Error) bool {
	if err.Kind != errs.Quota || o.pause >= quotaDelay {
		return false
	}
	if len(oq.c.pins.giveBack) > 0 || oq.c.pins.given != 0 && oq.c.now < oq.c.pins.given+quotaDelay {
		return true
	}
	waits := false
	oq.c.leases.table.Scan(func(ino meta.Ino, n *node) bool {
		p, _ := oq.c.pins.table.Get(ino)
		waits = n.gone && p.kernel == 0 && p.replies > 0
		return !waits
	})
	return waits
}

// delay puts an operation that the server could not start yet aside. It was
// not executed and its id is spent, so it starts over with a new one.
func (oq *ops) delay(o *op) {
	o.id = 0
	o.pause = min(max(2*o.pause, againDelay), maxDelay)
	d := delayedOp{oq.c.now + o.pause, o}
	q := append(oq.delayed, d)
	for i := len(q) - 1; i > 0 && q[i-1].at > d.at; i-- {
		q[i-1], q[i] = q[i], q[i-1]
	}
	oq.delayed = q
}

func (oq *ops) due() {
	for len(oq.delayed) > 0 && oq.delayed[0].at <= oq.c.now {
		if d := shift(&oq.delayed); !d.op.dropped {
			oq.submit(d.op)
		}
	}
	if oq.c.ses.phase == phaseReady && oq.ackAt != 0 && oq.ackAt <= oq.c.now && len(oq.acks) > 0 {
		oq.carryAcks()
	}
}

// carryAcks tells acknowledgements by means of a read that is cheap and wanted
// for nothing else: no frame carries them alone.
func (oq *ops) carryAcks() {
	if oq.carrier {
		oq.ackAt = oq.c.now + ackDelay
		return
	}
	oq.carrier = true
	oq.ackAt = 0
	oq.launch(&op{
		body: &meta.GetAttr{Ino: oq.c.ses.root}, read: true,
		done: func(meta.Result, error) { oq.carrier = false },
	})
}

// oldest returns the smallest id in flight, or one beyond the last.
func (o *ops) oldest() meta.OpID {
	if id, _, ok := o.flight.Min(); ok {
		return id
	}
	return o.last + 1
}
