package server

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/store"
)

const snapshotPiece = 1 << 20

// holds tracks the running backups and checks. It is not replicated: clients
// renew their holds on every server.
type holds struct {
	mu   sync.Mutex // leaf
	byID map[string]*hold
}

type hold struct {
	since   time.Time
	expiry  *time.Timer
	exports map[uint32]*io.PipeReader // by group
}

// renew creates or extends a hold. hs.mu must be locked.
func (hs *holds) renew(id string, since time.Time) *hold {
	h := hs.byID[id]
	if h == nil {
		h = &hold{since: since, exports: map[uint32]*io.PipeReader{}}
		h.expiry = time.AfterFunc(snapshot.HoldTTL, func() { hs.release(id) })
		if hs.byID == nil {
			hs.byID = map[string]*hold{}
		}
		hs.byID[id] = h
	}
	h.expiry.Reset(snapshot.HoldTTL)
	return h
}

// extend creates or extends a hold.
func (hs *holds) extend(id string, since time.Time) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.renew(id, since)
}

func (hs *holds) release(id string) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	if h := hs.byID[id]; h != nil {
		h.expiry.Stop()
		for _, export := range h.exports {
			export.Close()
		}
		delete(hs.byID, id)
	}
}

// horizon returns the start of the oldest hold, or now if there is none.
func (hs *holds) horizon(now time.Time) time.Time {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	for _, h := range hs.byID {
		if h.since.Before(now) {
			now = h.since
		}
	}
	return now
}

func (s *Server) snapshotCalls() map[string]rpc.UnaryHandler {
	return requireClusterKey(map[string]rpc.UnaryHandler{
		snapshot.CallHold:   handle(s.holdBlocks),
		snapshot.CallOpen:   handle(s.openSnapshot),
		snapshot.CallRead:   handle(s.readSnapshot),
		snapshot.CallBlocks: handle(s.inspectBlocks),
		snapshot.CallImport: handle(s.importBackup),
		snapshot.CallRelist: handle(s.relistDrive),
	})
}

func (s *Server) holdBlocks(_ context.Context, q *snapshot.HoldCall) (*meta.Empty, error) {
	if q.Release {
		s.holds.release(q.ID)
		return &meta.Empty{}, nil
	}
	s.holds.extend(q.ID, s.cfg.Clock.Now().Add(-q.Age))
	return &meta.Empty{}, nil
}

// openSnapshot starts to export a linearizable view of a group. It replaces the
// hold's earlier export of that group.
func (s *Server) openSnapshot(ctx context.Context, q *snapshot.OpenCall) (*snapshot.OpenReply, error) {
	now := s.cfg.Clock.Now()
	replica, err := s.leadingHost(ctx, q.Group)
	if err == nil {
		err = replica.view(state.CheckNotRestoring)
	}
	if err != nil {
		return nil, err
	}
	if group := s.unlistedGroup(); group != 0 && q.Group == 0 && !q.KeepLogs {
		return nil, errs.E("", errs.Refused, fmt.Sprintf("group %d has drives, but is not in the cluster's list of groups", group), nil).
			WithHint("follow `agentdrive status`, then try again")
	}
	v, err := s.viewToExport(ctx, replica, q)
	if err != nil {
		return nil, err
	}
	reply := &snapshot.OpenReply{Address: s.cfg.Addr, Index: v.Applied().Index}
	if q.Group == 0 {
		drives, err := state.Drives(v)
		m, _, mapErr := state.ReadMap(v)
		if err := errors.Join(err, mapErr); err != nil {
			v.Release()
			return nil, err
		}
		reply.Groups = m.Cluster.Groups
		reply.Drives = fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, drives)))
	}
	r, w := io.Pipe()
	go func() { // closing the store waits for the view
		defer v.Release()
		defer context.AfterFunc(replica.tasks, func() {
			w.CloseWithError(errs.E("snapshot", errs.Unavailable, "the replica is shutting down", nil))
		})()
		w.CloseWithError(v.Export(w))
	}()
	s.holds.mu.Lock()
	defer s.holds.mu.Unlock()
	h := s.holds.renew(q.Hold, now)
	if old := h.exports[q.Group]; old != nil {
		old.Close()
	}
	h.exports[q.Group] = r
	return reply, nil
}

func (s *Server) viewToExport(ctx context.Context, h *host, q *snapshot.OpenCall) (*store.View, error) {
	if q.Group == 0 || q.KeepLogs {
		return h.group.View()
	}
	return s.viewWithoutWriteLogs(ctx, h)
}

func (s *Server) readSnapshot(_ context.Context, q *snapshot.Ref) (*snapshot.ReadReply, error) {
	var export *io.PipeReader
	s.holds.mu.Lock()
	if h := s.holds.byID[q.Hold]; h != nil {
		export = h.exports[q.Group]
	}
	s.holds.mu.Unlock()
	if export == nil {
		return nil, errs.E("snapshot", errs.Again, "the snapshot has expired", nil)
	}
	data, err := io.ReadAll(io.LimitReader(export, snapshotPiece))
	return &snapshot.ReadReply{Data: data}, err
}

func (s *Server) inspectBlocks(ctx context.Context, q *snapshot.BlocksCall) (*snapshot.BlocksReply, error) {
	reply := &snapshot.BlocksReply{Blocks: make([]snapshot.BlockStatus, len(q.Blocks))}
	return reply, s.leading(ctx, q.Group, func(_ *host, v kv.View) error {
		for i, b := range q.Blocks {
			record, exists, err := tree.Block(v, b.ID)
			pending, pendingErr := state.BlockPending(v, b)
			known, knownErr := tree.PieceKnown(v, q.Server, b.ID)
			if err := errors.Join(err, pendingErr, knownErr); err != nil {
				return err
			}
			reply.Blocks[i].Pending = pending || known && !exists
			reply.Blocks[i].Known = known
			if exists {
				reply.Blocks[i].Record = &record
			}
		}
		return nil
	})
}

func (s *Server) importBackup(ctx context.Context, q *snapshot.ImportCall) (*snapshot.ImportReply, error) {
	err := s.leading(ctx, q.Group, func(h *host, _ kv.View) error {
		if err := s.raiseVersion(ctx, h); err != nil {
			return err
		}
		if h.clusterVersion() < meta.ClusterV2 {
			return errs.E("", errs.Version, "a restore needs cluster version 2", nil).WithHint("upgrade and start all metadata servers")
		}
		if h.group.OutOfSpace() {
			return errs.E("", errs.NoSpace, "the metadata servers are out of space", nil).WithHint("free some space, then run the restore again")
		}
		return nil
	})
	if err == nil {
		_, err = s.inGroup(ctx, q.Group, &q.Import)
	}
	if err != nil {
		return nil, err
	}
	var reply snapshot.ImportReply
	return &reply, s.leading(ctx, q.Group, func(h *host, v kv.View) (err error) {
		reply.Version = h.clusterVersion()
		reply.RestoreProgress, err = state.ReadRestoreProgress(v)
		return err
	})
}
