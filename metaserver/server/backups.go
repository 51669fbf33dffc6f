package server

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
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

// setExport extends a hold, and replaces its export of a group.
func (hs *holds) setExport(ref snapshot.Ref, since time.Time, export *io.PipeReader) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	h := hs.renew(ref.Hold, since)
	if old := h.exports[ref.Group]; old != nil {
		old.Close()
	}
	h.exports[ref.Group] = export
}

// export returns nil if the hold has expired.
func (hs *holds) export(ref snapshot.Ref) *io.PipeReader {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	if h := hs.byID[ref.Hold]; h != nil {
		return h.exports[ref.Group]
	}
	return nil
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

// backupService exports groups for backups and checks, and imports them for restores.
type backupService struct {
	cfg       *Config
	replicas  *replicaSet
	upgrader  *upgrader
	balancer  *balancer
	writeLogs *writeLogService
	holds     *holds
}

func (s *backupService) holdBlocks(_ context.Context, q *snapshot.HoldCall) (*meta.Empty, error) {
	if q.Release {
		s.holds.release(q.ID)
		return &meta.Empty{}, nil
	}
	s.holds.extend(q.ID, s.cfg.Clock.Now().Add(-q.Age))
	return &meta.Empty{}, nil
}

// openSnapshot starts to export a linearizable view of a group. It replaces the
// hold's earlier export of that group.
func (s *backupService) openSnapshot(ctx context.Context, q *snapshot.OpenCall) (*snapshot.OpenReply, error) {
	now := s.cfg.Clock.Now()
	replica, err := s.replicas.leadingHost(ctx, q.Group)
	if err == nil {
		err = replica.view(state.CheckNotRestoring)
	}
	if err != nil {
		return nil, err
	}
	if version := replica.clusterVersion(); version >= meta.GateReaderVersions && version > q.Reads { // fsck would take new records for damage
		return nil, errs.E("", errs.Version, fmt.Sprintf("this program is too old to read the metadata of cluster version %d", version), nil).
			WithHint("install the servers' release of agentdrive on this host, and run the command again")
	}
	if group := s.balancer.unlistedGroup(); group != 0 && q.Group == 0 && !q.KeepLogs {
		return nil, errs.E("", errs.Refused, fmt.Sprintf("group %d has drives, but is not in the cluster's list of groups", group), nil).
			WithHint("follow `agentdrive status`, then try again")
	}
	v, err := s.viewToExport(ctx, replica, q)
	if err != nil {
		return nil, err
	}
	if move, err := state.ReadMove(v); err != nil || move.Phase != state.NoMove && !q.Alone {
		v.Release()
		return nil, cmp.Or[error](err, errs.E("", errs.Again, "a drive is moving to another group", nil).WithHint("try again when that has ended"))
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
	s.holds.setExport(q.Ref, now, r)
	return reply, nil
}

func (s *backupService) viewToExport(ctx context.Context, h *host, q *snapshot.OpenCall) (*store.View, error) {
	if q.Group == 0 || q.KeepLogs {
		return h.group.View()
	}
	return s.writeLogs.viewWithoutWriteLogs(ctx, h)
}

func (s *backupService) readSnapshot(_ context.Context, q *snapshot.Ref) (*snapshot.ReadReply, error) {
	export := s.holds.export(*q)
	if export == nil {
		return nil, errs.E("snapshot", errs.Again, "the snapshot has expired", nil)
	}
	data, err := io.ReadAll(io.LimitReader(export, snapshotPiece))
	return &snapshot.ReadReply{Data: data}, err
}

func (s *backupService) inspectBlocks(ctx context.Context, q *snapshot.BlocksCall) (*snapshot.BlocksReply, error) {
	reply := &snapshot.BlocksReply{Blocks: make([]snapshot.BlockStatus, len(q.Blocks))}
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	rollback, err := read(h.view, state.Rollback)
	if err == nil {
		err = h.env.CheckLearned(rollback) // fsck deletes what is not pending
	}
	if err != nil {
		return nil, err
	}
	return reply, h.view(func(v kv.View) error {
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

func (s *backupService) importBackup(ctx context.Context, q *snapshot.ImportCall) (*snapshot.ImportReply, error) {
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	if err := s.upgrader.raise(ctx, h); err != nil {
		return nil, err
	}
	if h.clusterVersion() < meta.GateRestore {
		return nil, errOldCluster("a restore needs", meta.GateRestore)
	}
	if h.group.OutOfSpace() {
		return nil, errs.E("", errs.NoSpace, "the metadata servers are out of space", nil).WithHint("free some space, then run the restore again")
	}
	if _, err := h.submit(ctx, &q.Import); err != nil {
		return nil, err
	}
	progress, err := read(s.replicas.confirmed(ctx, q.Group), state.ReadRestoreProgress)
	return &snapshot.ImportReply{Version: h.clusterVersion(), RestoreProgress: progress}, err
}

func (s *backupService) restoreStub(ctx context.Context, q *snapshot.StubCall) (*meta.Empty, error) {
	return s.replicas.inGroup(ctx, q.Group, &q.RestoreStub)
}
