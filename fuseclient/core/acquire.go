package core

import (
	"slices"

	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
)

// acquisitions tracks the leases being requested. Requests made in one step are
// batched, and concurrent requests for one inode are merged.
type acquisitions struct {
	byIno btree.Map[meta.Ino, *pendingLease]
	queue []meta.Grant // to be sent in the next Acquire
}

// pendingLease is a lease that is being requested.
type pendingLease struct {
	kind    meta.LeaseKind
	waiters []*leaseWaiter
}

// leaseWaiter waits for the replies to several lease requests.
type leaseWaiter struct {
	remaining int
	req       *request
	fn        func(err error)
}

// holds reports whether the wanted lease is usable and the inode's attributes
// are cached.
func (lt *leases) holds(want meta.Grant) bool {
	n := lt.nodeOf(want.Ino)
	return n != nil && n.attrValid && lt.usableLease(n) >= want.Kind
}

// mayRequest reports whether a write lease is worth asking for.
func (lt *leases) mayRequest(ino meta.Ino) bool {
	n := lt.nodeOf(ino)
	return n == nil || n.readExtra().refusedUntil <= lt.c.now && n.mutating == 0 && !n.accessOnly
}

// acquire requests leases and calls fn once the reply has been applied, or at
// once if all are held. A refusal is not an error: fn must check with
// usableLeaseOf. If r is not nil and is cancelled, fn is not called.
//
// If one of the write leases was refused recently, nothing is requested,
// because the operation has to go to the servers anyway.
func (lt *leases) acquire(r *request, wants []meta.Grant, fn func(err error)) {
	neverBuffers := lt.c.cfg.Strict || lt.c.cfg.Open.Capability.Mode == meta.ReadOnly
	if neverBuffers && slices.ContainsFunc(wants, func(w meta.Grant) bool { return w.Kind == meta.LeaseWrite }) {
		fn(nil) // as after a refusal, the operation goes to the servers
		return
	}
	if lt.c.cfg.NoLeases || lt.c.ses.phase == phaseEnded {
		fn(nil)
		return
	}
	for _, w := range wants {
		if w.Kind != meta.LeaseWrite {
			continue
		}
		lt.c.drive.upgrade(lt.nodeOf(w.Ino))
		if !lt.mayRequest(w.Ino) {
			fn(nil)
			return
		}
	}
	lt.request(r, wants, fn)
}

// request is acquire for a caller that has checked that the leases are worth asking for.
func (lt *leases) request(r *request, wants []meta.Grant, fn func(err error)) {
	a := &leaseWaiter{req: r, fn: fn}
	for _, w := range wants {
		if !lt.holds(w) {
			lt.queueAcquire(w, a)
			a.remaining++
		}
	}
	if a.remaining == 0 {
		fn(nil)
	}
}

// queueAcquire adds one lease to the next Acquire.
func (lt *leases) queueAcquire(w meta.Grant, a *leaseWaiter) {
	q := &lt.acq
	x, ok := q.byIno.Get(w.Ino)
	if !ok || x.kind < w.Kind {
		if ok {
			// A weaker lease is being requested already. The stronger request
			// follows it, and all waiters wait for that one.
			x.kind = w.Kind
		} else {
			x = &pendingLease{kind: w.Kind}
			q.byIno.Set(w.Ino, x)
		}
		q.queue = append(q.queue, w)
	}
	x.waiters = append(x.waiters, a)
}

// sendAcquires submits the queued lease requests.
func (lt *leases) sendAcquires() {
	q := &lt.acq
	for len(q.queue) > 0 {
		n := min(len(q.queue), meta.MaxWants)
		o := &op{body: &meta.Acquire{Wants: q.queue[:n:n]}, awaited: true}
		for _, w := range q.queue[:n] {
			o.afterSeq = max(o.afterSeq, lt.c.log.lastSeq(w.Ino))
		}
		lt.c.log.flushTo = max(lt.c.log.flushTo, o.afterSeq)
		q.queue = q.queue[n:]
		o.done = func(res meta.Result, err error) { lt.onAcquireReply(o, res, err) }
		lt.c.ops.submit(o)
	}
	q.queue = nil
}

// onAcquireReply handles the reply to an Acquire.
func (lt *leases) onAcquireReply(o *op, res meta.Result, err error) {
	body := o.body.(*meta.Acquire)
	r, ok := res.(*meta.AcquireResult)
	var done []*leaseWaiter
	for i, w := range body.Wants {
		n := lt.grantedNode(o, w.Ino)
		if err == nil && ok && n != nil && i < len(r.Attrs) && r.Attrs[i].Ino == w.Ino {
			lt.c.cache.cacheAttr(o, n, &r.Attrs[i])
		}
		if w.Kind == meta.LeaseWrite && !lt.holds(w) && err == nil && !lt.c.slicer.crossedRecall(o, w.Ino) {
			lt.ensureNode(w.Ino).editExtra().refusedUntil = lt.c.now + refusalBackoff
		}
		x, waiting := lt.acq.byIno.Get(w.Ino)
		if !waiting || x.kind > w.Kind {
			continue // a stronger request for it is in flight
		}
		lt.acq.byIno.Delete(w.Ino)
		done = append(done, x.waiters...)
	}
	for _, a := range done {
		if a.remaining--; a.remaining == 0 && (a.req == nil || !a.req.done) {
			a.fn(nil)
		}
	}
}
