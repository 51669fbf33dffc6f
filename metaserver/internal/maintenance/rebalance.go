package maintenance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/pace"
	"agentdrive/metaserver/internal/usage"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const (
	// rebalanceSlice is the least time that blocks are moved before they are counted
	// and ranked again.
	rebalanceSlice = 30 * time.Second
	// rebalanceRetry is the least delay before blocks that could not move are tried again.
	rebalanceRetry = 2 * time.Second
	maxClockSkew   = time.Minute

	noReadableCopy = "some blocks have no readable copy"
)

// Rebalancer moves the blocks of one group to their servers in the newest placement
// epoch: it has the new servers pull a block, commits the move, and later deletes
// the surplus copies. It keeps nothing on disk: a new leader counts again.
type Rebalancer struct {
	m         *Worker
	wake      trigger
	published atomic.Pointer[termReport]

	token        chunk.FencingToken
	report       meta.RebalanceReport
	epochSince   int64 // monotonic time at which report.Epoch was first seen
	due          int64 // monotonic time of the next count
	servers      map[chunk.ServerID]chunk.Status
	surplusAfter map[chunk.ServerID]chunk.BlockID
	// vanished has the blocks of detached drives whose versions their buckets no longer serve. Those that no
	// file has are abandoned, or the first state of an old fork would keep a detach from ever finishing.
	vanished, abandoned map[chunk.BlockID]bool
}

type termReport struct {
	term      uint64
	report    meta.RebalanceReport
	abandoned map[chunk.BlockID]bool
}

// NewRebalancer returns a Rebalancer with an empty report.
func NewRebalancer(env *Env) *Rebalancer {
	r := &Rebalancer{m: NewWorker(env), wake: newTrigger(), surplusAfter: map[chunk.ServerID]chunk.BlockID{}, vanished: map[chunk.BlockID]bool{}}
	r.publish()
	return r
}

func (r *Rebalancer) publish() {
	report := r.report
	report.Leaving = maps.Clone(report.Leaving)
	r.published.Store(&termReport{r.token.Term, report, r.abandoned})
}

// HasAbandoned reports whether a block of a detached drive is not going to be copied, because its
// version has vanished and no file has it.
func (r *Rebalancer) HasAbandoned(id chunk.BlockID) bool { return r.published.Load().abandoned[id] }

// scanMisplaced is Worker.scanMisplaced without the abandoned blocks.
func (r *Rebalancer) scanMisplaced(ctx context.Context, fn func([]misplaced) error) error {
	return r.m.scanMisplaced(ctx, func(page []misplaced) error {
		return fn(slices.DeleteFunc(page, func(b misplaced) bool { return r.abandoned[b.ID] }))
	})
}

// Progress returns the report of the current leader term, which is empty before
// its first count.
func (r *Rebalancer) Progress() *meta.RebalanceReport {
	if term, ok := r.m.Group.IsLeading(); ok {
		if p := r.published.Load(); p.term == term {
			return &p.report
		}
	}
	return &meta.RebalanceReport{}
}

// Grant returns a grant that supersedes all earlier ones of this group.
func (r *Rebalancer) Grant(rights uint8) chunk.Grant {
	r.token.Sequence++
	g := r.m.Grant(rights)
	g.Fence(r.token)
	g.Sign(r.m.Key)
	return g
}

// settleTime is how long it takes until every mount has fetched a new map, and has
// published or lost what it wrote under the old one.
func (r *Rebalancer) settleTime() time.Duration { return r.m.SessionTTL + 2*metaclient.MapInterval }

// Recount makes the next pass count the blocks even if nothing has changed.
func (r *Rebalancer) Recount() { r.due = 0 }

// Pass moves misplaced blocks if a count is due, and deletes surplus copies.
func (r *Rebalancer) Pass(ctx context.Context) error {
	if term, _ := r.m.Group.IsLeading(); term != r.token.Term {
		r.token.Term, r.report = term, meta.RebalanceReport{}
	}
	if err := r.m.BeginPass(ctx, false); err != nil {
		return err
	}
	view, now := &r.m.Map, r.m.Clock.Mono()
	if view.Epoch() != r.report.Epoch {
		r.epochSince = now
	}
	settled := now-r.epochSince > int64(r.settleTime())
	if oldest := r.m.Epochs.take(); oldest < view.Epoch() {
		r.due = min(r.due, now+int64(rebalanceRetry)) // once the write has been applied
	}
	var err error
	if view.Version != r.report.MapVersion || settled != r.report.Settled || view.Obsolete() != r.report.Obsolete || now >= r.due {
		err = r.rebalance(ctx, settled)
	}
	return errors.Join(err, r.deleteSurplus(ctx))
}

