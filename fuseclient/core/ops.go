package core

import (
	"github.com/tidwall/btree"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// op is a mutation or read that is sent to the server.
type op struct {
	id         meta.OpID // 0 until sent; a retry after errs.Again gets a new id
	body       meta.Op   // immutable once sent
	read       bool
	dropped    bool         // withdrawn before it was sent
	canceled   bool         // a cancelled SetLock, which is not sent again
	handsOver  bool         // a SetLock that reports a locally decided lock
	awaited    bool         // a request waits for the reply; for Stats.Waits
	accessOnly bool         // its reply has granted an access lease
	ownsDir    bool         // it reads entries, and the directory was write-leased when it was sent
	req        ReqID        // the request that a mutation carries out, or 0
	afterSeq   uint64       // the server must apply the log up to here first
	touched    *touched     // the cached state that a synchronous mutation blocks
	grants     []meta.Grant // from the reply; set before done runs
	backoff    Time         // pause before the next attempt after errs.Again
	// done receives the outcome, either a result or an error. If the operation
	// is withdrawn before it is sent, onWithdrawn, if set, is called instead.
	done        func(meta.Result, error)
	onWithdrawn func()
}

// ops sends operations so that each is executed exactly once. Ids increase, and
// each stream carries the operations in id order.
type ops struct {
	c *Client

	lastID            meta.OpID
	queuedReads       []*op // waiting for a stream or the log
	queuedMutations   []*op // waiting for a stream, the log or the window
	inFlight          btree.Map[meta.OpID, *op]
	mutationsInFlight int
	awaitingInval     int // mutations waiting for a kernel invalidation
	delayed           []delayedOp

	// The server records the outcome of each mutation until the client
	// acknowledges the reply. acks are not sent yet. unconfirmedAcks were sent
	// in a frame that is not known to have arrived.
	acks            []meta.OpID
	ackAt           Time // when to send acks if no frame has carried them; 0 if there are none
	unconfirmedAcks []ackBatch
	ackReadInFlight bool // a read that was sent only to carry acks is unanswered
}

// ackBatch holds the acknowledgements that were sent with one operation. A
// reply to that operation or a later one proves that they arrived.
type ackBatch struct {
	sentWith meta.OpID
	ids      []meta.OpID
}

type delayedOp struct {
	at Time
	op *op
}

func (oq *ops) submit(o *op) {
	o.afterSeq = min(o.afterSeq, oq.c.log.last) // afterSeq may refer to a lost session's log
	o.read = o.body.Kind().IsRead()
	if o.read {
		oq.orderAfterCreation(o)
		oq.queuedReads = append(oq.queuedReads, o)
	} else {
		oq.queuedMutations = append(oq.queuedMutations, o)
	}
}

// orderAfterCreation makes a read or a lock follow the records that create its inodes, because the
// servers would answer errs.Stale before. A mutation follows the whole log anyway.
func (oq *ops) orderAfterCreation(o *op) {
	lg := &oq.c.log
	for _, ino := range meta.Describe(o.body).Inodes {
		if n := oq.c.leases.nodeOf(ino); n != nil && n.createSeq > lg.acked {
			o.afterSeq, lg.flushTo = max(o.afterSeq, n.createSeq), max(lg.flushTo, n.createSeq)
		}
	}
}

// withdraw cancels an operation that has not been sent.
func (oq *ops) withdraw(o *op) {
	o.dropped = true
	removeDropped(&oq.queuedReads)
	removeDropped(&oq.queuedMutations)
	oq.c.cache.unblock(o)
	if o.onWithdrawn != nil {
		o.onWithdrawn()
	}
}

// removeDropped removes withdrawn operations from a queue immediately, so that
// they do not pile up while the stream is down.
func removeDropped(q *[]*op) {
	kept := (*q)[:0]
	for _, o := range *q {
		if !o.dropped {
			kept = append(kept, o)
		}
	}
	clear((*q)[len(kept):])
	*q = kept
}

// unacknowledged counts the mutations whose outcome the server may still have
// on record.
func (o *ops) unacknowledged() int {
	n := o.mutationsInFlight + len(o.acks)
	for i := range o.unconfirmedAcks {
		n += len(o.unconfirmedAcks[i].ids)
	}
	return n
}

// sendReady sends the queued operations that the log and the window allow.
func (oq *ops) sendReady() {
	if oq.c.ses.phase != phaseReady {
		return
	}
	if len(oq.queuedReads)+len(oq.queuedMutations) > 0 {
		oq.c.pins.flushUnpins(true)
	}
	if len(oq.queuedReads) > 0 {
		reads := oq.queuedReads
		oq.queuedReads = nil
		for _, r := range reads {
			if r.afterSeq > oq.c.log.sent {
				oq.queuedReads = append(oq.queuedReads, r) // its log records must be sent first
				continue
			}
			oq.start(r)
		}
	}
	for len(oq.queuedMutations) > 0 && oq.unacknowledged() < meta.OpWindow-1 &&
		oq.queuedMutations[0].afterSeq <= oq.c.log.sent {
		oq.start(shift(&oq.queuedMutations))
	}
	if len(oq.queuedMutations) > 0 && len(oq.acks) > 0 {
		oq.flushAcks()
	}
}

func shift[T any](q *[]T) T {
	var zero T
	x := (*q)[0]
	(*q)[0] = zero
	*q = (*q)[1:]
	return x
}

// start assigns an id to an operation and sends it for the first time.
func (oq *ops) start(o *op) {
	oq.lastID++
	o.id = oq.lastID
	o.ownsDir = oq.c.leases.ownsDirOf(o.body)
	oq.inFlight.Set(o.id, o)
	if !o.read {
		oq.mutationsInFlight++
	}
	oq.sendOp(o)
}

func (oq *ops) sendOp(o *op) {
	f := &meta.OpFrame{ID: o.id, After: o.afterSeq, Op: o.body}
	if n := min(len(oq.acks), meta.OpWindow); n > 0 {
		f.Acked = append([]meta.OpID(nil), oq.acks[:n]...)
		oq.acks = append([]meta.OpID(nil), oq.acks[n:]...)
		oq.unconfirmedAcks = append(oq.unconfirmedAcks, ackBatch{o.id, f.Acked})
		if len(oq.acks) == 0 {
			oq.ackAt = 0
		}
	}
	oq.c.emit(Send{Stream: oq.c.ses.stream, Frame: f, For: o.req})
}

// resend repeats all unanswered operations on a new stream, with their original
// order and ids. A cancelled SetLock ends here, because Reclaim has replaced
// whatever the servers may have granted.
func (oq *ops) resend() {
	var again []*op
	oq.inFlight.Scan(func(_ meta.OpID, o *op) bool { again = append(again, o); return true })
	for _, o := range again {
		if o.canceled {
			oq.inFlight.Delete(o.id)
			o.done(nil, errs.E("lock.set", errs.Interrupted, "", nil))
		} else {
			oq.c.log.resendThrough(o.afterSeq)
			oq.sendOp(o)
		}
	}
}

func (oq *ops) streamDown() {
	var acks []meta.OpID
	for _, b := range oq.unconfirmedAcks {
		acks = append(acks, b.ids...)
	}
	oq.acks, oq.unconfirmedAcks = append(acks, oq.acks...), nil
	if len(oq.acks) > 0 && oq.ackAt == 0 {
		oq.ackAt = oq.c.now + ackDelay
	}
	oq.c.interruptCanceled()
}

func (oq *ops) onReply(r *meta.Reply) {
	o, ok := oq.inFlight.Delete(r.ID)
	if !ok {
		return
	}
	if !o.read {
		oq.mutationsInFlight--
		oq.acks = append(oq.acks, o.id)
		if oq.ackAt == 0 {
			oq.ackAt = oq.c.now + ackDelay
		}
	}
	for len(oq.unconfirmedAcks) > 0 && oq.unconfirmedAcks[0].sentWith <= o.id {
		shift(&oq.unconfirmedAcks)
	}
	if o.awaited {
		oq.c.stats.Waits++
	}
	oq.c.leases.applyGrants(o, oq.c.drive.takeGrant(o, r.Grants))
	switch {
	case r.Outcome.Err != nil && (r.Outcome.Err.Kind == errs.Again || oq.quotaMayFree(o, r.Outcome.Err)):
		oq.retryLater(o)
	case r.Outcome.Err != nil:
		o.done(nil, explainQuota(r.Outcome.Err))
	case r.Outcome.Result == nil:
		o.done(nil, errs.E("reply", errs.Corrupt, "reply without outcome", nil))
	default:
		o.done(r.Outcome.Result, nil)
	}
	if !o.read {
		oq.c.emit(OpGone{r.ID})
	}
}

// quotaMayFree reports whether a quota error is worth a retry, because this
// client has deleted inodes that it still pins or has only just unpinned. A
// program that removes a file expects to be able to create another.
func (oq *ops) quotaMayFree(o *op, err *errs.Error) bool {
	if err.Kind != errs.Quota || o.backoff >= quotaDelay {
		return false
	}
	if len(oq.c.pins.unpinQueue) > 0 || oq.c.pins.lastUnpinAt != 0 && oq.c.now < oq.c.pins.lastUnpinAt+quotaDelay {
		return true
	}
	waits := false
	oq.c.leases.table.Scan(func(ino meta.Ino, n *node) bool {
		p, _ := oq.c.pins.table.Get(ino)
		waits = n.unlinked && p.kernel == 0 && p.isHeld()
		return !waits
	})
	return waits
}

// retryLater schedules another attempt of an operation that the server did not
// execute. Its id is used up, so the retry gets a new one.
func (oq *ops) retryLater(o *op) {
	o.id = 0
	o.backoff = min(max(2*o.backoff, againDelay), maxDelay)
	d := delayedOp{oq.c.now + o.backoff, o}
	q := append(oq.delayed, d)
	for i := len(q) - 1; i > 0 && q[i-1].at > d.at; i-- {
		q[i-1], q[i] = q[i], q[i-1]
	}
	oq.delayed = q
}

func (oq *ops) runTimers() {
	for len(oq.delayed) > 0 && oq.delayed[0].at <= oq.c.now {
		if d := shift(&oq.delayed); !d.op.dropped {
			oq.submit(d.op)
		}
	}
	if oq.c.ses.phase == phaseReady && oq.ackAt != 0 && oq.ackAt <= oq.c.now && len(oq.acks) > 0 {
		oq.flushAcks()
	}
}

// flushAcks sends the pending acknowledgements on a cheap read, because the
// protocol has no frame for acknowledgements alone.
func (oq *ops) flushAcks() {
	if oq.ackReadInFlight {
		oq.ackAt = oq.c.now + ackDelay
		return
	}
	oq.ackReadInFlight = true
	oq.ackAt = 0
	oq.start(&op{
		body: &meta.GetAttr{Ino: oq.c.ses.root}, read: true,
		done: func(meta.Result, error) { oq.ackReadInFlight = false },
	})
}

// oldestInFlight returns the smallest id in flight, or the next id if there is
// none.
func (o *ops) oldestInFlight() meta.OpID {
	if id, _, ok := o.inFlight.Min(); ok {
		return id
	}
	return o.lastID + 1
}
