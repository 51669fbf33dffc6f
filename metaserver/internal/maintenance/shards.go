package maintenance

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/erasure"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// rebuild is a shard that a server is to store.
type rebuild struct {
	block  chunk.ColdBlock
	shard  int
	target chunk.ServerID
	err    error
}

// rebuildShards sets the result of each rebuild. It starts none after callTimeout.
func (m *Worker) rebuildShards(ctx context.Context, grant chunk.Grant, list []rebuild) {
	starting, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var g errgroup.Group
	g.SetLimit(parallelPieces)
	for i := range list {
		g.Go(func() error {
			r := &list[i]
			if r.err = chunk.Ended("shard.rebuild", starting); r.err == nil {
				r.err = m.call(ctx, r.target, callTimeout, func(ctx context.Context, c *chunkclient.Client) error {
					return c.RebuildShard(ctx, grant, r.block, r.shard)
				})
			}
			return nil
		})
	}
	_ = g.Wait() // the results are in the list
}

// repairShards rebuilds the shards among the items that a server lacks, and returns
// the other items.
func (m *Worker) repairShards(ctx context.Context, target chunk.ServerID, due []tree.RepairItem) (copies []tree.RepairItem, err error) {
	var list []rebuild
	err = m.Read(func(v kv.View) error {
		for _, it := range due {
			rec, _, err := tree.Block(v, it.Block)
			if err != nil {
				return err
			}
			if rec.Cold == nil {
				copies = append(copies, it)
			} else if i := rec.Cold.ShardOn(target); i >= 0 {
				list = append(list, rebuild{block: m.Map.ColdBlock(m.ID, it.Block, rec.Len, *rec.Cold), shard: i, target: target})
			}
		}
		return nil
	})
	if err != nil || len(list) == 0 || m.Ask(ctx, target, func(context.Context, *chunkclient.Client) error { return nil }) != nil {
		return copies, err
	}
	m.rebuildShards(ctx, m.Grant(chunk.RightRead|chunk.RightWrite), list)
	done := &state.CopiesDone{}
	for _, r := range list {
		if r.err != nil {
			err = r.err
		} else {
			done.Copies = append(done.Copies, meta.BlockCopy{ID: r.block.ID, Server: target})
		}
	}
	if len(done.Copies) > 0 {
		if err := m.Group.Submit(ctx, done); err != nil {
			return copies, err
		}
		m.progressed = true
	}
	return copies, err
}

// coldPlanner decides where cold blocks belong under one cluster map.
type coldPlanner struct {
	view     *meta.MapReply
	drives   map[meta.LayerID]state.TieredDrive
	detached map[meta.DriveID]bool // mirrors
	now      time.Time
	servers  map[shardGroup][]chunk.ServerID
}

type shardGroup struct {
	pg     uint32
	scheme erasure.Scheme
}

func (m *Worker) newColdPlanner() (*coldPlanner, error) {
	p := &coldPlanner{view: &m.Map, now: m.Clock.Now(), servers: map[shardGroup][]chunk.ServerID{}}
	return p, m.Read(func(v kv.View) (err error) {
		if p.drives, err = state.TieredDrives(v); err == nil {
			p.detached, err = state.DetachedMirrors(v)
		}
		return err
	})
}

// thaws reports whether a cold block is to get plain copies again.
func (p *coldPlanner) thaws(rec *tree.BlockRec) bool {
	if source := rec.Source(); source != nil {
		return p.detached[meta.DriveID(source.Mirror)]
	}
	d, ok := p.drives[rec.Layer]
	return ok && targetForm(d.Policy, rec, p.now) == meta.Form{}
}

func (p *coldPlanner) shardServers(rec *tree.BlockRec) []chunk.ServerID {
	key := shardGroup{rec.PG, rec.Cold.Scheme}
	if _, ok := p.servers[key]; !ok {
		p.servers[key] = p.view.ShardServers(key.pg, key.scheme)
	}
	return p.servers[key]
}

// plan returns the move of a cold block, if it needs one. relays are the servers
// that would newly relay its reads in the newest epoch.
func (p *coldPlanner) plan(id chunk.BlockID, rec *tree.BlockRec, relays []chunk.ServerID) (b misplaced, needed bool) {
	b = misplaced{BlockMove: tree.BlockMove{ID: id, From: rec.Epoch, Cold: true, Tag: rec.Cold.Tag}, length: rec.Len, layout: rec.Cold}
	for _, piece := range rec.Pieces(id, p.view) {
		b.replicas++
		if !slices.Contains(rec.Missing, piece.Server) {
			b.copies = append(b.copies, piece.Server)
		}
	}
	if p.thaws(rec) {
		b.Thaw, b.Added = true, p.view.Members(rec.PG, p.view.Epoch())
		return b, true
	}
	want := p.shardServers(rec)
	b.Added, b.Dropped = without(want, rec.Cold.Servers), without(rec.Cold.Servers, want)
	if len(want) < len(rec.Cold.Servers) {
		// There is no valid placement, so only shards that must move do.
		b.Dropped = slices.DeleteFunc(b.Dropped, func(id chunk.ServerID) bool { return p.view.StateOf(meta.ChunkRef(id)) == meta.ServerActive })
		n := min(len(b.Added), len(b.Dropped))
		if n < len(b.Dropped) {
			b.stuck = tooFewServers(rec.Cold.Scheme, len(want))
		}
		b.Added, b.Dropped = b.Added[:n], b.Dropped[:n]
	}
	for _, server := range b.Dropped {
		b.Shards = append(b.Shards, uint8(rec.Cold.ShardOn(server)))
	}
	b.idle = len(b.Added) == 0 && len(relays) == 0
	return b, !b.idle || b.stuck != ""
}

// moveShards has the new servers of cold blocks rebuild their shards.
func (r *Rebalancer) moveShards(ctx context.Context, blocks []misplaced, copied map[meta.BlockCopy]bool) {
	var list []rebuild
	for _, b := range blocks {
		for i, shard := range b.Shards {
			list = append(list, rebuild{block: r.m.Map.ColdBlock(r.m.ID, b.ID, b.length, *b.layout), shard: int(shard), target: b.Added[i]})
		}
	}
	r.m.rebuildShards(ctx, r.Grant(chunk.RightRead|chunk.RightWrite), list)
	for _, x := range list {
		copied[meta.BlockCopy{ID: x.block.ID, Server: x.target}] = x.err == nil
		if x.err != nil {
			r.report.Blocked = "rebuilding a shard on " + meta.ChunkRef(x.target).String() + " failed: " + x.err.Error()
		}
	}
}
