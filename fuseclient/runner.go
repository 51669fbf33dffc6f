package fuseclient

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/metadata"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/blockbuf"
	"agentdrive/fuseclient/internal/journal"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// runner carries out the effects of the client core. The goroutine that has an
// event steps the core under the runner's lock. No effect blocks there: frames
// go through a queue, and all other work runs on goroutines.
type runner struct {
	log        *slog.Logger
	clock      clock.Clock
	client     *metaclient.Client
	data       *dataPath
	grants     *blockGrants
	prefetcher blockPrefetcher
	readAhead  readAhead
	garbage    *garbagePacer
	meter      *Meter
	writeLog   mountLog
	actor      string        // see meta.HeaderActor
	group      atomic.Uint32 // that has the drive, as far as the servers have said
	drive      atomic.Uint64
	id         [16]byte // cluster
	snapshot   bool
	noLeases   bool
	onStream   func(ctx context.Context, server string) error // called before the core uses a new stream; may be nil
	onRoot     func(meta.Attr)                                // called under mu at each Welcome; may be nil
	ctx        context.Context
	stop       context.CancelFunc
	wg         sync.WaitGroup

	sentMessages metaclient.History
	sessionFile  *sessionFile
	journal      *journal.Journal         // used under mu
	takeover     atomic.Pointer[takeover] // nil unless one is in progress

	version atomic.Uint32 // a cluster version known to be committed; a later map may lag

	mu      sync.Mutex // guards the fields below and every Step
	core    protocol
	buffers blockbuf.Pool
	uploads uploads
	memory  memoryWatch
	lastReq core.ReqID
	waiting map[core.ReqID]waiter
	kernel  kernel.Notifier // nil until a mount is attached
	stream  *stream         // newest
	timer   clock.Timer
	state   core.Notice
	welcome *meta.Welcome
	changed chan struct{} // closed and replaced when state or welcome changes
	ended   bool
	drains  int // calls of drain in progress

	// If takesAppend is set, ownAppend takes the append of this step. Its caller saves a wake-up by carrying it out itself.
	takesAppend bool
	ownAppend   core.AppendWriteLog

	coreVersion meta.ClusterVersion // last version passed to the core
	refreshing  bool                // the cluster map is being fetched for its version
}

// protocol is a core.Client. With the concrete type in reach, the compiler would compile
// its fifteen generic B-trees again for every package that uses a Client.
type protocol interface {
	Step(core.Time, core.Event) []core.Effect
	KeepPages(meta.Ino) bool
	HasUnpublished(meta.Ino) bool
	Session() meta.Resume
	Nonce() [16]byte
	Lost() error
	Stats() core.Stats
	Memory() core.Memory
	CanTakeTurns() bool
}

// stream is the newest stream the core asked for.
type stream struct {
	number     uint64
	cancel     context.CancelFunc
	encode     func(meta.Frame) []byte // in the negotiated frame version; guarded by the runner's mu
	ready      sync.Cond               // on the runner's mu: out or closed changed
	out        [][]byte                // encoded frames; guarded by the runner's mu
	hasChanges bool                    // out contains a Log or Ack frame
	closed     bool
	hasWindow  bool // the leader has sent a LogWindow
}

// waiter is a request that the core has not answered yet.
type waiter struct {
	call     *kernel.Call
	answer   chan core.Answer // capacity 1
	writeIno meta.Ino         // of a WriteFile

	request *journal.Request // nil if the journal needs no record of it
}

// answerChans holds empty channels for waiter.answer. Each request receives its one answer, so its channel can be reused.
var answerChans = sync.Pool{New: func() any { return make(chan core.Answer, 1) }}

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
	switch op := op.(type) {
	case core.Shutdown, core.Quiesce:
		defer r.drain()()
	case meta.Op:
		if meta.ConditionOf(op) != nil && !r.noLeases { // the core would execute it locally
			return core.Answer{Err: errs.E("mount", errs.Invalid, "a condition needs a session without leases", nil)}
		}
	}
	ch := answerChans.Get().(chan core.Answer)
	defer answerChans.Put(ch)
	w := waiter{call: call, answer: ch}
	r.mu.Lock()
	if op, ok := op.(core.WriteFile); ok {
		w.writeIno = op.Ino
		r.paceLocked(call, op)
	}
	if r.ended {
		r.mu.Unlock()
		return core.Answer{Err: errs.E("mount", errs.Expired, "the mount is shut down", nil)}
	}
	if call.Unique() != 0 {
		r.memory.requests++
	}
	r.lastReq++
	id := r.lastReq
	if w.request = journal.NewRequest(call.Unique(), op); w.request != nil {
		call.WhenWritten(func() { r.journal.Forget(w.request) })
	}
	r.waiting[id] = w
	r.takesAppend = true
	r.stepLocked(core.Request{ID: id, Op: op})
	own := r.ownAppend
	r.takesAppend, r.ownAppend = false, core.AppendWriteLog{}
	r.mu.Unlock()
	if own.Log != nil {
		call.BlocksBriefly()
		r.writeLog.append(own)
	}
	if len(ch) > 0 {
		return <-ch
	}
	call.Waits()
	return r.await(call, id, ch)
}

