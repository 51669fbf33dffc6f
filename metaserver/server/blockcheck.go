package server

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/placement"
)

const (
	opCheckBlocks = "session.write"
	// copyPatience is how long a chunk server has for one call, and lastCopyPatience how long
	// if no other has confirmed a block.
	copyPatience     = 2 * time.Second
	lastCopyPatience = 10 * time.Second
	mapLifetime      = time.Second
)

// blockChecker compares what untrusted sessions say about their blocks with the chunk servers.
type blockChecker struct {
	env    *maintenance.Env
	router *router
	cached atomic.Pointer[mappedWorker]
}

// mappedWorker is only read, so that all streams can use it.
type mappedWorker struct {
	*maintenance.Worker
	at int64 // monotonic time of its map
}

// request is a mutation of a session, with its number in the log or else its id.
type request struct {
	op  meta.Op
	seq uint64
	id  meta.OpID
}

// blockRequests returns the requests in frames that say where blocks are.
func blockRequests(frames []meta.Frame) (list []request) {
	add := func(r request) {
		if w, ok := r.op.(*meta.Write); ok && len(w.Blocks) > 0 || r.op.Kind() == meta.KindLateAck {
			list = append(list, r)
		}
	}
	for _, f := range frames {
		switch f := f.(type) {
		case *meta.OpFrame:
			add(request{op: f.Op, id: f.ID})
		case *meta.Log:
			for i, record := range f.Records {
				add(request{op: record.Op, seq: f.First + uint64(i)})
			}
		}
	}
	return list
}

// check changes a session's requests so that they list only confirmed copies. errs.Invalid: the
// session must end. After any other error, the client should send them again.
func (c *blockChecker) check(ctx context.Context, id meta.SessionID, requests []request) error {
	session, blocks, err := c.unpublished(id, requests)
	if err != nil {
		return err
	}
	owner := chunk.Owner{Group: c.env.ID, Drive: uint64(session.Drive), Session: uint64(id), Epoch: session.Epoch}
	for _, b := range blocks {
		// The records of a write log are deleted whether or not a file refers to them.
		if log, _ := b.ID.InLog(); log == state.NewWriteLog(&session).ID {
			err = errs.E(opCheckBlocks, errs.Invalid, fmt.Sprintf("block %s is a record of a write log", b.ID), nil)
		}
		if c.env.Publications.WasDeleted(b.ID) {
			err = errs.E(opCheckBlocks, errs.Invalid, fmt.Sprintf("block %s has the id of a deleted one", b.ID), nil)
		}
		if !c.env.Publications.Begin(id, b.ID) {
			err = errs.E(opCheckBlocks, errs.Invalid, "too many blocks wait to be published", nil)
		}
	}
	if err == nil && len(blocks) > 0 {
		err = c.checkNew(ctx, owner, blocks)
	}
	if err == nil {
		err = c.checkLate(ctx, owner, requests)
	}
	if err == nil {
		return nil
	}
	for _, b := range blocks {
		c.env.Publications.End(id, b.ID)
	}
	// What the client sent on its previous stream may have been applied, and deleted, during the check.
	if _, left, again := c.unpublished(id, requests); again != nil || len(left) < len(blocks) {
		return errs.E(opCheckBlocks, errs.Unavailable, "", err)
	}
	return err
}

// unpublished returns the blocks that requests would publish, and removes the others from them:
// those that have a record, and those of requests that were executed. So nothing that escapes
// the check can publish a block, whatever is deleted or acknowledged later.
func (c *blockChecker) unpublished(id meta.SessionID, requests []request) (s state.Session, blocks []*meta.NewBlock, err error) {
	err = c.env.Read(func(v kv.View) (err error) {
		if s, err = state.FindSession(v, id); err != nil {
			return err
		}
		for _, r := range requests {
			w, ok := r.op.(*meta.Write)
			if !ok {
				continue
			}
			executed := r.seq <= s.LastLogSeq
			if r.seq == 0 {
				executed, err = state.HasReply(v, id, r.id)
			}
			w.Blocks = slices.DeleteFunc(w.Blocks, func(b meta.NewBlock) (known bool) {
				if err == nil && !executed {
					known, err = hasRecord(v, b.ID)
				}
				return known || executed
			})
			if err != nil {
				return err
			}
			for i := range w.Blocks {
				blocks = append(blocks, &w.Blocks[i])
			}
		}
		return nil
	})
	return s, blocks, err
}

// hasRecord is tree.BlockExists, but refuses the id of a cold block's shard.
func hasRecord(v kv.View, id chunk.BlockID) (bool, error) {
	block, _, known, err := tree.BlockOfPiece(v, id)
	if known && block != id {
		return false, errs.E(opCheckBlocks, errs.Invalid, fmt.Sprintf("block %s has the id of a shard", id), nil)
	}
	return known, err
}

