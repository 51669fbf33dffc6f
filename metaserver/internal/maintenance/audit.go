package maintenance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const (
	// auditFollowUp is the delay of a second audit after a chunk server restarted.
	// It finds blocks that the old disk acknowledged, and that a mount published
	// only after the first audit.
	auditFollowUp = time.Minute
	auditInterval = time.Hour
)

// Auditor compares the block table of one group with the chunk servers, and puts
// missing and damaged copies on the repair list. It keeps nothing on disk: a new
// leader audits again.
type Auditor struct {
	m       *Worker // its own, so that a long repair does not delay an audit
	Objects *ObjectAuditor
	wake    trigger
	report  atomic.Pointer[auditReport]

	due        int64                              // monotonic time of the next audit
	mapVersion uint64                             // at the last audit
	noted      map[chunk.ServerID][]chunk.BlockID // failed reads that objects has been told of
}

// auditReport is valid for one scope.
type auditReport struct {
	meta.AuditReport
	scope auditScope
}

// auditScope changes when blocks may have been added that nobody has checked: by
// another leader, a restore or a move.
type auditScope struct {
	term     uint64
	restored bool
	arrived  int64
}

// NewAuditor returns an Auditor with an empty report.
func NewAuditor(env *Env) *Auditor {
	a := &Auditor{m: NewWorker(env), Objects: newObjectAuditor(env), wake: newTrigger(), noted: map[chunk.ServerID][]chunk.BlockID{}}
	a.report.Store(&auditReport{})
	return a
}

func (a *Auditor) scope() (scope auditScope, err error) {
	scope.term, _ = a.m.Group.IsLeading()
	err = a.m.Read(func(v kv.View) error {
		restore, restoreErr := state.ReadRestoreProgress(v)
		handover, err := state.ReadHandover(v, 0)
		scope.restored, scope.arrived = restore.Done, handover.Resumed
		return errors.Join(restoreErr, err)
	})
	return scope, err
}

// Current returns the last report, or an empty one if that is outdated.
func (a *Auditor) Current() *meta.AuditReport {
	report := a.report.Load()
	if scope, err := a.scope(); err != nil || scope != report.scope {
		return &meta.AuditReport{}
	}
	return &report.AuditReport
}

// Pass lists the damage that chunk servers report, and audits all blocks if a
// server has restarted or stopped, or an audit is due.
func (a *Auditor) Pass(ctx context.Context) error {
	scope, err := a.scope()
	if err != nil {
		return err
	}
	if err := a.m.BeginPass(ctx, false); err != nil {
		return err
	}
	report := auditReport{*a.Current(), scope}
	defer a.report.Store(&report)
	report.Damaged = map[chunk.ServerID]int{}
	reachable, counts := map[chunk.ServerID]uint64{}, map[chunk.ServerID]uint64{}
	now := a.m.Clock.Mono()
	changed := a.m.Map.Version != a.mapVersion // a server may have been removed
	var failed []error
	for _, server := range a.m.Map.ChunkServers {
		health, blocks, err := a.poll(ctx, server.ID)
		if err != nil {
			failed = append(failed, ignoring(err, Away))
			continue
		}
		reachable[server.ID] = health.Incarnation
		if health.Incarnation == 0 {
			counts[server.ID] = blocks
			changed = changed || blocks < report.Blocks[server.ID]
		}
		live, lastCopy, err := a.listDamaged(ctx, server.ID, health.Damaged)
		report.Damaged[server.ID] = live
		changed = changed || lastCopy
		failed = append(failed, err)
	}
	changed = changed || !maps.Equal(reachable, report.Incarnations)
	if !changed && now < a.due {
		report.Blocks = counts
		return errors.Join(failed...)
	}
	a.due = now // until it succeeds
	lost, waiting, err := a.auditBlocks(ctx, reachable)
	if err != nil {
		return errors.Join(append(failed, err)...)
	}
	report.Incarnations, report.Blocks, report.Lost, report.Waiting = reachable, counts, lost, waiting
	a.mapVersion = a.m.Map.Version
	a.due = now + int64(auditInterval)
	if changed || lost > 0 || waiting > 0 {
		a.due = now + int64(auditFollowUp)
	}
	return errors.Join(failed...)
}

// poll exchanges reports with a chunk server. A server of the first release has no
// health to report; the number of its blocks is returned instead.
func (a *Auditor) poll(ctx context.Context, id chunk.ServerID) (h chunk.Health, blocks uint64, err error) {
	err = a.m.Ask(ctx, id, func(ctx context.Context, c *chunkclient.Client) error {
		report, err := a.m.announce(ctx, id, c, a.noted[id])
		if err != nil {
			return err
		}
		a.noted[id] = report.FailedReads
		a.Objects.suspect(report.FailedReads)
		if h, err = c.Health(ctx, a.m.Grant(chunk.RightRead)); !errs.Is(err, errs.Unsupported) {
			return err
		}
		status, err := c.Status(ctx)
		blocks = status.Blocks
		return err
	})
	return h, blocks, err
}

