package server

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/compactor"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/internal/recent"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
	"agentdrive/replication/members"
)

// readers bounds the reads of one group that execute at once.
const readers = 16

// host runs the core of one group: one goroutine steps it; the others wait for
// Raft, disk and network on its behalf and put what they learn into its
// mailbox. It also has the other parts that exist once for each group.
type host struct {
	*replica
	guard   *guard
	streams *streamSet
	gate    *gate
	reader  *coreReader
	feed    feed
	merger  merger
	moves   moveLocks
	usage   usageMeter
	forked  chan struct{} // wakes the flattener

	succession succession

	env       maintenance.Env    // see newEnv
	loops     *maintenance.Loops // nil in group 0
	writes    compactor.Tracker
	registry  *obs.Registry   // its series end with the replica
	tasks     context.Context // of the background work
	stopTasks context.CancelFunc

	core        *core.Server // owned by run
	mail        *mailbox[core.Event]
	calls       coreCalls
	proposed    *mailbox[proposal]
	reads       chan func() core.Event // for the goroutines of runReads
	sortedReads chan func() core.Event // the same for meta.ListSorted, whose first page may take seconds
	ctx         context.Context
	stop        context.CancelFunc
	wg          sync.WaitGroup
	metrics     *metrics            // owned by run; nil: nothing is measured
	timer       clock.Timer         // owned by run
	lastNow     int64               // newest stamp given; owned by run
	term        uint64              // of the core's newest term; owned by run
	version     meta.ClusterVersion // that the core knows; owned by run
	now         []core.Event        // what the core is to hear next; owned by run

	machine *state.Machine // that the group applies its entries to
	changes *recent.Log    // that machine records

	credited map[core.StreamID]bool // streams that may hold credit; owned by run
}

// proposal is an entry on its way through Raft.
type proposal struct {
	token   core.Token
	future  *consensus.Future
	refused map[int]error // items left out of the entry, by position

	endsSessions bool
}

// newHost starts the core of a group. Its background tasks end with ctx.
func newHost(ctx context.Context, id uint32, g *consensus.Group, cfg *Config, cluster maintenanceCluster, chunks *members.Registry) *host {
	h := &host{
		replica: &replica{id: id, group: g, log: cfg.Log, clock: cfg.Clock}, registry: cfg.Metrics,
		core: core.New(core.Config{TTL: core.Time(cfg.TTL)}), metrics: newMetrics(cfg.Metrics, id),
		mail: newMailbox[core.Event](), proposed: newMailbox[proposal](),
		reads: make(chan func() core.Event, 64*readers), sortedReads: make(chan func() core.Event),
		credited: map[core.StreamID]bool{}, forked: make(chan struct{}, 1),
	}
	h.ctx, h.stop = context.WithCancel(context.Background())
	h.tasks, h.stopTasks = context.WithCancel(ctx)
	h.calls = coreCalls{mail: h.mail, stopped: h.ctx.Done()}
	h.guard = &guard{id: id, group: h, key: cfg.Key, clusterID: cfg.Cluster, ctx: h.ctx, clock: cfg.Clock, log: cfg.Log}
	h.streams = &streamSet{replica: h.replica, guard: h.guard, mail: h.mail, ctx: h.ctx, awaitRecovery: h.awaitRecovery, byID: map[core.StreamID]*clientStream{}}
	h.streams.blocks.env, h.streams.blocks.router = &h.env, cluster.router
	h.streams.positions = positions{group: h, applied: g.Applied, termAt: g.TermAt}
	h.gate = newGate(h.replica, h.streams, h.mail, cfg.TTL)
	h.gate.registerMetrics(cfg.Metrics)
	h.reader = &coreReader{replica: h.replica, guard: h.guard, orphans: orphanFinder{group: h, oldest: map[meta.LayerID]uint64{}}}
	h.reader.garbage.keep = cfg.FreeGrace * 3 / 2 // chunk servers need some time after the deletion
	h.moves.running = make(chan struct{}, 1)
	h.feed = feed{group: h}
	h.merger = merger{group: h, ctx: ctx, clock: cfg.Clock, tell: func(ev core.Event) { h.mail.put(ev) }}
	h.usage = usageMeter{group: h, clock: cfg.Clock}
	h.env = maintenance.Env{
		ID: id, Group: maintenanceGroup{h}, Cluster: cluster, Chunks: chunks, Execute: h.submit, ReplayLog: h.replayLog, Stop: g.Fail, Tenants: h.gate,
		Publications: new(maintenance.Publications),
		Epochs:       new(maintenance.EpochTracker), Failures: new(maintenance.Failures), SessionEnds: maintenance.NewSessionEnds(grantTTL),
		ClusterID: cfg.Cluster, Key: cfg.Key, SessionTTL: cfg.TTL, FreeGrace: cfg.FreeGrace, Clock: cfg.Clock, Log: cfg.Log,
	}
	if id != 0 {
		h.env.Learned = new(atomic.Pointer[state.SetRollback])
		h.guard.checkListed = func(d meta.DriveID) error { return checkListed(h, cluster.replicas.root, d) }
		h.loops = maintenance.NewLoops(h.newEnv())
	}
	h.wg.Go(h.run)
	h.wg.Go(h.collect)
	h.runReads(h.reads, readers)
	h.runReads(h.sortedReads, sortedReaders)
	return h
}

