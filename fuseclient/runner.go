package fuseclient

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/journal"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// runner carries out the effects of the client core. Whoever brings an event
// steps the core under the runner's lock; no effect blocks there: sends go
// through a queue, everything else through goroutines.
type runner struct {
	log    *slog.Logger
	clock  clock.Clock
	client *metaclient.Client
	data   *dataPath
	grants *grants
	ahead  blockPrefetcher
	meter  *Meter
	group  uint32
	id     [16]byte // cluster
	ctx    context.Context
	stop   context.CancelFunc
	wg     sync.WaitGroup

	history     metaclient.History
	sessionFile *sessionFile
	journal     *journal.Journal         // nil without a keeper; used under mu
	takeover    atomic.Pointer[takeover] // nil unless one is in progress

	version atomic.Uint32 // a cluster version known to be committed; a later map may lag

	mu      sync.Mutex // guards the fields below and every Step; above the locks of stream queues
	core    *core.Client
	lastReq core.ReqID
	waiting map[core.ReqID]waiter
	kernel  kernel.Notifier // nil until a mount is attached
	stream  *stream         // newest
	timer   clock.Timer
	state   core.Notice
	welcome *meta.Welcome
	changed chan struct{} // closed and replaced when state or welcome changes
	ended   bool

	coreVersion meta.ClusterVersion // as told to the core
	refreshing  bool                // the cluster map is being fetched for its version
}

// stream is the newest stream the core asked for.
type stream struct {
	number uint64
	cancel context.CancelFunc
	ready  sync.Cond // on the runner's mu: out or closed changed
	out    [][]byte  // encoded frames; guarded by the runner's mu
	tells  bool      // some of out tell of own operations
	closed bool
}

// waiter is a request at the core.
type waiter struct {
	call   *kernel.Call
	answer chan core.Answer // holds one
	writes meta.Ino         // of a WriteFile

	request *journal.Request // nil if the journal needs no record of it
}

// do executes a request of the kernel and waits for its answer.
func (r *runner) do(call *kernel.Call, op any) core.Answer {
	if t := r.takeover.Load(); t != nil {
		if a, done := r.awaitTakeover(t, call, op); done {
			return a
		}
	}
	return r.execute(call, op)
}

func (r *runner) execute(call *kernel.Call, op any) core.Answer {
	if need := requiredVersion(op); need > meta.ClusterV1 {
		if err := r.requireVersion(call.Cancel(), need); err != nil {
			return core.Answer{Err: err}
		}
	}
	ch := make(chan core.Answer, 1)
	r.mu.Lock()
	if r.ended {
		r.mu.Unlock()
		return core.Answer{Err: errs.E("mount", errs.Expired, "the mount is shut down", nil)}
	}
	r.lastReq++
	id := r.lastReq
	w := waiter{call: call, answer: ch}
	if op, ok := op.(core.WriteFile); ok {
		w.writes = op.Ino
	}
	if r.journal != nil {
		if w.request = journal.NewRequest(call.Unique(), op); w.request != nil {
			call.WhenWritten(func() { r.journal.Forget(w.request) })
		}
	}
	r.waiting[id] = w
	r.stepLocked(core.Request{ID: id, Op: op})
	_, waits := r.waiting[id]
	r.mu.Unlock()
	if waits {
		call.Waits()
	}
	return r.await(call, id, ch)
}

// await waits for the answer to a request at the core.
func (r *runner) await(call *kernel.Call, id core.ReqID, ch <-chan core.Answer) core.Answer {
	select {
	case a := <-ch:
		return a
	case <-call.Cancel():
	}
	r.step(core.Cancel{ID: id})
	return <-ch
}

// attach tells where invalidations go from now on.
func (r *runner) attach(n kernel.Notifier) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.kernel = n
}

// openFile tells the core of a handle and reports whether the kernel's pages
// of the file are good.
func (r *runner) openFile(ino meta.Ino, opened core.Event) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stepLocked(opened)
	return r.core.KeepPages(ino)
}

func (r *runner) step(ev core.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stepLocked(ev)
}

