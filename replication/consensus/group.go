package consensus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/replication/store"
)

// Group is this server's member of one Raft group. Safe for concurrent use.
type Group struct {
	cfg     Config
	state   *store.Store
	log     *logStore
	snaps   *snapStore
	fsm     *fsm
	applied *appliedWait

	trans    *transport
	ownTrans *raft.NetworkTransport // nil when Config gave the transport
	raft     *raft.Raft
	notify   chan bool // from Raft: leadership gained or lost

	lead    leadership
	confirm confirmer
	pending pending

	followers followers
	catchUp   catchUp
	peers     atomic.Pointer[peerFindings]
	reloadMu  sync.Mutex
	matches   atomic.Uint64 // see noteMatch
	transfers atomic.Int32  // leadership transfers in flight

	started chan struct{}   // closed once raft is set
	ctx     context.Context // ends when the group begins to stop
	cancel  context.CancelFunc

	stop     chan struct{} // closed by Shutdown
	stopOnce sync.Once
	stopErr  error // result of the first Shutdown
	bg       sync.WaitGroup

	raftStop    sync.Once
	raftStopped raft.Future // see stopRaft

	failOnce sync.Once
	failCh   chan struct{}
	failErr  error // written before failCh closes
}

func newGroup(cfg Config) *Group {
	g := &Group{
		cfg: cfg, applied: newAppliedWait(0),
		notify: make(chan bool, 16), // Raft waits when it is full
		stop:   make(chan struct{}), failCh: make(chan struct{}),
	}
	g.started = make(chan struct{})
	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.followers.byID = map[uint32]progress{}
	g.peers.Store(&peerFindings{})
	g.lead.init()
	g.confirm.g = g
	g.pending.futures = map[*Future]struct{}{}
	return g
}

// run starts the group's own goroutines.
func (g *Group) run() {
	close(g.started)
	g.bg.Go(g.trans.receive)
	g.bg.Go(g.runCatchUp)
	g.bg.Go(g.scrub)
	g.bg.Go(g.watchPeers)
	g.bg.Go(g.reclaimSpace)
	g.bg.Go(g.resignWithoutDisk)
	if g.soleVoter() {
		g.bg.Go(g.campaign) // nobody else can lead
	}
	g.bg.Add(3)
	go g.watchLeadership()
	go g.watchLeader()
	go func() {
		defer g.bg.Done()
		select {
		case <-g.failCh:
			g.stopRaft()
		case <-g.stop:
		}
	}()
}

// sleep waits for d, and returns false if the group has been closed.
func (g *Group) sleep(d time.Duration) bool { return retry.Sleep(g.ctx, d) == nil }

// reload changes the library's configuration.
func (g *Group) reload(change func(*raft.ReloadableConfig)) {
	g.reloadMu.Lock()
	defer g.reloadMu.Unlock()
	c := g.raft.ReloadableConfig()
	change(&c)
	if err := g.raft.ReloadConfig(c); err != nil {
		g.cfg.Log.Error("cannot reconfigure Raft", "err", err)
	}
}

// Fail stops the group because its owner found the state unusable.
func (g *Group) Fail(err error) { g.failed(err) }

// failed stops the group because of err: a server that cannot apply must not
// vote for entries it forgets or answer from a state that stands still.
func (g *Group) failed(err error) {
	g.failOnce.Do(func() {
		err = g.cfg.withRemedy(err)
		g.failErr = err
		g.cfg.Log.Error("group stops", "err", err, "hint", errs.HintOf(err))
		close(g.failCh) // run sees it and stops Raft
		g.applied.stop(errs.E("consensus.wait", errs.Unavailable, "the group has stopped", err))
		g.pending.close(errs.E("consensus.propose", errs.Unavailable, "the group has stopped; the outcome is unknown", err))
	})
}

// stopRaft tells Raft to stop; waiting for the result waits for its
// goroutines. The library gives that result to the first caller only.
func (g *Group) stopRaft() raft.Future {
	g.raftStop.Do(func() { g.raftStopped = g.raft.Shutdown() })
	g.cancel()
	return g.raftStopped
}

// Failed is closed when the group has stopped by itself; Err says why. It
// must then be shut down; other members go on.
func (g *Group) Failed() <-chan struct{} { return g.failCh }

// Err is the reason of Failed, nil before.
func (g *Group) Err() error {
	select {
	case <-g.failCh:
		return g.failErr
	default:
		return nil
	}
}

// raftError gives an error of the library its kind.
func (g *Group) raftError(op string, err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return g.notLeader(op)
	case errors.Is(err, raft.ErrRaftShutdown):
		return errs.E(op, errs.Unavailable, "the group has stopped; the outcome is unknown", g.Err())
	}
	return errs.E(op, errs.Unavailable, "the outcome is unknown", err)
}

func (g *Group) notLeader(op string) error {
	id, addr := g.Leader()
	if id == 0 || id == g.cfg.ID {
		return errs.E(op, errs.NotLeader, fmt.Sprintf("group %d: server %d is not the leader (leader unknown)", g.cfg.Group, g.cfg.ID), nil)
	}
	return errs.E(op, errs.NotLeader, fmt.Sprintf("group %d: server %d is not the leader (server %d is)", g.cfg.Group, g.cfg.ID, id), nil).WithHint(addr)
}