// rebalance counts the misplaced blocks and moves some, the most endangered first.
func (r *Rebalancer) rebalance(ctx context.Context, settled bool) error {
	clock, view := r.m.Clock, &r.m.Map
	start := clock.Mono()
	r.servers = nil
	report := meta.RebalanceReport{
		MapVersion: view.Version, Epoch: view.Epoch(), Settled: settled, Obsolete: view.Obsolete(),
		Leaving: map[chunk.ServerID]uint64{}, BytesPerSecond: r.report.BytesPerSecond,
	}
	report.RaisingCopies = !settled && clock.Now().Sub(time.Unix(0, view.CopiesRaised)) < r.settleTime()+maxClockSkew
	ranks := map[int]bool{}
	err := r.m.Read(func(v kv.View) error {
		abandoned, err := usage.Unreadable(v, r.vanished)
		if err == nil {
			r.abandoned = abandoned
		}
		return err
	})
	if err != nil {
		return err
	}
	err = r.scanMisplaced(ctx, func(page []misplaced) error {
		if r.servers == nil {
			r.servers = r.m.Probe(ctx)
		}
		for _, b := range page {
			b.count(&report, view, 1)
			ranks[r.rank(b)] = true
		}
		return nil
	})
	if err != nil {
		return err
	}
	if report.Blocks > 0 {
		report.Blocked = r.report.Blocked
	}
	r.report, r.due = report, math.MaxInt64
	defer r.publish()
	if report.Blocks == 0 {
		return nil
	}
	r.publish()
	rest := pace.ScanRest * (clock.Mono() - start)
	r.due = clock.Mono() + max(rest, int64(rebalanceRetry))
	if r.m.Group.ClusterVersion() < meta.GateRebalancing {
		r.report.Blocked = "not all metaservers have been upgraded"
		return nil
	}
	r.report.Blocked = ""
	deadline := clock.Mono() + max(rest, int64(rebalanceSlice))
	for _, copies := range slices.Sorted(maps.Keys(ranks)) {
		if err := r.moveRank(ctx, copies, deadline); err != nil {
			if errors.Is(err, errRecount) {
				r.due, err = 0, nil
			}
			return err
		}
	}
	return nil
}

var errRecount = errors.New("the blocks must be counted again")

// rank is the number of readable copies of a block. For a cold block that lacks
// shards, it is the number of copies that would tolerate as many failures.
func (r *Rebalancer) rank(b misplaced) int {
	readable := len(r.sources(b))
	switch {
	case !b.Cold:
		return readable
	case readable == len(b.layout.Servers):
		return r.m.Map.Copies
	}
	return min(readable-int(b.layout.Scheme.Data)+1, r.m.Map.Copies-1)
}

// moveRank moves the blocks of one rank.
func (r *Rebalancer) moveRank(ctx context.Context, copies int, deadline int64) error {
	clock := r.m.Clock
	return r.scanMisplaced(ctx, func(page []misplaced) error {
		page = slices.DeleteFunc(page, func(b misplaced) bool { return r.rank(b) != copies || !r.targetsReady(b) })
		for len(page) > 0 {
			n, size := 0, 0
			for ; n < len(page) && n < repairBatch && size < repairBytes; n++ {
				size += int(page[n].length)
			}
			start, before := clock.Mono(), r.report.Bytes
			if err := r.move(ctx, page[:n]); err != nil {
				return err
			}
			page = page[n:]
			inDanger := func() bool { return copies < r.m.Map.Copies }
			if err := pace.Background.Spend(ctx, time.Duration(clock.Mono()-start), inDanger); err != nil {
				return err
			}
			if moved, took := before-r.report.Bytes, time.Duration(clock.Mono()-start); moved > 0 && took > 0 {
				r.report.BytesPerSecond = uint64(float64(moved) / took.Seconds())
			}
			r.publish()
			if m, err := r.m.Cluster.Map(ctx, false); err != nil {
				return err
			} else if m.Version != r.report.MapVersion || clock.Mono() > deadline {
				return errRecount
			}
		}
		return nil
	})
}

// sources lists the servers that answer and have a copy of a block.
func (r *Rebalancer) sources(b misplaced) []chunk.ServerID {
	return slices.DeleteFunc(slices.Clone(b.copies), func(id chunk.ServerID) bool { _, up := r.servers[id]; return !up })
}

