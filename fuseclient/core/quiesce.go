package core

import (
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Quiesce is a request: publish everything, close the session, and hold later
// requests until Wake. Answer: *meta.EmptyResult. Locks and unlinked open files would
// end with the session, so they fail it with errs.Busy unless Force is set. A
// Quiesce that fails or is cancelled leaves the client running.
type Quiesce struct{ Force bool }

// Wake ends a Quiesce. The client continues in a new session.
type Wake struct{}

func (Wake) event() {}

// SetDrive makes a quiesced client open its next session on a fork of its drive.
type SetDrive struct{ Drive meta.DriveID }

func (SetDrive) event() {}

// quiescence is the state of a Quiesce.
type quiescence struct {
	on     bool
	force  bool
	closed bool       // the session has ended
	waking bool       // wake as soon as possible
	req    *request   // the Quiesce, until it is answered
	held   []*request // in order of arrival
}

// holdBack intercepts a Quiesce and the requests that must wait for Wake. It
// reports whether it took over r.
func (c *Client) holdBack(r *request) bool {
	q := &c.quiescence
	if o, ok := r.args.(Quiesce); ok {
		if q.req != nil || q.waking {
			c.answer(r, nil, errs.E("quiesce", errs.Busy, "another quiesce or resume is in progress", nil))
		} else {
			q.on, q.force, q.req = true, o.Force, r
		}
		return true
	}
	if !q.on || r.then != nil {
		return false
	}
	// While data is being published, reads and the writeback of dirty pages
	// continue, because a recall may need them.
	r.held = q.closed || c.ses.closeSent || isMutation(r.args)
	switch o := r.args.(type) {
	case Shutdown:
		r.held, q.waking = false, true
	case Flush, Fsync, SyncAll, SyncLog:
		r.held = false // nothing is left to publish
	case WriteFile:
		r.held = r.held || !o.Writeback
	}
	if r.held {
		q.held = append(q.held, r)
	}
	return r.held
}

// advanceQuiesce advances a Quiesce.
func (c *Client) advanceQuiesce() {
	q, s := &c.quiescence, &c.ses
	if !q.on {
		return
	}
	if q.req != nil && q.req.done { // cancelled
		q.req, q.waking = nil, true
	}
	switch {
	case s.phase == phaseEnded:
		*q = quiescence{}
	case s.closeSent:
	case q.waking:
		c.wake()
	case q.closed:
		// A held request may block an invalidation until Wake.
		if q.req != nil && (len(c.leases.invals) == 0 || len(q.held) > 0) {
			c.answer(q.req, &meta.EmptyResult{}, nil)
			q.req = nil
		}
	case c.databases.returnIdleLeases() && c.flushEverything() && s.phase == phaseReady:
		if err := c.checkSessionIdle(); err != nil && !q.force {
			c.answer(q.req, nil, err)
			c.wake()
			return
		}
		s.closeSent = true
		c.send(&meta.Close{})
	}
}

// checkSessionIdle returns an error if applications use something that ends with the session.
func (c *Client) checkSessionIdle() error {
	unlinked := 0
	c.wb.files.Scan(func(ino meta.Ino, f *file) bool {
		if n := c.leases.nodeOf(ino); f.handles > 0 && n != nil && (n.unlinked || n.attrValid && n.attr.Nlink == 0) {
			unlinked++
		}
		return true
	})
	locks := len(slices.DeleteFunc(c.locks.table.Owned(0), meta.FileLock.MarksBusy))
	if locks+unlinked > 0 {
		msg := fmt.Sprintf("file locks (%d) and deleted files that are still open (%d) would be lost", locks, unlinked)
		return errs.E("quiesce", errs.Busy, msg, nil).
			WithHint("close those files, or use --force: they then fail with an error until they are reopened")
	}
	return nil
}

// onQuiesceClosed handles the end of a session that was closed on purpose. It reports
// whether that was for a Quiesce.
func (c *Client) onQuiesceClosed(cause *errs.Error) bool {
	s := &c.ses
	if !c.quiescence.on || c.shutdown != nil {
		return false
	}
	c.quiescence.closed = true
	s.id, s.phase, s.closeSent, s.renewals = 0, phaseDown, false, nil
	s.stream++ // ignore the end of the old stream
	c.abandonRecalls()
	c.ops.streamDown()
	c.pins.streamDown()
	c.loseSession(cause)
	c.emitNotice(StateConnecting, nil, "quiesced; operations wait for `agentdrive resume`")
	return true
}

func (c *Client) wake() {
	q := c.quiescence
	c.quiescence = quiescence{}
	if q.req != nil {
		c.answer(q.req, nil, errs.E("quiesce", errs.Canceled, "the mount was resumed", nil))
	}
	if q.closed {
		c.ses.newNonce() // only now: each copy of a restored machine needs its own
		c.ses.resetBackoff()
		c.emitNotice(StateConnecting, nil, "looking for the leader")
		c.ses.connect("", 0)
	}
	for _, r := range q.held {
		if !r.done {
			c.reqs.Delete(r.id)
			c.unlockDirs(r)
			c.handleRequest(Request{ID: r.id, Op: r.args})
		}
	}
}