// shutDown stops the replica, and ends its streams and goroutines.
func (h *host) shutDown() error {
	h.stopTasks()
	h.registry.RemoveAll()
	err := h.group.Shutdown() // first: its futures and its leadership channel end with it
	h.stop()                  // ends the streams
	h.mail.close()
	h.proposed.close()
	h.wg.Wait()
	return err
}

// run is the only goroutine that touches the core.
func (h *host) run() {
	defer func() {
		if h.timer != nil {
			h.timer.Stop()
		}
	}()
	for {
		events := h.mail.take()
		if events == nil {
			return
		}
		if v := h.clusterVersion(); v > h.version {
			h.version = v
			h.step(core.VersionCommitted{Version: v})
		}
		shareCreditEntries(events, h.receive)
		h.keepEndedTerm()
		h.gate.advance(h.step)
		h.recallCredit()
		h.metrics.publish(h.core, h.clock.Mono())
	}
}

// shareCreditEntries passes events on in order. A mount asks for credit together with the change
// that needs it, so a Credit frame shares its Raft entry with the next frame, if that is here already.
func shareCreditEntries(events []core.Event, receive func(core.Event)) {
	for i := 0; i < len(events); i++ {
		frame, _ := events[i].(core.StreamFrame) // the last frame of a message is a batchEnd
		if _, credit := frame.Frame.(*meta.Credit); !credit || i+1 == len(events) {
			receive(events[i])
			continue
		}
		receive(core.HoldProposals{On: true})
		receive(events[i])
		i++
		receive(events[i])
		receive(core.HoldProposals{})
	}
}

// receive handles one event from the mailbox.
func (h *host) receive(ev core.Event) {
	switch e := ev.(type) {
	case core.BecameLeader:
		h.term = e.Term
	case core.LostLeadership:
		h.env.Publications.Clear()
	case core.StreamClosed:
		delete(h.credited, e.Stream)
	case batchEnd:
		ev = e.StreamFrame
		<-e.slots
	case inspection:
		e.read(h.core)
		return
	}
	if h.gate.admits(ev) {
		h.step(ev)
	}
}

// step feeds the core with an event, and with what comes of it at once.
func (h *host) step(ev core.Event) {
	for h.now = append(h.now, ev); len(h.now) > 0; {
		ev, h.now = h.now[0], h.now[1:]
		// The event may be the read that has stopped this replica. Its error must not reach an application, because
		// the next leader can answer. Raft reports the end of the term only later.
		if h.group.Err() != nil {
			h.stepOnce(core.LostLeadership{})
		}
		h.stepOnce(ev)
	}
	h.now = nil
}

func (h *host) stepOnce(ev core.Event) {
	for _, ef := range h.core.Step(core.Time(h.clock.Mono()), ev) {
		h.do(ef)
	}
}