// listDamaged puts a server's damaged copies on the repair list. It returns how
// many of them belong to this group, and whether a block lost its last copy.
func (a *Auditor) listDamaged(ctx context.Context, server chunk.ServerID, ids []chunk.BlockID) (live int, lastCopy bool, err error) {
	var unlisted []meta.BlockCopy
	err = a.m.Read(func(v kv.View) error {
		for _, piece := range ids {
			id, rec, _, err := tree.BlockOfPiece(v, piece)
			if err != nil {
				return err
			}
			pieces := rec.Pieces(id, &a.m.Map)
			if rec.State != tree.BlockLive || !slices.Contains(pieces, meta.BlockCopy{ID: piece, Server: server}) {
				continue
			}
			live++
			if !slices.Contains(rec.Missing, server) {
				unlisted = append(unlisted, meta.BlockCopy{ID: id, Server: server})
				lastCopy = lastCopy || len(rec.Missing)+rec.PiecesNeeded() >= len(pieces)
			}
		}
		return nil
	})
	if err != nil {
		return live, false, err
	}
	return live, lastCopy, a.listForRepair(ctx, unlisted, "damaged")
}

// auditPage is a range of the block table.
type auditPage struct {
	expected map[chunk.ServerID][]chunk.BlockID // copies that are not on the repair list
	spare    map[chunk.BlockID]int              // how many of them each live block can lose
	blockOf  map[chunk.BlockID]chunk.BlockID    // of a copy or shard
}

func (a *Auditor) newPage(blocks []tree.LiveBlock) auditPage {
	p := auditPage{expected: map[chunk.ServerID][]chunk.BlockID{}, spare: map[chunk.BlockID]int{}, blockOf: map[chunk.BlockID]chunk.BlockID{}}
	for _, b := range blocks {
		// The block may be newer than our copy of the cluster map, or wait for the rebalancer.
		if b.Rec.Epoch == 0 || b.Rec.Epoch > a.m.Map.Epoch() || a.m.Map.Pruned(b.Rec.Epoch) {
			continue
		}
		p.spare[b.ID] = -b.Rec.PiecesNeeded()
		for _, piece := range b.Rec.Pieces(b.ID, &a.m.Map) {
			if !slices.Contains(b.Rec.Missing, piece.Server) {
				p.expected[piece.Server] = append(p.expected[piece.Server], piece.ID)
				p.blockOf[piece.ID] = b.ID
				p.spare[b.ID]++
			}
		}
	}
	return p
}

// auditBlocks checks that the reachable servers have every copy that they should. It
// counts the blocks that are lost, and those that cannot be read without other servers.
func (a *Auditor) auditBlocks(ctx context.Context, reachable map[chunk.ServerID]uint64) (lost, waiting uint64, err error) {
	err = a.m.walkBlocks(ctx, chunk.BlockID{}, chunk.MaxPerCall, func(blocks []tree.LiveBlock) error {
		page := a.newPage(blocks)
		unreachable := map[chunk.BlockID]int{}
		for server, pieces := range page.expected {
			if _, ok := reachable[server]; !ok {
				for _, piece := range pieces {
					unreachable[page.blockOf[piece]]++
				}
				continue
			}
			missing, err := a.m.findMissing(ctx, server, pieces)
			if err != nil {
				return err
			}
			for i := range missing {
				missing[i].ID = page.blockOf[missing[i].ID]
				page.spare[missing[i].ID]--
			}
			if err := a.listForRepair(ctx, missing, "missing"); err != nil {
				return err
			}
		}
		for id, n := range page.spare {
			if n < 0 {
				lost++
			} else if n < unreachable[id] {
				waiting++
			}
		}
		return nil
	})
	return lost, waiting, err
}

// listForRepair commits copies of one server to the repair list.
func (a *Auditor) listForRepair(ctx context.Context, copies []meta.BlockCopy, cause string) error {
	if len(copies) == 0 {
		return nil
	}
	server := copies[0].Server
	if a.m.Group.ClusterVersion() < meta.GateRepair {
		return errs.E("block.audit", errs.Version,
			fmt.Sprintf("%d %s blocks on chunk server %d cannot be repaired until all metadata servers are upgraded",
				len(copies), cause, server), nil)
	}
	a.m.Log.Warn("scheduling repair of block copies", "group", a.m.ID, "chunkserver", server, "cause", cause, "copies", len(copies))
	return a.m.Group.Submit(ctx, &state.CopiesLost{Copies: copies})
}