// drain keeps rate limits from stalling a flush of the whole mount, until done is called.
func (r *runner) drain() (done func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.drains++
	r.sendDrainingLocked()
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.drains--
	}
}

func (r *runner) sendDrainingLocked() {
	if st := r.stream; st != nil && st.hasWindow && r.drains > 0 {
		r.sendLocked(core.Send{Stream: st.number, Frame: &meta.Draining{}})
	}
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

// attach sets the Notifier for invalidations.
func (r *runner) attach(n kernel.Notifier) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.kernel = n
}

// openFile reports a new handle to the core, and returns whether the kernel may
// keep the file's cached pages.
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
		return // close could no longer wait for the goroutines that it would start
	}
	if f, ok := ev.(core.FrameIn); ok && r.stream != nil && r.stream.number == f.Stream {
		switch f := f.Frame.(type) {
		case *meta.Welcome:
			r.welcome = f
			if r.onRoot != nil {
				r.onRoot(f.Root)
			}
			r.saveSessionLocked(f)
			r.broadcastChangeLocked()
			r.grants.put(f.Grant, f.Now)
			r.trackVersionLocked()
		case *meta.LogWindow:
			r.stream.hasWindow = true
			r.sendDrainingLocked()
		case *meta.Renewed:
			r.grants.put(f.Grant, f.Now)
			r.trackVersionLocked()
		}
	}
	effects := r.core.Step(core.Time(r.clock.Mono()), ev)
	if len(effects) > 0 {
		r.holdBlocksLocked(effects)
		r.journal.Step(r.core.Session(), effects, func(id core.ReqID) *journal.Request { return r.waiting[id].request })
	}
	for _, ef := range effects {
		r.applyEffectLocked(ef)
	}
	r.memory.observe(r.core.Memory())
}

