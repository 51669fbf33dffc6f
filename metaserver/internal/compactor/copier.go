package compactor

import (
	"bytes"
	"context"
	"crypto/rand"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/blockio"
)

const (
	// stepTimeout bounds reading a batch, writing it, and each commit.
	stepTimeout = 10 * time.Second
	// lateWait is how long copies beyond the quorum may take before they are left to repair.
	lateWait       = 500 * time.Millisecond
	parallelReads  = 2
	parallelWrites = 16
)

// copier executes batches, one at a time.
type copier struct {
	cfg     *Config
	metrics *metrics
	reader  *blockio.Reader
	writer  *blockio.Writer
	late    chan blockio.Late

	// Of the batch in flight.
	cluster meta.MapReply
	grant   chunk.Grant
}

func newCopier(cfg *Config, m *metrics) (c *copier, err error) {
	c = &copier{cfg: cfg, metrics: m, late: make(chan blockio.Late, 4*maxBatchWindows)}
	if c.reader, err = blockio.NewReader(blockio.ReaderConfig{Stores: cfg.Stores}); err != nil {
		return nil, err
	}
	c.writer, err = blockio.NewWriter(blockio.WriterConfig{Stores: cfg.Stores, SendLimit: stepTimeout, OnLate: func(l blockio.Late) {
		select {
		case c.late <- l:
		default: // repair finds the copy
		}
	}})
	return c, err
}

func (c *copier) submit(ctx context.Context, op state.Internal) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	return c.cfg.Group.Submit(ctx, op)
}

func (c *copier) reserve(ctx context.Context, drive meta.DriveID, r tree.Reservation) error {
	var version meta.ClusterVersion
	err := c.cfg.Group.View(func(v kv.View, _ uint64) (err error) {
		version, err = state.ClusterVersion(v)
		return err
	})
	if err != nil {
		return err
	} else if version < meta.GateDriveReservation {
		return c.submit(ctx, &state.ReserveBlocks{Reservation: r})
	}
	return c.submit(ctx, &state.ReserveForDrive{Drive: drive, Reservation: r})
}

// freeAbandoned frees the blocks that a failed batch or an earlier leader left.
func (c *copier) freeAbandoned(ctx context.Context) error {
	var left tree.Reservation
	err := c.cfg.Group.View(func(v kv.View, _ uint64) (err error) {
		left, err = tree.Reserved(v)
		return err
	})
	if err != nil || len(left.Blocks) == 0 {
		return err
	}
	return c.submit(ctx, &state.ReserveBlocks{})
}

// rewrite copies a batch into new blocks and publishes them. It leaves out the
// data of the blocks that it returns.
func (c *copier) rewrite(ctx context.Context, drive meta.DriveID, b *batch) (unreadable []chunk.BlockID, err error) {
	if c.cluster, c.grant, err = c.cfg.Group.Cluster(ctx); err != nil {
		return nil, err
	}
	if unreadable, err = c.read(ctx, b); err != nil {
		return nil, err
	}
	blocks := b.pack()
	if len(blocks) == 0 {
		return unreadable, nil
	}
	reserved := make([]tree.ReservedBlock, len(blocks))
	for i := range reserved {
		r := &reserved[i]
		rand.Read(r.ID[:])
		r.Len = uint32(len(blocks[i].data))
		if r.PG, r.Epoch, _, err = c.cluster.Place(r.ID); err != nil {
			return nil, err
		}
	}
	if err := c.reserve(ctx, drive, tree.Reservation{Blocks: reserved}); err != nil {
		return nil, err
	}
	acks, err := c.write(ctx, drive, reserved, blocks)
	if err != nil {
		return nil, err
	}
	c.awaitLateCopies(reserved, acks)
	op := &state.Relocate{Drive: drive}
	for i, r := range reserved {
		op.Blocks = append(op.Blocks, tree.Relocation{Moves: blocks[i].moves, Block: meta.NewBlock{
			ID: r.ID, PG: r.PG, Epoch: r.Epoch, Len: r.Len, Acked: acks[i].Acked, Missing: slices.Concat(acks[i].Pending, acks[i].Failed),
		}})
	}
	if err := c.submit(ctx, op); err != nil {
		return nil, err
	}
	for _, p := range b.pieces {
		c.metrics.inline.Add(uint64(len(p.Inline)))
	}
	return unreadable, nil
}

// read fetches the data of a batch. It fails if it timed out with nothing read.
func (c *copier) read(ctx context.Context, b *batch) (unreadable []chunk.BlockID, err error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	spans := b.spans()
	failures := make([]error, len(spans))
	var g errgroup.Group
	g.SetLimit(parallelReads)
	for i, s := range spans {
		g.Go(func() error {
			id := s.pieces[0].Block
			rec, buf := s.pieces[0].plan.Blocks[id], make([]byte, s.to-s.from)
			if failures[i] = c.reader.Read(ctx, c.grant, c.cluster.Members(rec.PG, rec.Epoch), id, s.from, buf); failures[i] != nil {
				return failures[i]
			}
			for _, p := range s.pieces {
				p.data = bytes.Clone(buf[p.BlockOff-s.from:][:p.Len])
			}
			return nil
		})
	}
	if err = g.Wait(); err == nil || ctx.Err() != nil && !slices.Contains(failures, nil) {
		return nil, err
	}
	for i, s := range spans {
		if failures[i] != nil {
			unreadable = append(unreadable, s.pieces[0].Block)
		}
	}
	unreadable = slices.Compact(unreadable)
	c.metrics.unreadable.Add(uint64(len(unreadable)))
	c.cfg.Log.Warn("compaction skips unreadable blocks; will retry", "group", c.cfg.ID, "blocks", len(unreadable), "err", err)
	return unreadable, nil
}

func (c *copier) write(ctx context.Context, drive meta.DriveID, reserved []tree.ReservedBlock, blocks []packed) ([]blockio.Ack, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(parallelWrites)
	owner := chunk.Owner{Group: c.cfg.ID, Drive: uint64(drive)}
	acks := make([]blockio.Ack, len(blocks))
	for i, r := range reserved {
		g.Go(func() (err error) {
			to := blockio.Placement{
				PG: r.PG, Epoch: r.Epoch, Members: c.cluster.Members(r.PG, r.Epoch),
				Quorum: c.cluster.Quorum, MinCopies: c.cluster.MinCopies,
			}
			data := blocks[i].data
			if acks[i], err = c.writer.Put(ctx, c.grant, to, chunk.Block{ID: r.ID, Owner: owner, Sums: chunk.Sums(data), Data: data}); err == nil {
				c.metrics.written.Add(uint64(len(data)))
			}
			return err
		})
	}
	return acks, g.Wait()
}

// awaitLateCopies updates acks with the copies that were still in flight, so that
// compaction does not leave a healthy cluster with blocks to repair.
func (c *copier) awaitLateCopies(reserved []tree.ReservedBlock, acks []blockio.Ack) {
	timeout := time.After(lateWait)
	for slices.ContainsFunc(acks, func(a blockio.Ack) bool { return len(a.Pending) > 0 }) {
		select {
		case <-timeout:
			return
		case l := <-c.late:
			i := slices.IndexFunc(reserved, func(r tree.ReservedBlock) bool { return r.ID == l.Block })
			if i < 0 {
				continue // of an earlier batch
			}
			a := &acks[i]
			a.Pending = slices.DeleteFunc(a.Pending, func(id chunk.ServerID) bool { return id == l.Member })
			if l.Err == nil {
				a.Acked = append(a.Acked, l.Member)
			} else {
				a.Failed = append(a.Failed, l.Member)
			}
		}
	}
}
