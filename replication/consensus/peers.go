package consensus

import (
	"context"
	"maps"
	"slices"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/replication/store"
)

// others returns members without this server.
func (g *Group) others(members []Peer) []Peer {
	return slices.DeleteFunc(slices.Clone(members), func(p Peer) bool { return p.ID == g.cfg.ID })
}

// askAll asks peers in parallel and returns the answers that came in time, by id.
func askAll[T any](g *Group, peers []Peer, ask func(context.Context, Peer) (T, error)) map[uint32]T {
	ctx, cancel := context.WithTimeout(g.ctx, g.cfg.Tuning.ConfirmTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	answers := map[uint32]T{}
	for _, p := range peers {
		wg.Go(func() {
			if a, err := ask(ctx, p); err == nil {
				mu.Lock()
				defer mu.Unlock()
				answers[p.ID] = a
			}
		})
	}
	wg.Wait()
	return answers
}

// Report is what the members of a group tell each other apart from Raft.
type Report struct {
	LowSpace   bool
	CatchingUp bool
	Digests    []store.Digest // of the latest commits, oldest first
}

// ReportPeers is implemented by TermPeers that can fetch a member's Group.Report.
// Without it, replicas are not compared and a leader knows only its own disk.
type ReportPeers interface {
	AskReport(ctx context.Context, peer Peer) (Report, error)
}

// Report describes this member to the others.
func (g *Group) Report() Report {
	return Report{LowSpace: g.cfg.Reserve.Low(), CatchingUp: g.catchUp.active.Load(), Digests: g.state.Digests()}
}

// peerFindings is the conclusion from the latest reports.
type peerFindings struct {
	differs    []uint32
	catchingUp []uint32
	lowSpace   bool // no majority is left without the members that are low on space
	// cannotHandOver: this leader is low on space, and the other members that have space are no majority.
	cannotHandOver bool
}

// watchPeers fetches the other members' reports and acts on them.
func (g *Group) watchPeers() {
	source, ok := g.cfg.Terms.(ReportPeers)
	var shortLeader leaderTerm
	var difference outvoted
	for ok && g.awaitTick(2*g.cfg.Tuning.Heartbeat) {
		shortLeader = g.checkAhead(shortLeader)
		voters := g.voters()
		// A refusal needs reports that are newer than its cause. For example, a follower
		// may have got space again, or started, just before the leader ran low.
		_, leading := g.IsLeading()
		low := g.cfg.Reserve.Low()
		reports := askAll(g, g.others(voters), source.AskReport)
		equal, err := compareDigests(g.state.Digests(), reports, len(voters))
		if err != nil && difference.isDamage(g) {
			g.failed(g.state.MarkDamaged(errs.E("consensus.compare", errs.Corrupt, g.cfg.Dir, err).WithHint(store.HintDamaged)))
			return
		}
		var found peerFindings
		roomy := 0
		for _, id := range slices.Sorted(maps.Keys(reports)) {
			if reports[id].CatchingUp {
				found.catchingUp = append(found.catchingUp, id)
			} else if !reports[id].LowSpace {
				roomy++
			}
			if same, compared := equal[id]; !same && (compared || slices.Contains(g.peers.Load().differs, id)) {
				found.differs = append(found.differs, id)
			}
		}
		var withSpace []Peer
		anyLow := false
		for _, f := range g.Health().Followers {
			r := reports[f.ID]
			anyLow = anyLow || r.LowSpace
			if f.Reachable && !f.Lagging && !r.LowSpace && !r.CatchingUp {
				withSpace = append(withSpace, f.Peer)
			}
		}
		found.lowSpace = leading && anyLow && len(withSpace) < len(voters)/2
		found.cannotHandOver = leading && low && roomy <= len(voters)/2
		g.peers.Store(&found)
		if g.cfg.Reserve.Low() && len(withSpace) > len(voters)/2 && len(reports) >= len(withSpace) {
			g.handOver(withSpace[0])
		}
	}
}

// handOver lets a majority that has space go on accepting writes.
func (g *Group) handOver(to Peer) {
	err := g.TransferTo(g.ctx, to.ID)
	g.cfg.Log.Warn("the disk is nearly full; transferring leadership", "to", to.ID, "err", err)
}
