package server

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/compactor"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

// readers bounds the reads of one group that execute at once.
const readers = 16

// host runs the core of one group: one goroutine steps it; the others wait for
// Raft, disk and network on its behalf and put what they learn into its
// mailbox.
type host struct {
	id     uint32
	group  *consensus.Group
	log    *slog.Logger
	clock  clock.Clock
	space  space
	places places // for the feeds of drives
	guard  guard
	writes compactor.Tracker
	epochs maintenance.EpochTracker

	failures maintenance.Failures
	usage    atomic.Pointer[map[meta.DriveID]meta.SpaceUse] // see usageMeter

	registry  *obs.Registry      // its series end with the replica
	loops     *maintenance.Loops // nil in group 0
	tasks     context.Context    // of the background work
	stopTasks context.CancelFunc

	histories   histories
	positions   positions
	merging     sync.Map               // the ids of the merges that this process is running
	inquiries   sync.Map               // by token, the channels that await a core.UsersFound
	writeLogs   *maintenance.WriteLogs // nil in group 0
	closingLogs sync.Map               // the ids of the drives that may have no write log for now

	sessionEnds *maintenance.SessionEnds

	cluster    maintenance.Cluster
	placements atomic.Pointer[meta.MapReply] // see mapWithEpoch

	upgraded  atomic.Bool  // the group is at meta.MaxClusterVersion
	confined  atomic.Bool  // see blocksConfined
	staleMaps atomic.Int64 // streams without meta.HeaderRefreshesMaps

	core      *core.Server // owned by run
	gate      *gate
	mail      *mailbox[core.Event]
	proposed  *mailbox[proposal]
	readSlots chan struct{} // a slot for each read in flight
	sortSlots chan struct{} // the same for meta.ListSorted
	sorted    sortedDirs
	ctx       context.Context
	stop      context.CancelFunc
	wg        sync.WaitGroup
	metrics   *metrics     // owned by run; nil: nothing is measured
	timer     clock.Timer  // owned by run
	lastNow   int64        // newest stamp given; owned by run
	term      uint64       // of the core's newest term; owned by run
	now       []core.Event // what the core is to hear next; owned by run

	credited map[core.StreamID]bool // streams that may hold credit; owned by run

	mu      sync.Mutex // guards the fields below; leaf
	streams map[core.StreamID]*clientStream
	calls   map[core.Token]chan meta.Outcome
	last    uint64 // newest stream id and submit token
	// Raft index before which no drive has an unresolved orphan any more.
	orphaned map[meta.DriveID]uint64
}

// proposal is an entry on its way through Raft.
type proposal struct {
	token   core.Token
	future  *consensus.Future
	refused map[int]error // items left out of the entry, by position

	endsSessions bool
}

func newHost(id uint32, g *consensus.Group, cfg *Config, cluster maintenance.Cluster) *host {
	h := &host{
		id: id, group: g, log: cfg.Log, clock: cfg.Clock, guard: guard{cfg.Key, cfg.Cluster}, cluster: cluster,
		core: core.New(core.Config{TTL: core.Time(cfg.TTL)}), metrics: newMetrics(cfg.Metrics, id),
		mail: newMailbox[core.Event](), proposed: newMailbox[proposal](),
		readSlots: make(chan struct{}, readers), sortSlots: make(chan struct{}, sortedReaders),
		streams:  map[core.StreamID]*clientStream{},
		calls:    map[core.Token]chan meta.Outcome{},
		credited: map[core.StreamID]bool{},
		orphaned: map[meta.DriveID]uint64{},

		sessionEnds: maintenance.NewSessionEnds(grantTTL),
	}
	h.ctx, h.stop = context.WithCancel(context.Background())
	h.positions.group = maintenanceGroup{h}
	h.gate = newGate(h, cfg.TTL)
	h.gate.registerMetrics(cfg.Metrics)
	h.spawn(h.run)
	h.spawn(h.collect)
	return h
}

func (h *host) spawn(fn func()) {
	h.wg.Add(1)
	go func() {
		defer h.wg.Done()
		fn()
	}()
}

// close ends every stream and goroutine. The group must be shut down before:
// its futures and its leadership channel end with it.
func (h *host) close() {
	h.stop()
	h.mail.close()
	h.proposed.close()
	h.mu.Lock()
	streams := h.streams
	h.streams = map[core.StreamID]*clientStream{}
	h.mu.Unlock()
	for _, st := range streams {
		st.out.close()
	}
	h.wg.Wait()
}

