package maintenance

import (
	"context"
	"errors"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const (
	freeBatch = chunk.MaxPerCall
	// SweepBatch is the number of closed sessions that one pass sweeps.
	SweepBatch = 16
)

// Deleter deletes freed blocks, and the blocks that closed sessions never published.
// Each pass continues where the last one stopped, so that work which waits for a chunk
// server does not hold up the rest.
type Deleter struct {
	m      *Worker
	freed  tree.FreedKey  // where the deletion of freed blocks continues
	closed meta.SessionID // where the sweep continues
}

// NewDeleter returns a Deleter that works through m.
func NewDeleter(m *Worker) *Deleter { return &Deleter{m: m} }

// Garbage is the work of one pass.
type Garbage struct {
	freed  []tree.FreedBlock
	closed []state.Session
}

// Empty reports whether there is nothing to delete.
func (g Garbage) Empty() bool { return len(g.freed) == 0 && len(g.closed) == 0 }

// Next lists the next freed blocks and closed sessions. Both are final: no entry makes
// a freed block live or opens a closed session, so a leader that was deposed and does
// not know it yet deletes nothing that is needed.
//
// The worker's map must be fetched fresh between Next and Delete. An older map might lack
// the newest chunk server, whose blocks would be forgotten instead of deleted.
func (d *Deleter) Next() (g Garbage, err error) {
	before := d.m.Cluster.OldestHold(d.m.Clock.Now()).Add(-d.m.FreeGrace).UnixNano()
	var page []tree.FreedBlock
	err = d.m.Read(func(v kv.View) (err error) {
		if page, err = tree.FreedBlocks(v, d.freed, before, freeBatch); err != nil {
			return err
		}
		if g.freed, err = state.WithoutArriving(v, page); err != nil {
			return err
		}
		g.closed, err = state.Closed(v, d.closed, SweepBatch)
		return err
	})
	d.freed, d.closed = tree.FreedKey{}, 0 // begin again, unless there is more
	if len(page) == freeBatch {
		d.freed = page[len(page)-1].Key
	}
	if len(g.closed) == SweepBatch {
		d.closed = g.closed[len(g.closed)-1].ID
	}
	return g, err
}

// Delete deletes the result of Next.
func (d *Deleter) Delete(ctx context.Context, g Garbage) error {
	return errors.Join(d.m.deleteFreed(ctx, g.freed), d.m.sweep(ctx, g.closed))
}

// replicas lists the servers that may have copies of a freed block: its
// members, or everyone if its epoch is none that ever was, as a faulty client
// may have claimed.
func (m *Worker) replicas(f *tree.FreedBlock) []chunk.ServerID {
	ids := m.Map.Holders(f.PG, f.Epoch)
	if len(ids) == 0 {
		for _, s := range m.Map.ChunkServers {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// deleteFreed deletes blocks that nothing refers to, some time after their
// last extent went, and forgets those that every member has deleted.
func (m *Worker) deleteFreed(ctx context.Context, list []tree.FreedBlock) error {
	if len(list) == 0 {
		return nil
	}
	blocks, servers := make([]chunk.BlockID, len(list)), map[chunk.ServerID]bool{}
	for i := range list {
		blocks[i] = list[i].Key.Block
		for _, id := range m.replicas(&list[i]) {
			servers[id] = true
		}
	}
	for _, s := range m.Map.ChunkServers { // a modified client may have stored copies on any
		servers[s.ID] = true
	}
	m.Publications.noteDeleted(blocks, m.Clock.Mono())
	failed := map[chunk.ServerID]bool{}
	var all []error
	for id := range servers { // the order does not matter
		err := m.askToDelete(ctx, id, func(ctx context.Context, c *chunkclient.Client) error {
			return c.Delete(ctx, m.Grant(chunk.RightDelete), blocks)
		})
		failed[id], all = err != nil, append(all, ignoring(err, Away))
	}
	done := &state.ForgetFreed{}
	for i := range list {
		if !slices.ContainsFunc(m.replicas(&list[i]), func(id chunk.ServerID) bool { return failed[id] }) {
			done.Keys = append(done.Keys, list[i].Key)
		}
	}
	if len(done.Keys) > 0 {
		err := m.Group.Submit(ctx, done)
		m.progressed = m.progressed || err == nil && len(list) == freeBatch
		all = append(all, err)
	}
	return errors.Join(all...)
}

// sweep deletes blocks that closed sessions wrote and never published. That a
// session is closed is in the applied state, so nothing of it can be published
// any more: what has no record then never will.
func (m *Worker) sweep(ctx context.Context, closed []state.Session) error {
	var all []error
	var progress []state.Internal
	for i := range closed {
		swept, err := m.sweepSession(ctx, &closed[i])
		progress, all = append(progress, swept...), append(all, err)
	}
	if len(progress) > 0 { // if this is lost, a later pass sweeps the sessions again
		all = append(all, m.Group.SubmitAll(ctx, progress))
	}
	return errors.Join(all...)
}

// sweepSession returns the commands that record its progress, which may come with an error.
func (m *Worker) sweepSession(ctx context.Context, se *state.Session) (swept []state.Internal, _ error) {
	m.Publications.forget(se.ID)
	var log state.WriteLogState
	err := m.Read(func(v kv.View) (err error) {
		log, err = state.OpenWriteLog(v, se.Drive)
		return err
	})
	if err != nil || log.Session == se.ID { // its recovery needs the records
		return nil, err
	}
	owner := chunk.Owner{Group: m.ID, Drive: uint64(se.Drive), Session: uint64(se.ID), Epoch: se.Epoch}
	var failed []error
	for _, srv := range m.Map.ChunkServers {
		var done bool
		err := m.Read(func(v kv.View) (err error) {
			done, err = state.IsSwept(v, se.ID, srv.ID)
			return err
		})
		if err != nil {
			return nil, err
		}
		if done {
			continue
		}
		err = m.askToDelete(ctx, srv.ID, func(ctx context.Context, c *chunkclient.Client) error {
			return m.sweepAt(ctx, owner, c, func(chunk.BlockID) bool { return true })
		})
		if err != nil {
			failed = append(failed, err)
		} else {
			swept = append(swept, &state.Swept{Session: se.ID, Server: srv.ID})
		}
	}
	if len(failed) > 0 { // the next pass asks only these servers
		return swept, ignoring(errors.Join(failed...), Away)
	}
	return []state.Internal{&state.Swept{Session: se.ID}}, nil
}

// isPublished reports whether a stored block has a record. Data of another length under its id is no copy.
func isPublished(v kv.View, id chunk.BlockID, length uint32) (bool, error) {
	rec, ok, err := tree.Block(v, id)
	return ok && rec.Len == length, err
}

// sweepAt deletes the chosen blocks of a session from one server, unless they are published.
func (m *Worker) sweepAt(ctx context.Context, owner chunk.Owner, st chunk.Store, chosen func(chunk.BlockID) bool) error {
	var residence state.Residence
	err := m.Read(func(v kv.View) (err error) {
		residence, err = state.ResidenceOf(v, meta.DriveID(owner.Drive))
		return err
	})
	groups := append(slices.DeleteFunc(residence.Earlier, func(g uint32) bool { return g == owner.Group }), owner.Group)
	for i := 0; i < len(groups) && err == nil; i++ {
		owner.Group = groups[i]
		err = m.sweepOwner(ctx, owner, st, chosen)
	}
	return err
}

func (m *Worker) sweepOwner(ctx context.Context, owner chunk.Owner, st chunk.Store, chosen func(chunk.BlockID) bool) error {
	for after := (chunk.BlockID{}); ; {
		page, err := st.List(ctx, m.Grant(chunk.RightRead), &owner, after, chunk.MaxPerCall)
		if err != nil {
			return err
		}
		var dead []chunk.BlockID
		err = m.readToDelete(func(v kv.View) error {
			if err := state.CheckResident(v, meta.DriveID(owner.Drive)); err != nil { // the records of its blocks go with it
				return errs.E("sweep", errs.Unavailable, "", err)
			}
			for _, b := range page {
				after = b.ID
				if !chosen(b.ID) {
					continue
				}
				ok, err := isPublished(v, b.ID, b.Len)
				if err != nil {
					return err
				}
				if !ok {
					dead = append(dead, b.ID)
				}
			}
			return nil
		})
		if err == nil && len(dead) > 0 {
			err = st.Delete(ctx, m.Grant(chunk.RightDelete), dead)
		}
		if err != nil || len(page) < chunk.MaxPerCall {
			return err
		}
	}
}