// View opens the state as of the last applied entry of this server. For a
// linearizable read, Confirm and WaitApplied first. Shutdown waits for its
// Release.
func (g *Group) View() (*store.View, error) { return g.state.View() }

// Watch is store.Store.Watch on the group's state.
func (g *Group) Watch(prefix []byte, limit int) *store.Watch { return g.state.Watch(prefix, limit) }

// WaitApplied waits until the state contains entry index, which is one that
// this server's Confirm or Propose named. Kinds errs.Canceled, errs.Timeout
// (ctx), errs.Unavailable (group stopped).
func (g *Group) WaitApplied(ctx context.Context, index uint64) error {
	return g.applied.wait(ctx, index)
}

// CurrentTerm is this server's term, on stable storage. It is what TermPeers
// of the others asks for.
func (g *Group) CurrentTerm() uint64 { return g.raft.CurrentTerm() }

// LastIndex is the index of the last entry of this server's log, committed or not.
func (g *Group) LastIndex() uint64 { return g.raft.LastIndex() }

// Leader tells who leads as far as this server knows; 0 and "" if unknown.
func (g *Group) Leader() (id uint32, addr string) {
	a, sid := g.raft.LeaderWithID()
	return parseID(sid), string(a)
}

// TransferLeadership hands over to the most up-to-date voter.
func (g *Group) TransferLeadership(ctx context.Context) error {
	g.transfers.Add(1)
	defer g.transfers.Add(-1)
	return g.await(ctx, "consensus.transfer", g.raft.LeadershipTransfer())
}

// AddVoter adds p to the group or changes its address. Only on the leader.
func (g *Group) AddVoter(ctx context.Context, p Peer) error {
	added := g.raft.AddVoter(serverID(p.ID), raft.ServerAddress(p.Addr), 0, 0)
	// The library sends the entry before it counts p as a voter, and ignores an answer that comes
	// between the two. If another voter is down, only a further entry can then commit it.
	go g.applyBarrier()
	return g.await(ctx, "consensus.addvoter", added)
}

// RemoveServer removes a member. Only on the leader.
func (g *Group) RemoveServer(ctx context.Context, id uint32) error {
	return g.await(ctx, "consensus.remove", g.raft.RemoveServer(serverID(id), 0, 0))
}

// await waits for f or ctx; when ctx ends first the outcome is unknown.
func (g *Group) await(ctx context.Context, op string, f raft.Future) error {
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case err := <-done:
		if err != nil {
			return g.raftError(op, err)
		}
		return nil
	case <-ctx.Done():
		return ctxError(op, ctx, "the outcome is unknown")
	case <-g.stop: // the library answers what it has queued only while it runs
		return g.raftError(op, raft.ErrRaftShutdown)
	}
}

// Stats describes the member for status pages.
type Stats struct {
	Group, Server uint32
	State         string // "leader", "follower", "candidate", "shutdown"
	Term          uint64
	LastIndex     uint64 // of the log
	Commit        uint64
	Applied       uint64 // in the state
	Durable       uint64 // in the state and on stable storage, as of the last look
	FirstIndex    uint64 // of the log
	Leader        Peer   // zero if unknown
	Voters        []Peer
	LastContact   time.Time         // with the leader, on a follower
	Unreachable   map[uint32]string // on the leader: peers that miss heartbeats, with the time of their last answer
	StoreTables   int
	StoreBytes    int64
}

// Stats takes a look.
func (g *Group) Stats() (Stats, error) {
	first, err := g.log.FirstIndex() // before Durable: the log is cut behind it
	if err != nil {
		return Stats{}, logError("read", "the log", g.log.vfs, err)
	}
	ss, err := g.state.Stats()
	if err != nil {
		return Stats{}, err
	}
	st := Stats{
		Group: g.cfg.Group, Server: g.cfg.ID, State: stateNames[g.raft.State()],
		Term: g.raft.CurrentTerm(), LastIndex: g.raft.LastIndex(), Commit: g.raft.CommitIndex(),
		Applied: ss.Applied.Index, Durable: ss.Durable, FirstIndex: first,
		Voters: g.voters(), LastContact: g.raft.LastContact(), Unreachable: g.lead.unreachable(),
		StoreTables: ss.Tables, StoreBytes: ss.Bytes,
	}
	st.Leader.ID, st.Leader.Addr = g.Leader()
	return st, nil
}

var stateNames = map[raft.RaftState]string{
	raft.Leader: "leader", raft.Follower: "follower", raft.Candidate: "candidate", raft.Shutdown: "shutdown",
}

// Shutdown stops the member and closes its files. It waits for open views.
// Calling it again returns the first result.
func (g *Group) Shutdown() error {
	g.stopOnce.Do(func() {
		err := g.stopRaft().Error()
		close(g.stop)
		g.applied.stop(errs.E("consensus.wait", errs.Unavailable, "the group was shut down", nil))
		g.pending.close(errs.E("consensus.propose", errs.Unavailable, "the group was shut down; the outcome is unknown", nil))
		g.confirm.close()
		g.bg.Wait()
		g.trans.awaitHeartbeats()
		g.stopErr = errors.Join(err, g.closeFiles())
	})
	return g.stopErr
}
