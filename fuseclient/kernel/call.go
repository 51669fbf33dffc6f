package kernel

import (
	"sync/atomic"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// Call is one request of the kernel on its way through the Backend: how it is
// cancelled, and where its answer stands between the moment it is decided and
// the moment the kernel has it. A Backend passes it on and reports to it. A nil
// Call is no request of the kernel, and is never cancelled.
type Call struct {
	cancel   <-chan struct{}
	unique   uint64
	thread   uint32      // that asks; 0: not seen from here
	conn     *conn       // that follows what answers do to the kernel's inodes; may be nil
	led      *ledger     // nil: nobody writes a reply (see NewCall)
	op       any         // under way at the Backend
	probe    bool        // the thread is of this process: see probe.go
	direct   bool        // op is a write past the kernel's pages
	uncovers bool        // and extends the file into a page that the kernel may have
	beyond   uint64      // size that the kernel must have before the reply; 0: none
	behind   bool        // the attributes in its answer are older than those of another
	again    bool        // and it has asked once more
	changes  atomic.Bool // it is answered, and the kernel will not discard the reply
	result   any         // of op, once it has succeeded
	counts   *opStats
	after    []func() // see WhenWritten

	// Guarded by led.mu.
	prev, next *Call  // in led's list
	seq        uint64 // of the answer; 0: none now
	at         time.Time
	since      uint64 // of the first answer, if there was more than one
	listed     bool   // in led's list
	drop       *drop  // to be made due when the reply is written
	loose      bool   // not waited for
}

// NewCall makes a call whose reply nobody writes. unique is 0 if it is no request
// of the kernel.
func NewCall(cancel <-chan struct{}, unique uint64) *Call {
	return &Call{cancel: cancel, unique: unique}
}

// Cancel is closed when nobody waits for the answer any longer.
func (c *Call) Cancel() <-chan struct{} {
	if c == nil {
		return nil
	}
	return c.cancel
}

// Unique is the number of the kernel's request, which names it when the kernel
// delivers it again; 0 for a call that is none.
func (c *Call) Unique() uint64 {
	if c == nil {
		return 0
	}
	return c.unique
}

// Waits says that the answer did not come at once: it depends on the servers
// or on other requests. It does not block.
func (c *Call) Waits() {
	if c != nil && c.counts != nil {
		c.counts.waited.Inc()
	}
	c.Blocks()
}

// Blocks says that the calling goroutine is about to wait, so that other requests
// are not held up behind it.
func (c *Call) Blocks() {
	if c != nil && c.conn != nil {
		c.conn.dev.Blocking()
	}
}

// Answered says that the answer is decided. The Backend calls it at that
// moment, under the lock that orders answers and calls of
// Notifier.Invalidate: an invalidation after it is carried out only when the
// reply has been written, one before it does not concern the answer. It does
// not block. keep, of a core.WriteFile: a lease covers what the kernel has of
// the file's pages; otherwise it forgets what was written (C6). Of a
// core.ReadFile the plan says it.
func (c *Call) Answered(a *core.Answer, keep bool) {
	if c == nil || c.led == nil {
		return
	}
	c.led.answered(c, a, keep)
	if c.conn != nil {
		c.conn.observe(c, a)
	}
}

// WhenWritten has fn called when the kernel has the reply to this request, or
// will never take it. The Backend says so before the answer is on its way; fn
// must not block.
func (c *Call) WhenWritten(fn func()) { c.after = append(c.after, fn) }

// begin prepares for another operation at the Backend: the call is
// unanswered, again.
func (c *Call) begin(op any) {
	c.op = op
	c.led.begin(c)
}

// leaves tells which pages the kernel must forget when it has this answer,
// because they are not covered by a lease (C6).
func leaves(op any, a *core.Answer) (meta.Ino, span, bool) {
	if a.Err != nil {
		return 0, span{}, false
	}
	switch op := op.(type) {
	case core.ReadFile:
		if plan, ok := a.Result.(*core.FilePlan); ok && !plan.Keep && !op.Direct && op.Len > 0 {
			return op.Ino, pages(op.Off, uint64(op.Len)), true
		}
	case core.WriteFile:
		if r, ok := a.Result.(*meta.AttrResult); ok && len(op.Data) > 0 {
			return op.Ino, pages(offsetOf(op, r), uint64(len(op.Data))), true
		}
	}
	return 0, span{}, false
}

// offsetOf tells where a write went.
func offsetOf(op core.WriteFile, r *meta.AttrResult) uint64 {
	if op.Append {
		return r.Off
	}
	return op.Off
}