func (r *runner) applyEffectLocked(ef core.Effect) {
	switch ef := ef.(type) {
	case core.Answer:
		r.answerLocked(ef)
	case core.Invalidate:
		done := func() { r.step(core.Invalidated{Token: ef.Token}) }
		if r.kernel != nil {
			r.kernel.Invalidate(ef.Items, done)
		} else {
			r.spawn(done) // without a kernel there is nothing to invalidate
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
	case core.Prune:
		if p, ok := r.kernel.(kernel.Pruner); ok {
			p.Prune(ef.Inos)
		}
	case core.ReportUse:
		r.reportUseLocked(ef)
	case core.HandedOver:
		r.meter.observeRecall(ef.Took)
	case core.Send:
		r.sendLocked(ef)
	case core.Connect:
		r.connectLocked(ef)
	case core.Disconnect:
		if st := r.stream; st != nil && st.number == ef.Stream {
			r.closeStreamLocked()
		}
	case core.PutBlock:
		r.startUploadLocked(ef)
	case core.AppendWriteLog:
		r.writeLog.noteSyncLocked()
		if r.takesAppend {
			r.ownAppend = ef
		} else {
			r.spawn(func() { r.writeLog.append(ef) })
		}
	case core.Prefetch:
		r.prefetcher.add(r.ctx, ef.Pieces)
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

func (r *runner) reportUseLocked(ef core.ReportUse) {
	addWriters := func() {}
	if k, ok := r.kernel.(kernel.WriterLister); ok {
		addWriters = sync.OnceFunc(func() { ef.Report.Uses = append(ef.Report.Uses, k.Writers(ef.Files)...) })
	}
	if ef.Report.ID&meta.AskUnpublished != 0 {
		addWriters() // before another write and close; only directories, which are not among these files, would take long
	}
	r.spawn(func() {
		addWriters()
		r.mu.Lock()
		defer r.mu.Unlock()
		r.sendLocked(core.Send{Stream: ef.Stream, Frame: ef.Report})
	})
}

func (r *runner) sendLocked(ef core.Send) {
	st := r.stream
	if st == nil || st.number != ef.Stream || st.closed {
		return
	}
	frame := st.encode(ef.Frame)
	switch f := ef.Frame.(type) {
	case *meta.Log:
		st.hasChanges = true
		r.meter.observeLogFrame(f)
		r.writeLog.reportLocked(st)
	case *meta.Ack:
		st.hasChanges = true
	}
	st.out = append(st.out, frame)
	st.ready.Signal()
}

// answerLocked delivers an answer. It first records the answer's order relative
// to invalidations: see kernel.Call.
func (r *runner) answerLocked(a core.Answer) {
	w, ok := r.waiting[a.ID]
	if !ok {
		return
	}
	delete(r.waiting, a.ID)
	if a.ReportRead && w.call != nil {
		finished := core.ReadFinished{Ino: a.Result.(*core.FilePlan).Attr.Ino}
		w.call.WhenWritten(func() { r.step(finished) })
	}
	w.call.Answered(&a, r.core.KeepPages(w.writeIno))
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
	r.broadcastChangeLocked()
}

func (r *runner) broadcastChangeLocked() {
	close(r.changed)
	r.changed = make(chan struct{})
}

func (r *runner) spawn(fn func()) {
	r.wg.Go(fn)
}

func (r *runner) closeStreamLocked() {
	if st := r.stream; st != nil {
		st.closed = true
		st.cancel()
		st.ready.Broadcast()
		r.stream = nil
	}
}

// connectLocked opens the stream that the core asks for.
func (r *runner) connectLocked(ef core.Connect) {
	r.closeStreamLocked()
	ctx, cancel := context.WithCancel(r.ctx)
	st := &stream{number: ef.Stream, cancel: cancel}
	st.encode = func(f meta.Frame) []byte { return meta.EncodeFrame(nil, f) }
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
	ctx = metadata.AppendToOutgoingContext(ctx, meta.HeaderKeepsProofs, "1", meta.HeaderAccessLeases, "1",
		meta.HeaderContendedFiles, "1", meta.HeaderBlanketLease, "1", meta.HeaderDrive, fmt.Sprint(r.drive.Load()))
	if r.actor != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, meta.HeaderActor, r.actor)
	}
	s, err := r.client.OpenStreamOf(metaclient.ReportingUse(ctx), &r.sentMessages, r.id, r.group.Load(), ef.Hint)
	if err != nil {
		return err
	}
	defer s.Close()
	if r.onStream != nil {
		if err := r.onStream(ctx, s.Addr()); err != nil {
			return err
		}
	}
	r.mu.Lock()
	st.encode = s.Encode
	r.stepLocked(core.StreamUp{Stream: st.number})
	r.mu.Unlock()
	r.spawn(func() { r.sendLoop(st, s) })
	if r.data.relay.tunnel != nil {
		watching, stop := context.WithCancel(ctx)
		defer stop()
		r.spawn(func() { r.watchTunnel(watching, st.number, s.Addr()) })
	}
	for {
		frames, err := s.Recv()
		if err != nil {
			return err
		}
		r.receive(st, s.Addr(), frames)
	}
}

// receive gives the core the frames of a server. To the core, a move to another group is a change of leader.
func (r *runner) receive(st *stream, server string, frames []meta.Frame) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, f := range frames {
		if e, ok := f.(*meta.Evicted); ok && e.Err != nil && meta.MovedTo(e.Err) != 0 {
			if r.stream == st {
				r.group.Store(meta.MovedTo(e.Err))
				r.sentMessages.Inherit() // that group may remember a stream from an earlier stay
			}
			f = &meta.NotLeader{Address: server}
		}
		r.stepLocked(core.FrameIn{Stream: st.number, Frame: f})
	}
}

func (r *runner) sendLoop(st *stream, s *metaclient.Stream) {
	defer s.Close() // wakes the receiver
	for {
		r.mu.Lock()
		for len(st.out) == 0 && !st.closed {
			st.ready.Wait()
		}
		out, closed, hasChanges := st.out, st.closed, st.hasChanges
		st.out, st.hasChanges = nil, false
		var written <-chan struct{}
		if hasChanges && r.kernel != nil {
			// Other mounts must not see a change before the processes on this
			// host can. The replies that this waits for are already answered,
			// so it cannot deadlock.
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
	r.closeStreamLocked()
	if r.timer != nil {
		r.timer.Stop()
	}
	for id := range r.waiting {
		r.answerLocked(core.Answer{ID: id, Err: errs.E("mount", errs.Expired, "the mount is shut down", nil)})
	}
	r.mu.Unlock()
	r.meter.remove(r)
	r.readAhead.close()
	r.wg.Wait()
	r.sessionFile.close(r.core.Session().Session == 0 || r.state.State == core.StateEnded)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.journal.Close(); err != nil {
		r.log.Warn("cannot close the journal", "err", err)
	}
}

// awaitWelcome waits until the session is open or permanently refused.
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