// run is the only goroutine that touches the core.
func (h *host) run() {
	defer func() {
		if h.timer != nil {
			h.timer.Stop()
		}
		h.failCalls()
	}()
	for {
		events := h.mail.take()
		if events == nil {
			return
		}
		for _, ev := range events {
			switch e := ev.(type) {
			case core.BecameLeader:
				h.term = e.Term
			case core.StreamClosed:
				delete(h.credited, e.Stream)
			case batchEnd:
				ev = e.StreamFrame
				<-e.slots
			}
			if h.gate.admits(ev) {
				h.step(ev)
			}
		}
		h.gate.advance()
		h.recallCredit()
		h.metrics.publish(h.core, h.clock.Mono())
	}
}

// step feeds the core with an event, and with what comes of it at once.
func (h *host) step(ev core.Event) {
	for h.now = append(h.now, ev); len(h.now) > 0; {
		ev, h.now = h.now[0], h.now[1:]
		for _, ef := range h.core.Step(core.Time(h.clock.Mono()), ev) {
			h.do(ef)
		}
	}
	h.now = nil
}

func (h *host) do(ef core.Effect) {
	switch ef := ef.(type) {
	case core.Send:
		if !h.gate.sends(ef) {
			return
		}
		switch f := ef.Frame.(type) {
		case *meta.NotLeader:
			// The core hears of its own term only; Raft knows who leads now.
			f.Leader, f.Address = h.group.Leader()
		case *meta.Welcome:
			f.Now = h.wall()
			h.sign(&f.Grant, f.Now)
		case *meta.Credited:
			h.limitCredit(ef.Stream, f)
		case *meta.Renewed:
			f.Now = h.wall()
			h.sign(&f.Grant, f.Now)
		}
		if st := h.stream(ef.Stream); st != nil {
			if w, ok := ef.Frame.(*meta.Welcome); ok {
				st.session.Store(uint64(w.Session))
				st.trusted.Store(w.Grant.Rights&chunk.ContentIDsOnly == 0)
			}
			if !st.send(ef.Frame) {
				h.log.Warn("closing the stream of a client that does not read", "group", h.id, "peer", st.peer)
				h.mail.put(core.StreamClosed{Stream: st.id})
			}
		}
	case core.CloseStream:
		if st := h.stream(ef.Stream); st != nil {
			st.out.close()
		}
	case core.Propose:
		h.propose(ef)
	case core.Confirm:
		term := h.term
		if h.group.ConfirmAlone(term) {
			h.now = append(h.now, core.Confirmed{Round: ef.Round})
			return
		}
		h.spawn(func() { h.mail.put(core.Confirmed{Round: ef.Round, Err: h.confirmCoreTerm(term)}) })
	case core.Read:
		h.startRead(ef)
	case core.ReadTouched:
		h.readNow(func() core.Event { return h.readTouched(ef) })
	case core.ReadSession:
		h.spawnRead(func() core.Event { return h.readSession(ef) })
	case core.Prove:
		h.spawnRead(func() core.Event { return h.prove(ef) })
	case core.FindOrphans:
		h.spawn(func() { h.mail.put(h.findOrphans()) })
	case core.Submitted:
		h.finishCall(ef.Token, ef.Outcome)
	case core.UsersFound:
		h.onUsersFound(ef)
	case core.Timer:
		h.setTimer(ef.At)
	case core.HandedOver:
		h.metrics.handedOver(ef.Took)
	case core.Notice:
		h.log.Info(ef.Text, "group", h.id, "session", uint64(ef.Session))
	}
}

// setTimer arranges a Tick.
func (h *host) setTimer(at core.Time) {
	if h.timer != nil {
		h.timer.Stop()
	}
	d := int64(at) - h.clock.Mono()
	h.timer = h.clock.AfterFunc(durationAtLeast(d), func() { h.mail.put(core.Tick{}) })
}

// wall is the wall clock of the entries, never backwards.
func (h *host) wall() int64 {
	h.lastNow = max(h.lastNow, h.clock.Now().UnixNano())
	return h.lastNow
}

// propose stamps an entry with the wall clock and appends it.
func (h *host) propose(ef core.Propose) {
	h.lastNow = max(h.lastNow+1, h.clock.Now().UnixNano())
	ef.Entry.Now = h.lastNow
	cmd, refused := h.encodeAdmitted(*ef.Entry)
	h.proposed.put(proposal{ef.Token, h.group.Propose(cmd), refused, endsSessions(ef.Entry)})
	h.trackWrites(ef.Entry)
}