func (h *host) do(ef core.Effect) {
	switch ef := ef.(type) {
	case core.Send:
		if w, ok := ef.Frame.(*meta.Welcome); ok {
			h.streams.welcome(ef.Stream, w.Session)
		}
		if h.gate.sends(ef) {
			h.complete(ef)
			h.streams.send(ef.Stream, ef.Frame)
		}
	case core.CloseStream:
		h.streams.end(ef.Stream)
	case core.Propose:
		h.propose(ef)
	case core.Confirm:
		term := h.term
		if h.group.ConfirmAlone(term) {
			h.now = append(h.now, core.Confirmed{Round: ef.Round})
			return
		}
		h.wg.Go(func() { h.mail.put(core.Confirmed{Round: ef.Round, Err: h.confirmCoreTerm(term)}) })
	case core.Read:
		h.startRead(ef)
	case core.ReadTouched:
		h.readNow(func() core.Event { return h.reader.touched(ef) })
	case core.ReadSession:
		h.queueRead(h.reads, func() core.Event { return h.reader.session(ef) })
	case core.Prove:
		h.queueRead(h.reads, func() core.Event { return h.reader.prove(ef) })
	case core.FindEnclosing:
		h.queueRead(h.reads, func() core.Event { return h.reader.findEnclosing(ef) })
	case core.ResolveNames:
		h.queueRead(h.reads, func() core.Event { return h.reader.resolveNames(ef) })
	case core.FindOrphans:
		h.wg.Go(func() { h.mail.put(h.reader.findOrphans()) })
	case core.Submitted:
		h.calls.answer(ef.Token, ef)
	case core.LocksFound:
		h.calls.answer(ef.Token, ef)
	case core.HotspotsFound:
		h.calls.answer(ef.Token, ef)
	case core.UsersFound:
		h.calls.answer(ef.Token, ef)
	case core.RecoverLog:
		h.loops.WriteLogs.RecoverMount(ef.Session, h.term)
	case core.Timer:
		h.setTimer(ef.At)
	case core.HandedOver:
		h.metrics.handedOver(ef.Took)
	case core.Notice:
		h.log.Info(ef.Text, "group", h.id, "session", uint64(ef.Session))
	}
}

// complete adds to a frame what the core does not know.
func (h *host) complete(ef core.Send) {
	switch f := ef.Frame.(type) {
	case *meta.NotLeader:
		// The core hears of its own term only; Raft knows who leads now.
		f.Leader, f.Address = h.group.Leader()
	case *meta.Welcome:
		f.Now = h.wall()
		h.guard.sign(&f.Grant, f.Now, h.streams.trusts(ef.Stream))
	case *meta.Credited:
		h.limitCredit(ef.Stream, f)
	case *meta.Renewed:
		f.Now = h.wall()
		h.guard.sign(&f.Grant, f.Now, h.streams.trusts(ef.Stream))
	}
}

// setTimer arranges a Tick.
func (h *host) setTimer(at core.Time) {
	if h.timer != nil {
		h.timer.Stop()
	}
	h.timer = h.clock.AfterFunc(time.Duration(max(int64(at)-h.clock.Mono(), 0)), func() { h.mail.put(core.Tick{}) })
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
	h.env.Publications.Propose(ef.Entry)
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
				h.env.SessionEnds.Note()
			}
		}
	}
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
		_ = retry.Sleep(h.ctx, confirmPause)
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
		h.queueRead(h.reads, fn)
	}
}

// runReads starts the goroutines that execute the reads of a queue. A new goroutine for
// each read would spend more time growing its stack than reading.
func (h *host) runReads(queue <-chan func() core.Event, goroutines int) {
	for range goroutines {
		h.wg.Go(func() {
			for {
				select {
				case read := <-queue:
					h.mail.put(read())
				case <-h.ctx.Done():
					return
				}
			}
		})
	}
}

// queueRead never blocks.
func (h *host) queueRead(queue chan<- func() core.Event, read func() core.Event) {
	select {
	case queue <- read:
	default:
		h.wg.Go(func() {
			select {
			case queue <- read:
			case <-h.ctx.Done():
			}
		})
	}
}

func (h *host) startRead(ef core.Read) {
	read := func() core.Event { return core.ReadDone{Token: ef.Token, Outcome: h.reader.read(ef)} }
	switch ef.Op.(type) {
	case *meta.ListSorted:
		h.queueRead(h.sortedReads, read)
	case *meta.ReadDir, *meta.ListDir, *meta.ListTree, *meta.PathOf, *meta.FindAbsent: // these may take long
		h.queueRead(h.reads, read)
	default:
		h.readNow(read)
	}
}