func (r *runner) stepLocked(ev core.Event) {
	if r.ended {
		return // what it would start could no longer be waited for
	}
	if f, ok := ev.(core.FrameIn); ok && r.stream != nil && r.stream.number == f.Stream {
		switch f := f.Frame.(type) {
		case *meta.Welcome:
			r.welcome = f
			r.saveSessionLocked(f)
			r.changedLocked()
			r.grants.put(f.Grant, f.Now)
			r.trackVersionLocked()
		case *meta.Renewed:
			r.grants.put(f.Grant, f.Now)
			r.trackVersionLocked()
		}
	}
	effects := r.core.Step(core.Time(r.clock.Mono()), ev)
	if r.journal != nil && len(effects) > 0 {
		r.journal.Step(r.core.Session(), effects, func(id core.ReqID) *journal.Request { return r.waiting[id].request })
	}
	for _, ef := range effects {
		r.doLocked(ef)
	}
}

func (r *runner) doLocked(ef core.Effect) {
	switch ef := ef.(type) {
	case core.Answer:
		r.answerLocked(ef)
	case core.Invalidate:
		done := func() { r.step(core.Invalidated{Token: ef.Token}) }
		if r.kernel != nil {
			r.kernel.Invalidate(ef.Items, done)
		} else {
			r.spawn(done) // no kernel believes anything yet
		}
	case core.Resize:
		done := func() { r.step(core.Resized{Token: ef.Token, Ino: ef.Attr.Ino}) }
		if u, ok := r.kernel.(kernel.Updater); ok {
			u.Resize(ef.Attr, done)
		} else {
			r.spawn(done)
		}
	case core.Moved:
		if u, ok := r.kernel.(kernel.Updater); ok {
			u.Moved(ef.Dir)
		}
	case core.HandedOver:
		r.meter.handedOver(ef.Took)
	case core.Send:
		r.sendLocked(ef)
	case core.Connect:
		r.connectLocked(ef)
	case core.Disconnect:
		if st := r.stream; st != nil && st.number == ef.Stream {
			r.abandonLocked()
		}
	case core.PutBlock:
		r.spawn(func() { r.putBlock(ef) })
	case core.Prefetch:
		r.ahead.add(r.ctx, ef.Pieces)
	case core.Timer:
		if r.timer != nil {
			r.timer.Stop()
		}
		d := max(0, int64(ef.At)-r.clock.Mono())
		r.timer = r.clock.AfterFunc(time.Duration(d), func() { r.step(core.Tick{}) })
	case core.Notice:
		r.noticeLocked(ef)
	}
}

func (r *runner) sendLocked(ef core.Send) {
	st := r.stream
	if st == nil || st.number != ef.Stream || st.closed {
		return
	}
	frame := meta.EncodeFrame(nil, ef.Frame)
	switch f := ef.Frame.(type) {
	case *meta.Log:
		st.tells = true
		r.meter.sent(f)
	case *meta.Ack:
		st.tells = true
	}
	st.out = append(st.out, frame)
	st.ready.Signal()
}

// answerLocked hands an answer over. Its place among the invalidations is
// noted first: see kernel.Call.
func (r *runner) answerLocked(a core.Answer) {
	w, ok := r.waiting[a.ID]
	if !ok {
		return
	}
	delete(r.waiting, a.ID)
	w.call.Answered(&a, r.core.KeepPages(w.writes))
	w.answer <- a
}

func (r *runner) noticeLocked(n core.Notice) {
	if n.Err != nil && n.Err.Kind == errs.NotLeader && errs.HintOf(n.Err) != "" {
		r.log.Debug("redirected to the leader", "leader", errs.HintOf(n.Err))
	} else if n.Err != nil { // operations wait, or something is lost
		r.log.Warn(n.Text, "state", string(n.State), "err", n.Err)
	} else {
		r.log.Info(n.Text, "state", string(n.State))
	}
	r.state = n
	r.changedLocked()
}

func (r *runner) changedLocked() {
	close(r.changed)
	r.changed = make(chan struct{})
}

func (r *runner) spawn(fn func()) {
	r.wg.Add(1)
	go func() {
		defer r.wg.Done()
		fn()
	}()
}

func (r *runner) abandonLocked() {
	if st := r.stream; st != nil {
		st.closed = true
		st.cancel()
		st.ready.Broadcast()
		r.stream = nil
	}
}

// connectLocked opens the stream that the core asks for.
func (r *runner) connectLocked(ef core.Connect) {
	r.abandonLocked()
	ctx, cancel := context.WithCancel(r.ctx)
	st := &stream{number: ef.Stream, cancel: cancel}
	st.ready.L = &r.mu
	r.stream = st
	r.spawn(func() {
		err := r.runStream(ctx, st, ef)
		r.mu.Lock()
		defer r.mu.Unlock()
		st.closed = true
		st.ready.Broadcast()
		cancel()
		if r.ctx.Err() == nil {
			r.stepLocked(core.StreamDown{Stream: st.number, Err: err})
		}
	})
}

