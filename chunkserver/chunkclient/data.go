package chunkclient

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/chunkserver/internal/dataconn"
	"agentdrive/internal/errs"
	"agentdrive/internal/procs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/spin"
	"agentdrive/internal/wire"
)

// pollLimit covers a sync on a fast disk.
const pollLimit = time.Millisecond

// callsInFlight counts those of the whole process. Only a call that is alone waits on its
// thread, because several would use up the slots of Go's scheduler.
var callsInFlight atomic.Int32

// lanes are the data connections to one server. Each carries one call, or one batch, at a time.
type lanes struct {
	addr  string
	dial  Dialer
	slots slots
	ctx   context.Context // ends with the client
	stop  context.CancelFunc
	gate  spin.Gate

	batches    batches
	largeReads chan struct{} // see awaitWarmLane

	detachedInUse atomic.Bool

	mu          sync.Mutex    // guards the fields below; leaf
	idle        []*lane       // the one used last comes last, and is taken first
	detached    *lane         // idle too, for short calls
	fastestDial time.Duration // 0 before the first
}

// lane is one connection; it belongs to its call, or to nobody while idle.
type lane struct {
	conn *dataconn.Conn
	used bool // a call has gone well
}

// call is one call and where its reply goes.
type call struct {
	op      string // for errors
	kind    chunkrpc.Kind
	cold    bool // the server may have to read from a bucket
	req     wire.Message
	payload []byte
	reply   wire.Message
	dst     []byte   // for the reply's payload, which must fill it; nil: it gets new memory
	riders  []*rider // sent behind it
}

func newLanes(addr string, dial Dialer, most int) *lanes {
	l := &lanes{addr: addr, dial: dial, slots: newSlots(most), batches: batches{queues: map[chunk.Owner]*batchQueue{}}}
	l.largeReads = make(chan struct{}, eagerLargeReads)
	l.ctx, l.stop = context.WithCancel(context.Background())
	return l
}

func (l *lanes) close() {
	l.stop() // closes those in use
	l.drop()
}

// drop closes the idle connections.
func (l *lanes) drop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, x := range l.idle {
		x.conn.Close() // nothing is on its way; a broken one may say that it is
	}
	if l.detached != nil {
		l.detached.conn.Close()
	}
	l.idle, l.detached = nil, nil
}

// takeIdle returns an idle connection, or nil.
func (l *lanes) takeIdle() (x *lane) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n := len(l.idle); n > 0 {
		x, l.idle = l.idle[n-1], l.idle[:n-1]
	}
	return x
}

// takeForShortCall is takeIdle, but prefers the one detached connection, which it makes if there is none.
func (l *lanes) takeForShortCall() *lane {
	if procs.Overloaded() || !l.detachedInUse.CompareAndSwap(false, true) {
		return l.takeIdle()
	}
	l.mu.Lock()
	x := l.detached
	l.detached = nil
	l.mu.Unlock()
	if x == nil {
		x = l.takeIdle()
	}
	if x == nil || !x.conn.Detach() {
		l.detachedInUse.Store(false)
	}
	return x
}

// discard closes a connection that was taken.
func (l *lanes) discard(x *lane) {
	x.conn.Close() // its call reports why
	if x.conn.Detached() {
		l.detachedInUse.Store(false)
	}
}

// take returns an idle connection, or makes one.
func (l *lanes) take(ctx context.Context, short bool) (*lane, error) {
	takeIdle := l.takeIdle
	if short {
		takeIdle = l.takeForShortCall
	}
	if x := takeIdle(); x != nil {
		return x, nil
	}
	began := time.Now()
	conn, err := l.dial(ctx, l.addr)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if took := time.Since(began); l.fastestDial == 0 || took < l.fastestDial {
		l.fastestDial = took
	}
	return &lane{conn: dataconn.New(conn, chunkrpc.ReadBuffer)}, nil
}

// give makes a connection idle.
func (l *lanes) give(x *lane) {
	x.used = true
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.ctx.Err() != nil:
		l.discard(x)
	case x.conn.Detached():
		l.detached = x
		l.detachedInUse.Store(false)
	default:
		l.idle = append(l.idle, x)
	}
}