// watchLeadership turns Raft's changes into events, with the state that a new
// leader's core starts from. The core hears nothing of a term that mayServe refuses.
func (h *host) watchLeadership(mayServe func() bool, askPredecessor func(h *host, term uint64)) {
	for ch := range h.group.Leadership() {
		if !ch.Leading {
			id, addr := h.group.Leader()
			h.mail.put(core.LostLeadership{Leader: id, Address: addr})
			continue
		}
		if !mayServe() {
			continue
		}
		ev, err := h.reader.becameLeader(ch.Term)
		if err != nil {
			h.log.Error("cannot read the state as a new leader; stepping down", "group", h.id, "err", err)
			if err := h.group.TransferLeadership(h.ctx); err != nil {
				h.log.Error("cannot step down", "group", h.id, "err", err)
			}
			continue
		}
		h.log.Info("leading", "group", h.id, "term", ch.Term, "sessions", len(ev.Sessions))
		h.mail.put(ev)
		h.wg.Go(func() { askPredecessor(h, ch.Term) })
	}
}

// submit proposes an internal operation and waits for its outcome.
func (h *host) submit(ctx context.Context, op state.Internal) (meta.Result, error) {
	return h.submitWith(ctx, core.Submit{Op: op})
}

// submitWith is submit with all fields but the token.
func (h *host) submitWith(ctx context.Context, ev core.Submit) (meta.Result, error) {
	return h.submitEvent(ctx, func(token core.Token) core.Event {
		ev.Token = token
		return ev
	})
}

// submitEvent is submit for any event that the core answers with core.Submitted.
func (h *host) submitEvent(ctx context.Context, event func(core.Token) core.Event) (meta.Result, error) {
	answer, err := h.calls.ask(ctx, "group.submit", event)
	if err != nil {
		return nil, err
	}
	outcome := answer.(core.Submitted).Outcome
	res, err := outcome.Unpack()
	if errs.Is(err, errs.NotLeader) {
		err = h.leadingError() // the caller may know no other server
	}
	return res, err
}

func (h *host) findUsers(ctx context.Context, ev core.FindUsers) ([]core.FileUser, error) {
	answer, err := h.calls.ask(ctx, "drive.users", func(token core.Token) core.Event {
		ev.Token = token
		return ev
	})
	if err != nil {
		return nil, err
	} else if answer.(core.UsersFound).Err != nil {
		return nil, h.leadingError()
	}
	return answer.(core.UsersFound).Users, nil
}

func endsSessions(e *state.Entry) bool {
	for _, item := range e.Items {
		switch item.Internal.(type) {
		case *state.CloseSession, *state.DropDrive, *state.DeleteSnapshot:
			return true
		}
	}
	return false
}

// coreCalls lets other goroutines send the core an event and wait for the effect that answers it.
type coreCalls struct {
	mail    *mailbox[core.Event]
	stopped <-chan struct{}

	last    atomic.Uint64 // newest token
	waiting sync.Map      // chan core.Effect by core.Token
}

func (c *coreCalls) ask(ctx context.Context, op string, event func(core.Token) core.Event) (core.Effect, error) {
	token, answer := core.Token(c.last.Add(1)), make(chan core.Effect, 1)
	c.waiting.Store(token, answer)
	defer c.waiting.Delete(token)
	c.mail.put(event(token))
	select {
	case ef := <-answer:
		return ef, nil
	case <-ctx.Done():
		return nil, contextError(op, ctx)
	case <-c.stopped:
		return nil, errs.E(op, errs.Unavailable, "the server is shutting down", nil)
	}
}

// answer never blocks. The caller may have left.
func (c *coreCalls) answer(token core.Token, ef core.Effect) {
	if waiting, ok := c.waiting.LoadAndDelete(token); ok {
		waiting.(chan core.Effect) <- ef
	}
}

func contextError(op string, ctx context.Context) error {
	if ctx.Err() == context.DeadlineExceeded {
		return errs.E(op, errs.Timeout, "", ctx.Err())
	}
	return errs.E(op, errs.Canceled, "", ctx.Err())
}
