package server

import (
	"cmp"
	"context"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// familyCalls are the calls for snapshots of drives, forks and merges.
func (s *Server) familyCalls() map[string]rpc.UnaryHandler {
	return requireClusterKey(map[string]rpc.UnaryHandler{
		meta.CallCreateSnapshot: handle(s.createSnapshot),
		meta.CallDeleteSnapshot: handle(s.deleteSnapshot),
		meta.CallFindSnapshot:   handle(s.openSnapshotDrive),
		meta.CallDriveHistory:   handle(s.driveHistory),
		meta.CallSetSchedule:    handle(s.setSchedule),
		meta.CallFork:           handle(s.fork),
		callInitFork:            handle(s.initFork),
		meta.CallDiff:           handle(s.diff),
		meta.CallReadFile:       handle(s.readFile),
		meta.CallMerge:          handle(s.merge),
		meta.CallRollbackDrive:  handle(s.rollbackDrive),

		meta.CallRollbackWithUndo: handle(s.rollbackWithUndo),
		meta.CallCheckRollback:    handle(s.checkRollback),
		meta.CallCheckUnused:      handle(s.checkUnused),
	})
}

// familyHost returns a group that this server leads, if its version has snapshots.
func (s *Server) familyHost(group uint32) (*host, error) {
	return s.hostAtV3(group, "snapshots and forks")
}

// hostAtV3 returns a group that this server leads, if it has the version that features need.
func (s *Server) hostAtV3(group uint32, features string) (*host, error) {
	h, err := s.host(group)
	if err != nil {
		return nil, err
	}
	if !h.isLeading() {
		return nil, h.leadingError()
	}
	if h.clusterVersion() < meta.ClusterV3 {
		return nil, errs.E("", errs.Version, features+" need cluster version 3", nil).WithHint("upgrade and start all metadata servers")
	}
	return h, nil
}

func (s *Server) findSnapshot(ctx context.Context, q *meta.SnapshotCall) (d state.DriveState, snapshot state.Snapshot, err error) {
	if err := meta.CheckSnapshotName(q.Name); err != nil {
		return d, snapshot, err
	}
	err = s.leading(ctx, q.Group, func(_ *host, v kv.View) (err error) {
		d, snapshot, err = state.FindSnapshot(v, q.Drive, q.Name)
		return err
	})
	return d, snapshot, err
}

func (s *Server) createSnapshot(ctx context.Context, q *meta.SnapshotCall) (*meta.SnapshotInfo, error) {
	if len(q.Note) > meta.MaxSnapshotNote {
		return nil, errs.E("", errs.TooBig, fmt.Sprintf("a note of %d bytes, the limit is %d", len(q.Note), meta.MaxSnapshotNote), nil)
	}
	h, err := s.familyHost(q.Group)
	if err := cmp.Or(meta.CheckSnapshotName(q.Name), err); err != nil {
		return nil, err
	}
	if err := s.closeWriteLog(ctx, h, q.Drive); err != nil {
		return nil, err
	}
	if _, err := h.submit(ctx, &state.CreateSnapshot{Drive: q.Drive, Name: q.Name, Note: q.Note, Request: q.Request}); err != nil {
		return nil, err
	}
	_, snapshot, err := s.findSnapshot(ctx, q)
	return &snapshot.SnapshotInfo, err
}

func (s *Server) deleteSnapshot(ctx context.Context, q *meta.SnapshotCall) (*meta.Empty, error) {
	_, snapshot, err := s.findSnapshot(ctx, q)
	if err != nil {
		return nil, err
	}
	return s.inGroup(ctx, q.Group, &state.DeleteSnapshot{Drive: q.Drive, Name: q.Name, Force: q.Force, Reader: snapshot.Reader})
}

// openSnapshotDrive returns the read-only drive of a snapshot, which it creates at the first call.
func (s *Server) openSnapshotDrive(ctx context.Context, q *meta.SnapshotCall) (*meta.DriveInfo, error) {
	d, snapshot, err := s.findSnapshot(ctx, q)
	if err != nil {
		return nil, err
	}
	reader := meta.DriveInfo{ID: snapshot.Reader, Name: d.Name + "@" + q.Name, Group: q.Group, Created: snapshot.Created}
	_, err = s.initFork(ctx, &initForkCall{Drive: reader, From: meta.Version{Drive: d.ID, Snapshot: q.Name}})
	return &reader, err
}

// findSnapshotDrive is findDrive for DRIVE@SNAPSHOT.
func (s *Server) findSnapshotDrive(ctx context.Context, drive, snapshot string) (*meta.DriveInfo, error) {
	d, err := s.findDrive(ctx, &meta.DriveCall{Name: drive})
	if err != nil {
		return nil, err
	}
	return d, s.callGroup(ctx, d.Group, meta.CallFindSnapshot, &meta.SnapshotCall{Group: d.Group, Drive: d.ID, Name: snapshot}, d)
}

// snapshotReaders lists the read-only drives that exist for the snapshots of a drive.
func (s *Server) snapshotReaders(ctx context.Context, group uint32, drive meta.DriveID) (readers []meta.DriveID, err error) {
	err = s.leading(ctx, group, func(_ *host, v kv.View) error {
		list, err := state.Snapshots(v, drive)
		for _, snapshot := range list {
			if _, readerErr := state.LoadDrive(v, snapshot.Reader); !errs.Is(readerErr, errs.NotExist) {
				readers, err = append(readers, snapshot.Reader), cmp.Or(err, readerErr)
			}
		}
		return err
	})
	return readers, err
}

func (s *Server) driveHistory(ctx context.Context, q *meta.HistoryCall) (*meta.DriveHistory, error) {
	var history meta.DriveHistory
	err := s.leading(ctx, q.Group, func(_ *host, v kv.View) (err error) {
		history, err = state.History(v, q.Drive, q.Usage)
		if err == nil && q.Usage {
			err = addUsage(cancelableView{v, ctx}, q.Drive, &history)
		}
		return err
	})
	return &history, err
}
