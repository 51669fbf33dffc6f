package core

import (
	"container/list"

	"agentdrive/metaserver/meta"
)

// advanceShutdown drives a Shutdown: it publishes all data, waits for all
// mutations and closes the session. It continues even if the Shutdown was
// cancelled, so that no data is lost.
func (c *Client) advanceShutdown() {
	s := &c.ses
	if c.shutdown == nil || s.phase == phaseEnded || s.closeSent {
		return
	}
	if !c.flushEverything() {
		return
	}
	switch {
	case s.id == 0:
		// There is no session to close: none was opened, or it was lost. A
		// session that a pending Open creates will expire by itself.
		c.emit(Disconnect{Stream: s.stream})
		c.terminate(nil)
	case s.phase == phaseReady:
		s.closeSent = true
		c.send(&meta.Close{})
	}
}

// flushEverything starts to publish all buffered data and log records, and
// reports whether everything is durable.
func (c *Client) flushEverything() bool {
	for _, ino := range c.wb.dirtyInos() {
		f, _ := c.wb.files.Get(ino)
		c.wb.startPublish(f)
		c.wb.logAllParts(f)
	}
	c.log.flushTo = c.log.last
	c.wb.startUploads()
	c.sendPending()
	return c.wb.buf.total == 0 && !c.hasPendingMutations() && len(c.log.recs) == 0
}

// hasPendingMutations reports whether any mutation or write is unfinished:
// queued, in flight, delayed, or still waiting as a request.
func (c *Client) hasPendingMutations() bool {
	o := &c.ops
	if len(o.queuedMutations) > 0 || o.mutationsInFlight > 0 || len(o.delayed) > 0 || o.awaitingInval > 0 {
		return true
	}
	busy := false
	c.wb.files.Scan(func(_ meta.Ino, f *file) bool {
		busy = len(f.serverWrites) > 0
		return !busy
	})
	c.reqs.Scan(func(_ ReqID, r *request) bool {
		busy = busy || r.write != nil || !r.held && isMutation(r.args)
		return !busy
	})
	return busy
}

// isMutation reports whether a request changes the drive. SetLock does not
// count, because it may wait indefinitely.
func isMutation(args any) bool {
	o, ok := args.(meta.Op)
	return ok && !o.Kind().IsRead()
}

// dropEverything answers all requests and clears all state.
func (c *Client) dropEverything(err error) {
	var open []*request
	c.reqs.Scan(func(_ ReqID, r *request) bool { open = append(open, r); return true })
	for _, r := range open {
		if r == c.shutdown {
			continue
		}
		c.answer(r, nil, err)
	}
	if r := c.shutdown; r != nil {
		c.answer(r, &meta.EmptyResult{}, c.shutdownErr)
		c.shutdown = nil
	}
	c.ops.inFlight.Scan(func(id meta.OpID, o *op) bool {
		if !o.read {
			c.emit(OpGone{id})
		}
		return true
	})
	c.ops.inFlight.Clear()
	c.ops = ops{c: c, lastID: c.ops.lastID}
	c.leases.reset()
	c.log = opLog{c: c}
	c.pins = pins{c: c}
	c.wb.files.Clear()
	c.wb.buf = buffers{aged: list.New(), queue: list.New()}
	c.reads.maps = newMapCache(c)
	c.wb.uploads.queue, c.wb.uploads.running = nil, 0
	clear(c.wb.uploads.byToken)
	c.wb.late = lateCopies{}
	c.prefetch = prefetcher{c: c}
	c.databases, c.own.answered = databases{c: c}, nil
	c.cache.recent.init()
	c.cache.recent.ring, c.cache.recent.next = nil, 0
}