func (r *runner) runStream(ctx context.Context, st *stream, ef core.Connect) error {
	if wait := int64(ef.After) - r.clock.Mono(); wait > 0 {
		t := r.clock.NewTimer(time.Duration(wait))
		select {
		case <-t.C():
		case <-ctx.Done():
			t.Stop()
			return ctx.Err()
		}
	}
	s, err := r.client.OpenStreamOf(ctx, &r.history, r.id, r.group, ef.Hint)
	if err != nil {
		return err
	}
	defer s.Close()
	r.step(core.StreamUp{Stream: st.number})
	r.spawn(func() { r.sendLoop(st, s) })
	for {
		frames, err := s.Recv()
		if err != nil {
			return err
		}
		r.mu.Lock()
		for _, f := range frames {
			r.stepLocked(core.FrameIn{Stream: st.number, Frame: f})
		}
		r.mu.Unlock()
	}
}

func (r *runner) sendLoop(st *stream, s *metaclient.Stream) {
	defer s.Close() // wakes the receiver
	for {
		r.mu.Lock()
		for len(st.out) == 0 && !st.closed {
			st.ready.Wait()
		}
		out, closed, tells := st.out, st.closed, st.tells
		st.out, st.tells = nil, false
		var written <-chan struct{}
		if tells && r.kernel != nil {
			// Others must not see what our kernel still hides from the
			// processes beside us. These replies wait for nothing.
			written = r.kernel.Barrier()
		}
		r.mu.Unlock()
		if closed {
			return
		}
		if written != nil {
			<-written
		}
		for len(out) > 0 {
			n, size := 0, 0
			for n < len(out) && (n == 0 || size+len(out[n]) <= 1<<20) {
				size += len(out[n])
				n++
			}
			if s.Send(out[:n]) != nil {
				return // the receiver reports why
			}
			out = out[n:]
		}
	}
}

// putBlock stores a block; it goes on trying while servers are merely away.
func (r *runner) putBlock(ef core.PutBlock) {
	ack, err := r.data.put(r.ctx, r.grants, ef)
	if err != nil {
		r.data.stored(ef.ID, 0, nil)
		r.step(core.BlockFailed{Token: ef.Token, Err: err})
		return
	}
	r.step(core.BlockStored{
		Token: ef.Token, PG: ack.PG, Epoch: ack.Epoch,
		Acked: ack.Acked, Missing: append(append([]chunk.ServerID(nil), ack.Pending...), ack.Failed...),
	})
	r.data.stored(ef.ID, len(ack.Pending), func(server chunk.ServerID) {
		r.step(core.BlockLate{Token: ef.Token, Server: server})
	})
}

func (r *runner) stats() core.Stats {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.core.Stats()
}

// close ends everything; requests still waiting fail.
func (r *runner) close() {
	r.mu.Lock()
	r.ended = true
	r.stop()
	r.abandonLocked()
	if r.timer != nil {
		r.timer.Stop()
	}
	for id := range r.waiting {
		r.answerLocked(core.Answer{ID: id, Err: errs.E("mount", errs.Expired, "the mount is shut down", nil)})
	}
	r.mu.Unlock()
	r.meter.remove(r)
	r.wg.Wait()
	r.sessionFile.close(r.core.Session().Session == 0 || r.state.State == core.StateEnded)
	if r.journal != nil {
		if err := r.journal.Close(); err != nil {
			r.log.Warn("cannot close the journal", "err", err)
		}
	}
}

// awaitWelcome waits for the session to open, or to be refused for good.
func (r *runner) awaitWelcome(ctx context.Context) (*meta.Welcome, error) {
	for {
		r.mu.Lock()
		w, st, ch := r.welcome, r.state, r.changed
		r.mu.Unlock()
		if w != nil {
			return w, nil
		}
		if st.State == core.StateEnded {
			if st.Err != nil {
				return nil, st.Err
			}
			return nil, errs.E("mount", errs.Expired, st.Text, nil)
		}
		select {
		case <-ch:
		case <-ctx.Done():
			err := errs.E("mount", errs.Unavailable, "no session with the metadata servers", ctx.Err())
			if st.Err != nil {
				err = errs.E("mount", errs.Unavailable, "no session with the metadata servers", st.Err)
			}
			return nil, err.WithHint("see what is wrong with: agentdrive status")
		}
	}
}