// collect reports applied entries in log order.
func (h *host) collect() {
	for {
		list := h.proposed.take()
		if list == nil {
			return
		}
		for _, p := range list {
			value, _, err := p.future.Result()
			ev := core.Applied{Token: p.token, Err: err}
			if err == nil {
				var out *state.Outcomes
				if out, ev.Err = state.DecodeOutcomes(value); ev.Err == nil {
					ev.Outcomes = out.List
					for i, err := range p.refused {
						if ev.Outcomes[i].Err == nil { // else the term was over, and another leader decides
							ev.Outcomes[i] = meta.Failed(err)
						}
					}
				}
			}
			h.mail.put(ev)
			if p.endsSessions {
				h.sessionEnds.Note()
			}
		}
	}
}

// confirm is the read rule: leadership confirmed after the call, and all that
// was committed before it applied.
func (h *host) confirm(ctx context.Context) error { return h.confirmTerm(ctx, 0) }

// confirmTerm is confirm, in one term unless it is 0.
func (h *host) confirmTerm(ctx context.Context, want uint64) error {
	index, term, err := h.group.Confirm(ctx)
	if err == nil && want != 0 && term != want {
		err = errs.E("group.confirm", errs.NotLeader, fmt.Sprintf("asked in term %d, leading in term %d", want, term), nil)
	}
	if err != nil {
		return err
	}
	return h.group.WaitApplied(ctx, index)
}

// confirmCoreTerm confirms that this server leads in the core's term. After leadership
// is lost and won again, the core may not have heard yet that its term is over, and may
// still have sessions that ended in between. The core retries a failed confirmation at
// once, so this function waits before it reports a failure. Otherwise the two would
// spin: without a majority, confirmations may fail immediately for the length of a Raft
// lease.
func (h *host) confirmCoreTerm(term uint64) error {
	err := h.confirmTerm(h.ctx, term)
	if err != nil {
		t := time.NewTimer(confirmPause)
		defer t.Stop()
		select {
		case <-t.C:
		case <-h.ctx.Done():
		}
	}
	return err
}

// confirmPause is the wait behind a confirmation that failed.
const confirmPause = 20 * time.Millisecond

// readNow makes a short read of the state at once if nothing else is to be done:
// handing it over costs more than the read.
func (h *host) readNow(fn func() core.Event) {
	if h.mail.empty() {
		h.now = append(h.now, fn())
	} else {
		h.spawnRead(fn)
	}
}

// spawnRead reads the state in a goroutine of its own.
func (h *host) spawnRead(fn func() core.Event) {
	h.spawn(func() {
		select {
		case h.readSlots <- struct{}{}:
			defer func() { <-h.readSlots }()
			h.mail.put(fn())
		case <-h.ctx.Done():
		}
	})
}

func (h *host) startRead(ef core.Read) {
	read := func() core.Event { return core.ReadDone{Token: ef.Token, Outcome: h.read(ef)} }
	switch op := ef.Op.(type) {
	case *meta.ListSorted:
		h.spawn(func() { h.listSorted(ef, op) })
	case *meta.ReadDir, *meta.ListDir, *meta.PathOf: // these may take long
		h.spawnRead(read)
	default:
		h.readNow(read)
	}
}

func (h *host) read(ef core.Read) meta.Outcome {
	v, err := h.group.View()
	if err != nil {
		return meta.Failed(err)
	}
	defer v.Release()
	res, err := state.ReadIn(v, ef.Drive, ef.Subtree, ef.Op)
	if err == nil {
		err = h.proveBlocks(v, ef, res)
	}
	if err != nil {
		h.stopIfUnreadable(err)
		return meta.Failed(err)
	}
	h.space.fill(res)
	if st, ok := res.(*meta.StatFSResult); ok && h.group.OutOfSpace() {
		st.FreeBytes = 1 // 0 means unknown
	}
	return meta.Outcome{Result: res}
}

// stopIfUnreadable stops the replica if a read met a record that does not decode.
func (h *host) stopIfUnreadable(err error) {
	if err := state.Unreadable(err); err != nil {
		h.group.Fail(err)
	}
}

func (h *host) readTouched(ef core.ReadTouched) core.Event {
	v, err := h.group.View()
	if err != nil {
		return core.Touched{Token: ef.Token, Err: err}
	}
	defer v.Release()
	ev := core.Touched{Token: ef.Token}
	ev.Set, ev.Err = ef.Touches(v)
	h.stopIfUnreadable(ev.Err)
	return ev
}

