package chunkclient

import (
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunkrpc"
)

// slots limit the calls in flight to one server. Each class of calls has its own, so that no write
// waits behind reads, and no read from a disk behind reads from a bucket.
type slots struct{ writes, reads, coldReads chan struct{} }

func newSlots(each int) slots {
	return slots{make(chan struct{}, each), make(chan struct{}, each), make(chan struct{}, each)}
}

// silentRead is how long a read keeps its slot without the start of a reply. The server is then waiting
// for something else, such as one of several buckets, or a bucket to which the block has just moved.
const silentRead = time.Second

// acquire waits for a slot. It returns nil if cancel is closed first.
func (s slots) acquire(c *call, cancel <-chan struct{}) *slot {
	held := &slot{class: s.writes}
	if c.cold {
		held.class = s.coldReads
	} else if c.kind == chunkrpc.Get || c.kind == chunkrpc.Fetch {
		held.class = s.reads
	}
	select {
	case held.class <- struct{}{}:
		held.isRead = held.class != s.writes
		return held
	case <-cancel:
		return nil
	}
}

// slot belongs to one call.
type slot struct {
	class    chan struct{}
	isRead   bool
	released atomic.Bool
}

// release may be called repeatedly.
func (s *slot) release() {
	if !s.released.Swap(true) {
		<-s.class
	}
}

// awaitReply waits for the first byte of a reply.
func (s *slot) awaitReply(x *lane) error {
	if s.isRead && x.conn.In.Buffered() == 0 {
		defer time.AfterFunc(silentRead, s.release).Stop()
	}
	_, err := x.conn.In.Peek(1)
	return err
}

// Over a long link, a large read takes several times as long on a new connection: the handshake is followed
// by TCP's slow start. So beyond a few such reads, one rather waits for a connection that is in use.
const (
	largeRead       = 512 << 10
	eagerLargeReads = 3
	// slowStartDials is what a new connection costs a large read, in handshakes.
	slowStartDials = 8
)

// awaitWarmLane delays a large read for at most the cost of a new connection. Call done after the read.
func (l *lanes) awaitWarmLane(cancel <-chan struct{}) (done func()) {
	leave := func() { <-l.largeReads }
	select {
	case l.largeReads <- struct{}{}:
		return leave
	default:
	}
	l.mu.Lock()
	hasIdle, patience := len(l.idle) > 0, min(slowStartDials*l.fastestDial, silentRead)
	l.mu.Unlock()
	if hasIdle {
		return func() {}
	}
	select {
	case l.largeReads <- struct{}{}:
		return leave
	case <-time.After(patience):
	case <-cancel:
	}
	return func() {}
}
