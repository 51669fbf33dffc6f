//go:build linux

package kernel

import (
	"sync/atomic"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/sharedpages"
	"agentdrive/metaserver/meta"
)

// Call is one kernel request on its way through the Backend. It carries the
// request's cancellation, and tracks the answer from the moment it is decided
// until the kernel has the reply. A nil Call is not a kernel request and is
// never cancelled.
type Call struct {
	cancel         <-chan struct{}
	unique         uint64
	thread         uint32             // the calling thread; 0 if it is in another pid namespace
	conn           *conn              // observes the answer; may be nil
	sequencer      *sequencer         // nil if no reply is written (see NewCall)
	op             any                // the operation running at the Backend
	isProbe        bool               // the calling thread is this process's probe: see probe.go
	direct         bool               // op is a write that bypasses the page cache
	exposesPadding bool               // the write extends the file within a page that may be cached
	raiseTo        uint64             // size that the kernel must have before the reply, or 0
	outOfOrder     bool               // the answer's attributes are older than another answer's
	retried        bool               // the call was repeated because of that
	forcesAttrs    atomic.Bool        // it is answered, and the kernel will apply the reply unconditionally
	result         any                // the result of op, once it has succeeded
	walk           *walk              // what the thread's previous requests have shown, or nil
	mappable       bool               // op is a read into pages that a mapping can change
	leased         bool               // op is a write, and a lease covers the file
	isRead         bool               // the request is a READ
	lent           []lentData         // see ReplyFrom
	source         sharedpages.Source // of the plan of a READ in the content mount
	counts         *opStats
	onWritten      []func() // see WhenWritten

	// Guarded by sequencer.mu.
	prev, next *Call  // links in the sequencer's list
	seq        uint64 // sequence number of the answer; 0 while unanswered
	answeredAt time.Time
	firstSeq   uint64    // sequence number of the first answer, if there were several
	listed     bool      // in the sequencer's list
	drop       *pageDrop // becomes due when the reply is written
	unordered  bool      // invalidations do not wait for the reply
}

// NewCall returns a call for which no reply is written. unique is 0 if it is
// not a kernel request.
func NewCall(cancel <-chan struct{}, unique uint64) *Call {
	return &Call{cancel: cancel, unique: unique}
}

// Cancel returns a channel that is closed when the caller stops waiting.
func (c *Call) Cancel() <-chan struct{} {
	if c == nil {
		return nil
	}
	return c.cancel
}

// Unique returns the id of the kernel's request, which stays the same if the
// kernel delivers it again. It is 0 if the call is not a kernel request.
func (c *Call) Unique() uint64 {
	if c == nil {
		return 0
	}
	return c.unique
}

// Waits reports that the answer is not immediate, because it depends on the
// servers or on other requests. It does not block.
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

// BlocksBriefly is Blocks for a wait that is usually as short as one read of a disk.
func (c *Call) BlocksBriefly() {
	if c != nil && c.conn != nil {
		c.conn.dev.BlockingBriefly()
	}
}

// Answered reports that the answer is decided. The Backend calls it at that
// moment, under the lock that orders answers with Notifier.Invalidate. A later
// invalidation is carried out only after the reply has been written; an earlier
// one does not affect the answer. Answered does not block.
//
// For a core.WriteFile, keep says that a lease covers the file's cached pages;
// otherwise the written range is invalidated (C6). For a core.ReadFile, the
// plan's Keep says the same.
func (c *Call) Answered(a *core.Answer, keep bool) {
	if c == nil || c.sequencer == nil {
		return
	}
	c.leased = keep
	c.sequencer.onAnswered(c, a, keep)
	if c.conn != nil {
		c.conn.observe(c, a)
	}
}

// WhenWritten registers fn to be called once the kernel has accepted or refused
// the reply. The Backend must call it before it returns the answer. fn must not
// block.
func (c *Call) WhenWritten(fn func()) { c.onWritten = append(c.onWritten, fn) }

// begin prepares the call for another Backend operation, which makes it
// unanswered again.
func (c *Call) begin(op any) {
	c.op = op
	c.sequencer.markUnanswered(c)
}

// pagesToDrop returns the pages that an answer leaves in the kernel, and that
// must be dropped unless a lease covers them (C6).
func pagesToDrop(op any, a *core.Answer) (meta.Ino, span, bool) {
	if a.Err != nil {
		return 0, span{}, false
	}
	switch op := op.(type) {
	case core.ReadFile:
		if plan, ok := a.Result.(*core.FilePlan); ok && !plan.Keep && !op.Direct && op.Len > 0 {
			return op.Ino, pageSpan(op.Off, uint64(op.Len)), true
		}
	case core.WriteFile:
		if r, ok := a.Result.(*meta.AttrResult); ok && len(op.Data) > 0 {
			return op.Ino, pageSpan(writeOffset(op, r), uint64(len(op.Data))), true
		}
	}
	return 0, span{}, false
}

// writeOffset returns the offset at which a write took effect.
func writeOffset(op core.WriteFile, r *meta.AttrResult) uint64 {
	if op.Append {
		return r.Off
	}
	return op.Off
}
