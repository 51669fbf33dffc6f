package backup

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/store"
)

// Limits of one import. A larger pair goes alone, and still fits a Raft entry.
const (
	batchBytes  = 128 << 10
	batchBlocks = 256
)

// Restore copies a backup into a running cluster that has never been used, or
// resumes an interrupted restore. With skipDamaged it leaves out the content of
// blocks that are damaged in the backup, and returns how many there were.
func (r *Repository) Restore(ctx context.Context, m *Manifest, cfg Cluster, skipDamaged bool) (skipped uint64, err error) {
	c, err := m.unlock(cmp.Or(r.Key.Secret, cfg.Key))
	if err != nil {
		return 0, err
	}
	cluster, err := snapshot.Connect(ctx, cfg)
	if err != nil {
		return 0, err
	}
	defer cluster.Close()
	groups := uint32(len(m.Metadata))
	if have := cluster.Map().Groups; have < int(groups)-1 {
		return 0, errs.E("", errs.Refused, fmt.Sprintf("the backup has %d drive groups, but the cluster has %d", groups-1, have), nil).
			WithHint(fmt.Sprintf("run `agentdrive cluster set --groups %d`, then `agentdrive status --wait --for balanced`", groups-1))
	}
	files, err := snapshot.NewFiles()
	if err != nil {
		return 0, err
	}
	defer files.Close()
	if err := r.fetchMetadata(ctx, c, m, files); err != nil {
		return 0, err
	}
	x := &restorer{repository: r, codec: c, cluster: cluster, manifest: m, skipDamaged: skipDamaged}
	// Group 0 begins first, which keeps others from using the cluster, and
	// finishes last, which makes the drives visible.
	if progress, err := x.send(ctx, 0, nil, false); err != nil {
		return 0, err
	} else if progress.Done {
		return 0, errs.E("", errs.Exist, "backup "+m.ID+" has already been restored into this cluster", nil).
			WithHint("to go back to it, restore it into another new cluster")
	}
	err = files.View(ctx, 0, func(root kv.View) error {
		drives, err := state.Drives(root)
		named := driveIDs(drives)
		for group := uint32(1); group < groups && err == nil; group++ {
			err = files.Load(ctx, group, func(s *store.Store) error {
				v, err := quiesce(ctx, s, m, named)
				if err != nil {
					return err
				}
				defer v.Release()
				return x.importGroup(ctx, group, v)
			})
		}
		if err != nil {
			return err
		}
		return x.importGroup(ctx, 0, root)
	})
	if err != nil && errs.HintOf(err) == "" {
		err = errs.E("", errs.Other, "", err).WithHint("run the same command again to resume the restore")
	}
	return x.skipped.Load(), err
}

// quiesce ends the old cluster's sessions and pending work in a local copy of a
// group. It is deterministic, so a resumed restore sees the same pairs.
func quiesce(ctx context.Context, s *store.Store, m *Manifest, named map[meta.DriveID]bool) (*store.View, error) {
	for done := false; !done; {
		at := s.Applied()
		tx, err := s.Begin()
		if err != nil {
			return nil, err
		}
		done, err = state.Quiesce(tx, tree.Stamp{Index: at.Index + 1, Now: m.Time.UnixNano()}, named)
		if err = cmp.Or(err, ctx.Err()); err == nil {
			err = tx.Commit(at.Index+1, at.Term)
		}
		tx.Discard()
		if err != nil {
			return nil, err
		}
	}
	return s.View()
}

// restorer copies groups from a repository into a cluster.
type restorer struct {
	repository  *Repository
	codec       codec
	cluster     *snapshot.Cluster
	manifest    *Manifest
	skipDamaged bool
	skipped     atomic.Uint64
	missing     missingBlocks
	bytes       uint64
}

// send imports pairs. The first call for a group has none, so a group that is too old gets none.
func (x *restorer) send(ctx context.Context, group uint32, pairs []state.Pair, done bool) (progress snapshot.ImportReply, err error) {
	call := &snapshot.ImportCall{Group: group, Import: state.Import{Backup: x.manifest.ID, Pairs: pairs, Done: done}}
	err = x.cluster.Call(ctx, group, snapshot.CallImport, call, &progress)
	if have := max(progress.Version, meta.GateRestore); err == nil && have < x.manifest.ClusterVersion {
		err = errs.E("", errs.Version, fmt.Sprintf("the backup needs cluster version %d, but the cluster has version %d", x.manifest.ClusterVersion, have), nil).
			WithHint("upgrade and start all metadata servers, then run the restore again")
	}
	return progress, err
}

