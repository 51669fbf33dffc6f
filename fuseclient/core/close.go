package core

import (
	"container/list"

	"agentdrive/fuseclient/internal/extentmap"
	"agentdrive/metaserver/meta"
)

// finishShutdown moves a Shutdown on: publish, let everything sent come back,
// close the session. A cancelled Shutdown goes on: the data is worth it.
func (c *Client) finishShutdown() {
	s := &c.ses
	if c.shutdown == nil || s.phase == phaseEnded || s.closeSent {
		return
	}
	if !c.drain() {
		return
	}
	switch {
	case s.id == 0:
		// Nothing was ever done, or all was lost: no session to close. One
		// that Open is making right now expires by itself.
		c.emit(Disconnect{Stream: s.stream})
		c.end(nil)
	case s.phase == phaseReady:
		s.closeSent = true
		c.send(&meta.Close{})
	}
}

// drain starts publishing everything, and reports whether nothing is left.
func (c *Client) drain() bool {
	for _, ino := range c.wb.dirtyInos() {
		f, _ := c.wb.files.Get(ino)
		c.wb.takeAll(f)
		c.wb.placeAll(f)
	}
	c.log.want = c.log.last
	c.wb.startPuts()
	c.pumpAll()
	return c.wb.buf.held == 0 && !c.changing() && len(c.log.recs) == 0
}

// changing reports whether a mutation is queued, in flight or delayed, or a request
// for one, or a write, waits for what it needs.
func (c *Client) changing() bool {
	o := &c.ops
	if len(o.changes) > 0 || o.mutations > 0 || len(o.delayed) > 0 || o.telling > 0 {
		return true
	}
	busy := false
	c.wb.files.Scan(func(_ meta.Ino, f *file) bool {
		busy = len(f.appends) > 0
		return !busy
	})
	c.reqs.Scan(func(_ ReqID, r *request) bool {
		busy = busy || r.write != nil || !r.held && changes(r.what)
		return !busy
	})
	return busy
}

// changes reports whether a request asks for a change of the drive. A lock is none:
// who waits for one may wait for ever.
func changes(what any) bool {
	o, ok := what.(meta.Op)
	return ok && !o.Kind().IsRead()
}

// dropEverything answers all requests and forgets all state.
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
		c.answer(r, &meta.EmptyResult{}, c.stopErr)
		c.shutdown = nil
	}
	c.ops.flight.Scan(func(id meta.OpID, o *op) bool {
		if !o.read {
			c.emit(OpGone{id})
		}
		return true
	})
	c.ops.flight.Clear()
	c.ops = ops{c: c, last: c.ops.last}
	c.leases.reset()
	c.log = logbook{c: c}
	c.pins = pins{c: c}
	c.wb.files.Clear()
	c.wb.buf = buffers{aged: list.New(), queue: list.New()}
	c.reads.maps = extentmap.New(mapsMax, c.log.durable)
	c.wb.puts.queue, c.wb.puts.running = nil, 0
	clear(c.wb.puts.byToken)
	c.wb.late = late{}
	c.prefetch = prefetcher{c: c}
	c.cache.names.init()
	c.cache.names.ring, c.cache.names.next = nil, 0
}