// worker returns one whose map has the placement epoch, if that exists.
func (c *blockChecker) worker(ctx context.Context, epoch uint64) (*maintenance.Worker, error) {
	now := c.env.Clock.Mono()
	if w := c.cached.Load(); w != nil && epoch <= w.Map.Epoch() && now < w.at+int64(mapLifetime) {
		return w.Worker, nil
	}
	w := maintenance.NewWorker(c.env)
	err := w.RefreshMap(ctx, false)
	if err != nil || epoch > w.Map.Epoch() {
		err = w.RefreshMap(ctx, true)
	}
	if err != nil {
		return nil, errs.E(opCheckBlocks, errs.Unavailable, "cannot read the cluster map", err)
	}
	c.cached.Store(&mappedWorker{w, now})
	return w, nil
}

// checkNew asks the servers that are said to have blocks. If none of them confirms a block, it
// asks all its members: another may have stored it since.
func (c *blockChecker) checkNew(ctx context.Context, owner chunk.Owner, blocks []*meta.NewBlock) error {
	var epoch uint64
	for _, b := range blocks {
		epoch = max(epoch, b.Epoch)
	}
	w, err := c.worker(ctx, epoch)
	if err != nil {
		return err
	}
	survey := newSurvey(w, owner)
	for _, b := range blocks {
		if err := checkPlacement(&w.Map, b); err != nil {
			return err
		}
		survey.add(b.ID, b.Len, b.Acked...)
	}
	survey.ask(ctx, copyPatience)
	for _, b := range blocks {
		if len(survey.holders(b)) == 0 {
			survey.add(b.ID, b.Len, slices.Concat(b.Acked, b.Missing)...)
		}
	}
	survey.ask(ctx, lastCopyPatience)
	for _, b := range blocks {
		if err := survey.confirm(b); err != nil {
			return err
		}
	}
	return c.checkIDs(ctx, uint32(w.Map.Groups), meta.DriveID(owner.Drive), blocks)
}

// checkPlacement checks that a new block lists each member of its placement group once, and no
// other server.
func checkPlacement(m *meta.MapReply, b *meta.NewBlock) error {
	members, listed := m.Members(b.PG, b.Epoch), slices.Concat(b.Acked, b.Missing)
	slices.Sort(members)
	slices.Sort(listed)
	if m.Pruned(b.Epoch) && len(listed) <= m.Copies { // the rebalancer asks who has it
		members = slices.Compact(slices.Clone(listed))
	}
	if b.ID.IsAlias() || b.PG != placement.Group(b.ID, m.PGs) || !slices.Equal(listed, members) {
		text := fmt.Sprintf("block %s does not belong on the listed servers of placement group %d in epoch %d", b.ID, b.PG, b.Epoch)
		return errs.E(opCheckBlocks, errs.Invalid, text, nil)
	}
	return nil
}

// checkLate keeps the copies in each LateAck that equal a listed one. Repair looks after the others.
func (c *blockChecker) checkLate(ctx context.Context, owner chunk.Owner, requests []request) error {
	for _, r := range requests {
		late, ok := r.op.(*meta.LateAck)
		if !ok {
			continue
		}
		records, epoch, err := c.lacking(late.Copies)
		if err != nil {
			return err
		}
		w, err := c.worker(ctx, epoch)
		if err != nil {
			return err
		}
		survey := newSurvey(w, owner)
		for x, rec := range records {
			survey.add(x.ID, rec.Len, x.Server)
		}
		survey.ask(ctx, copyPatience)
		listed := map[meta.BlockCopy]meta.BlockCopy{}
		for x, rec := range records {
			holders := w.Map.Holders(rec.PG, rec.Epoch)
			i := slices.IndexFunc(holders, func(s chunk.ServerID) bool { return !slices.Contains(rec.Missing, s) })
			if i >= 0 && survey.has(x, rec.Len) {
				listed[x] = meta.BlockCopy{ID: x.ID, Server: holders[i]}
				survey.add(x.ID, rec.Len, holders[i])
			}
		}
		survey.ask(ctx, copyPatience)
		late.Copies = slices.DeleteFunc(late.Copies, func(x meta.BlockCopy) bool {
			other, ok := listed[x]
			return !ok || survey.found[x] != survey.found[other]
		})
	}
	return nil
}

// lacking returns the records of those copies that are on the repair list, and their newest epoch.
func (c *blockChecker) lacking(copies []meta.BlockCopy) (records map[meta.BlockCopy]tree.BlockRec, epoch uint64, err error) {
	records = map[meta.BlockCopy]tree.BlockRec{}
	err = c.env.Read(func(v kv.View) error {
		for _, x := range copies {
			rec, _, err := tree.Block(v, x.ID)
			if err != nil {
				return err
			}
			if rec.Cold == nil && slices.Contains(rec.Missing, x.Server) {
				records[x], epoch = rec, max(epoch, rec.Epoch)
			}
		}
		return nil
	})
	return records, epoch, err
}