// importGroup sends a group's pairs in key order, from where the cluster stands.
func (x *restorer) importGroup(ctx context.Context, group uint32, v kv.View) error {
	owners, err := state.BlockOwners(v)
	if err != nil {
		return err
	}
	progress, err := x.send(ctx, group, nil, false)
	for err == nil && !progress.Done {
		if err := x.cluster.RefreshMap(ctx); err != nil {
			return err
		}
		var b batch
		if b, err = x.nextBatch(v, group, progress.LastKey); err != nil {
			return err
		}
		// A block's record is imported only after all its copies are durable.
		g, running := errgroup.WithContext(ctx)
		g.SetLimit(transfers)
		for _, block := range b.blocks {
			owner := chunk.Owner{Group: group, Drive: uint64(owners[block.rec.Layer].Writer)}
			g.Go(func() error { return x.storeBlock(running, block, owner) })
			x.bytes += uint64(block.rec.Len)
			x.repository.Progress(x.bytes)
		}
		if err = g.Wait(); err == nil {
			_, err = x.missing.check(v)
		}
		if err == nil {
			progress, err = x.send(ctx, group, b.pairs, !b.more)
		}
	}
	return err
}

type batch struct {
	pairs  []state.Pair
	blocks []placedBlock
	more   bool
}

type placedBlock struct {
	id      chunk.BlockID
	rec     tree.BlockRec
	servers []chunk.ServerID
}

// nextBatch reads the pairs after a key, and places their blocks in the new cluster.
func (x *restorer) nextBatch(v kv.View, group uint32, after []byte) (b batch, err error) {
	size := 0
	scanErr := v.Scan(append(bytes.Clone(after), 0), nil, func(key, value []byte) bool {
		if !state.Restorable(group, key) {
			return true
		}
		if b.more = size > 0 && size+len(key)+len(value) > batchBytes || len(b.blocks) == batchBlocks; b.more {
			return false
		}
		var block placedBlock
		var isBlock bool
		if block.id, block.rec, isBlock, err = tree.DecodeBlock(key, value); err != nil || isBlock && block.rec.State != tree.BlockLive {
			return err == nil
		}
		if isBlock {
			inBucket := x.manifest.leavesInBucket(&block.rec)
			if !inBucket {
				block.rec.Missing, block.rec.Cold = nil, nil
			}
			block.rec.Writer = 0 // the new cluster numbers its own sessions
			block.rec.PG, block.rec.Epoch, block.servers, err = x.cluster.Map().Place(block.id)
			value = tree.EncodeBlock(block.rec)
			if !inBucket {
				b.blocks = append(b.blocks, block)
			}
		}
		b.pairs = append(b.pairs, state.Pair{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		size += len(key) + len(value)
		return err == nil
	})
	return b, cmp.Or(err, scanErr)
}

func (x *restorer) storeBlock(ctx context.Context, b placedBlock, owner chunk.Owner) error {
	data, err := x.repository.getBlock(ctx, x.codec, b.id)
	if errs.Is(err, errs.Corrupt) {
		if x.skipDamaged {
			x.skipped.Add(1)
			return nil
		}
		x.missing.add(b.id, errs.E("", errs.Other, "", err).WithHint("replace the object and run the restore again, or add --skip-damaged to restore everything else"))
		return nil
	} else if err != nil {
		return err
	}
	block := chunk.Block{ID: b.id, Owner: owner, Data: data, Sums: chunk.Sums(data)}
	var g errgroup.Group
	for _, server := range b.servers {
		g.Go(func() error {
			return x.cluster.AtChunkServer(ctx, server, func(ctx context.Context, c *chunkclient.Client) error {
				return c.Put(ctx, x.cluster.Grant(chunk.RightWrite), block)
			})
		})
	}
	return g.Wait()
}