func (h *host) readSession(ef core.ReadSession) core.Event {
	v, err := h.group.View()
	if err != nil {
		return core.SessionRead{Token: ef.Token, Err: err}
	}
	defer v.Release()
	ev := core.SessionRead{Token: ef.Token}
	if _, ev.Result, ev.Err = state.ResumeInfo(v, ef.Session, ef.Epoch, ef.Nonce); ev.Err == nil {
		ev.Replies, ev.Err = state.Replies(v, ef.Session)
	}
	if ev.Err == nil {
		ev.Groups, ev.Err = state.Groups(v, ef.Session)
	}
	h.stopIfUnreadable(ev.Err)
	return ev
}

func (h *host) prove(ef core.Prove) core.Event {
	v, err := h.group.View()
	if err != nil {
		return core.Proven{Token: ef.Token, Err: err}
	}
	defer v.Release()
	ev := core.Proven{Token: ef.Token}
	ev.Places, ev.Err = state.Locate(v, ef.Drive, ef.Subtree, ef.Inos)
	h.stopIfUnreadable(ev.Err)
	return ev
}

// watchLeadership turns Raft's changes into events, with the state that a new
// leader's core starts from. The core hears nothing of a term that mayServe refuses.
func (h *host) watchLeadership(mayServe func() bool) {
	for ch := range h.group.Leadership() {
		if !ch.Leading {
			id, addr := h.group.Leader()
			h.mail.put(core.LostLeadership{Leader: id, Address: addr})
			continue
		}
		if !mayServe() {
			continue
		}
		ev := core.BecameLeader{Term: ch.Term}
		var err error
		if ev.Sessions, err = h.sessions(); err == nil {
			ev.Orphans, err = h.knownOrphans()
		}
		if err == nil {
			ev.Merges, err = h.merges()
		}
		if err != nil {
			h.stopIfUnreadable(err)
			h.log.Error("cannot read the state as a new leader; stepping down", "group", h.id, "err", err)
			if err := h.group.TransferLeadership(h.ctx); err != nil {
				h.log.Error("cannot step down", "group", h.id, "err", err)
			}
			continue
		}
		h.log.Info("leading", "group", h.id, "term", ch.Term, "sessions", len(ev.Sessions))
		h.mail.put(ev)
	}
}

func (h *host) sessions() ([]state.Session, error) {
	v, err := h.group.View()
	if err != nil {
		return nil, err
	}
	defer v.Release()
	return state.Sessions(v)
}

// submit proposes an internal operation and waits for its outcome.
func (h *host) submit(ctx context.Context, op state.Internal) (meta.Result, error) {
	return h.submitAfter(ctx, nil, op)
}

// submitAfter is submit with a core.Submit.First.
func (h *host) submitAfter(ctx context.Context, first, op state.Internal) (meta.Result, error) {
	ch := make(chan meta.Outcome, 1)
	h.mu.Lock()
	h.last++
	tok := core.Token(h.last)
	h.calls[tok] = ch
	h.mu.Unlock()
	h.mail.put(core.Submit{Token: tok, Op: op, First: first})
	select {
	case o := <-ch:
		res, err := o.Unpack()
		if errs.Is(err, errs.NotLeader) {
			err = h.leadingError() // the caller may know no other server
		}
		return res, err
	case <-ctx.Done():
		h.mu.Lock()
		delete(h.calls, tok)
		h.mu.Unlock()
		return nil, contextError("group.submit", ctx)
	case <-h.ctx.Done():
		return nil, errs.E("group.submit", errs.Unavailable, "the server is shutting down", nil)
	}
}

func (h *host) finishCall(tok core.Token, o meta.Outcome) {
	h.mu.Lock()
	ch := h.calls[tok]
	delete(h.calls, tok)
	h.mu.Unlock()
	if ch != nil {
		ch <- o
	}
}

func (h *host) failCalls() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for tok, ch := range h.calls {
		ch <- meta.Failed(errs.E("group.submit", errs.Unavailable, "the server is shutting down", nil))
		delete(h.calls, tok)
	}
}

func contextError(op string, ctx context.Context) error {
	if ctx.Err() == context.DeadlineExceeded {
		return errs.E(op, errs.Timeout, "", ctx.Err())
	}
	return errs.E(op, errs.Canceled, "", ctx.Err())
}

func (h *host) leadingError() error {
	id, addr := h.group.Leader()
	if id == 0 {
		return errs.E("group", errs.NotLeader, fmt.Sprintf("group %d has no leader", h.id), nil)
	}
	return errs.E("group", errs.NotLeader, fmt.Sprintf("group %d is led by server %d", h.id, id), nil).WithHint(addr)
}