// targetsReady reports whether a block's new servers can take it, and records why not.
func (r *Rebalancer) targetsReady(b misplaced) bool {
	if b.stuck != "" {
		r.report.Blocked = b.stuck
	}
	for _, id := range b.Added {
		if status, up := r.servers[id]; !up {
			r.report.Blocked = fmt.Sprintf("chunkserver %d does not answer", id)
			return false
		} else if status.ReadOnly || status.NearlyFull() {
			r.report.Blocked = fmt.Sprintf("chunkserver %d is nearly full", id)
			return false
		}
	}
	return !b.idle
}

// move copies blocks to their new servers, and commits those that reached all.
func (r *Rebalancer) move(ctx context.Context, blocks []misplaced) error {
	copied := r.copyBlocks(ctx, blocks)
	r.moveShards(ctx, blocks, copied)
	blocks = slices.DeleteFunc(slices.Clone(blocks), func(b misplaced) bool {
		return slices.ContainsFunc(b.Added, func(id chunk.ServerID) bool { return !copied[meta.BlockCopy{ID: b.ID, Server: id}] })
	})
	if term, _ := r.m.Group.IsLeading(); term != r.token.Term {
		return errRecount // another leader may have deleted the copies
	}
	if len(blocks) == 0 {
		return nil
	}
	op := &state.MoveBlocks{Epoch: r.report.Epoch}
	for _, b := range blocks {
		op.Moves = append(op.Moves, b.BlockMove)
	}
	if err := r.m.Group.Submit(ctx, op); err != nil {
		return err
	}
	for _, b := range blocks {
		if b.stuck == "" {
			b.count(&r.report, &r.m.Map, -1)
		}
	}
	return nil
}

// copyBlocks has the new servers of blocks pull them, from one source after the
// other. The last source is the new server itself, if mayHaveKept.
func (r *Rebalancer) copyBlocks(ctx context.Context, blocks []misplaced) map[meta.BlockCopy]bool {
	type route struct{ from, to chunk.ServerID }
	copied, failures := map[meta.BlockCopy]bool{}, map[meta.BlockCopy]string{}
	for attempt := 0; attempt <= r.m.Map.Copies; attempt++ {
		pulls := map[route][]chunk.BlockID{}
		for _, b := range blocks {
			sources := r.sources(b)
			if b.Thaw {
				sources = nil // every server reads cold blocks
			} else if b.Cold {
				continue
			}
			for _, to := range b.Added {
				c := meta.BlockCopy{ID: b.ID, Server: to}
				if copied[c] || attempt > len(sources) {
					continue
				}
				if attempt < len(sources) || r.mayHaveKept(b, to) {
					way := route{append(sources, to)[attempt], to}
					pulls[way] = append(pulls[way], b.ID)
				} else if failures[c] == "" {
					failures[c] = noReadableCopy
				}
			}
		}
		for route, ids := range pulls {
			var results []chunk.PullResult
			err := r.m.Ask(ctx, route.to, func(ctx context.Context, c *chunkclient.Client) (err error) {
				results, err = c.Pull(ctx, r.Grant(chunk.RightRead|chunk.RightWrite|chunk.RightDelete), r.m.Chunks.Addr(route.from), ids)
				return err
			})
			for i, id := range ids {
				c, err := meta.BlockCopy{ID: id, Server: route.to}, err
				if err == nil {
					err = results[i].Err
				}
				copied[c] = err == nil
				if errs.Is(err, errs.Corrupt) && slices.ContainsFunc(blocks, func(b misplaced) bool { return b.ID == id && b.Thaw && b.layout.Source != nil }) {
					r.vanished[id] = true
				}
				if err == nil {
					delete(failures, c)
				} else if route.from == route.to && errs.Is(err, errs.Corrupt) && failures[c] == "" {
					failures[c] = fmt.Sprintf("a block cannot be read (%v); `agentdrive fsck` names its file", err)
				} else if route.from != route.to || !errs.Is(err, errs.NotExist) && failures[c] == "" {
					failures[c] = fmt.Sprintf("copying from chunkserver %d to %d failed: %v", route.from, route.to, err)
				} else if failures[c] == "" {
					failures[c] = noReadableCopy
				}
			}
		}
	}
	for _, why := range failures {
		r.report.Blocked = why
	}
	return copied
}

// mayHaveKept reports whether a new server's own copy counts without a comparison. A client may
// have stored anything there, so the copy must be left from a move, or be the block's last chance.
func (r *Rebalancer) mayHaveKept(b misplaced, server chunk.ServerID) (kept bool) {
	if b.Thaw || len(b.copies) == 0 {
		return true
	}
	err := r.m.Read(func(v kv.View) (err error) {
		kept, err = tree.IsSurplus(v, server, b.ID)
		return err
	})
	return kept && err == nil
}