// do does one call.
func (l *lanes) do(ctx context.Context, c *call) error {
	op := c.op
	if err := chunk.Ended(op, ctx); err != nil {
		return err
	}
	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.ctx, cancel)()
	if !c.cold && len(c.dst) >= largeRead {
		defer l.awaitWarmLane(inner.Done())()
	}
	held := l.slots.acquire(c, inner.Done())
	if held == nil {
		return l.judge(ctx, op, inner.Err())
	}
	defer held.release()
	alone := callsInFlight.Add(1) == 1
	defer callsInFlight.Add(-1)
	short := c.riders == nil && c.kind == chunkrpc.Get && len(c.dst) <= chunkrpc.ShortData
	for {
		x, err := l.take(inner, alone && short)
		if err != nil {
			return l.judge(ctx, op, err)
		}
		again := x.used // the server may have closed it while it was idle
		began, err := l.exchange(inner, x, c, held)
		if err == nil || began || !again || inner.Err() != nil {
			return l.judge(ctx, op, err)
		}
		l.drop() // the others are no better
	}
}

// judge gives an error of a call its kind: errs.Unavailable if it is that of a
// connection.
func (l *lanes) judge(ctx context.Context, op string, err error) error {
	if err == nil {
		return nil
	}
	if ended := chunk.Ended(op, ctx); ended != nil {
		return ended
	}
	var known *errs.Error
	if errors.As(err, &known) && !errs.Is(err, errs.Canceled) && !errs.Is(err, errs.Unavailable) {
		return err
	}
	return errs.E(op, errs.Unavailable, l.addr, err).
		WithHint("check that the server at " + l.addr + " runs and can be reached")
}

// exchange sends a request and takes its reply; began tells whether there was
// one. The connection is idle or closed afterwards.
func (l *lanes) exchange(ctx context.Context, x *lane, c *call, held *slot) (began bool, err error) {
	release := context.AfterFunc(ctx, func() { x.conn.Close() }) // reading and writing tell
	whole := false
	defer func() {
		if !release() || !whole {
			l.discard(x)
			return
		}
		l.give(x)
	}()
	if err := x.send(c); err != nil {
		return false, err
	}
	if err := held.awaitReply(x); err != nil {
		return false, err
	}
	whole, err = l.receive(x, c)
	for i := 0; i < len(c.riders) && whole; i++ {
		r := c.riders[i]
		whole, r.err = l.receive(x, &r.call)
		r.answered = whole
	}
	return true, err
}

func (x *lane) send(c *call) error {
	out := chunkrpc.AppendFrame(make(net.Buffers, 0, 2+len(c.riders)), c.kind, chunkrpc.Encode(c.req), c.payload)
	if !x.used {
		out[0] = append([]byte(rpc.DataStart), out[0]...)
	}
	for _, r := range c.riders {
		out = chunkrpc.AppendFrame(out, r.kind, chunkrpc.Encode(r.req), nil)
	}
	return x.conn.WriteBuffers(out)
}

// receive takes a reply. Unless it has read the whole of it, the connection is of no more use.
func (l *lanes) receive(x *lane, c *call) (whole bool, err error) {
	said, header, n, err := chunkrpc.ReadFrame(x.conn.In)
	switch {
	case err != nil:
		return false, err
	case said == chunkrpc.Failed && n == 0:
		return true, l.refusal(c.op, header)
	case said != chunkrpc.Done:
		return false, errs.E(c.op, errs.Corrupt, fmt.Sprintf("%s: a reply of kind %d", l.addr, said), nil)
	}
	if err := chunkrpc.Decode(header, c.reply); err != nil {
		return false, errs.E(c.op, errs.Other, l.addr, err)
	}
	if c.dst == nil {
		c.dst = make([]byte, n)
	}
	if n != len(c.dst) {
		return false, errs.E(c.op, errs.Corrupt, fmt.Sprintf("%s: %d of %d bytes arrived", l.addr, n, len(c.dst)), nil)
	}
	if _, err := io.ReadFull(x.conn.In, c.dst); err != nil {
		return false, err
	}
	return true, nil
}

// refusal is the error that the server answered.
func (l *lanes) refusal(op string, header []byte) error {
	var r rpcerr.Record
	if err := chunkrpc.Decode(header, &r); err != nil {
		return errs.E(op, errs.Other, l.addr, err)
	}
	remote := r.Err()
	if remote == nil {
		return errs.E(op, errs.Corrupt, l.addr+": invalid error record", nil)
	}
	return errs.E(op, errs.KindOf(remote), l.addr, remote)
}
