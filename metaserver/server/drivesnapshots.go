package server

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/internal/usage"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// snapshotService takes, compares and deletes the snapshots of drives.
type snapshotService struct {
	replicas  *replicaSet
	writeLogs *writeLogService
	diffs     pagedDiffs
}

func (s *snapshotService) find(ctx context.Context, q *meta.SnapshotCall) (d state.DriveState, snapshot state.Snapshot, err error) {
	if err := meta.CheckSnapshotName(q.Name); err != nil {
		return d, snapshot, err
	}
	err = s.replicas.confirmed(ctx, q.Group)(func(v kv.View) (err error) {
		d, snapshot, err = state.FindSnapshot(v, q.Drive, q.Name)
		return err
	})
	return d, snapshot, err
}

func (s *snapshotService) create(ctx context.Context, q *meta.SnapshotCall) (*meta.SnapshotInfo, error) {
	if len(q.Note) > meta.MaxSnapshotNote {
		return nil, errs.E("", errs.TooBig, fmt.Sprintf("a note of %d bytes, the limit is %d", len(q.Note), meta.MaxSnapshotNote), nil)
	}
	if err := meta.CheckSnapshotName(q.Name); err != nil {
		return nil, err
	}
	h, err := s.replicas.familyHost(q.Group)
	if err != nil {
		return nil, err
	}
	if err := s.writeLogs.close(ctx, h, q.Drive); err != nil {
		return nil, err
	}
	if _, err := h.submit(ctx, &state.CreateSnapshot{Drive: q.Drive, Name: q.Name, Note: q.Note, Request: q.Request}); err != nil {
		return nil, err
	}
	_, snapshot, err := s.find(ctx, q)
	return &snapshot.SnapshotInfo, err
}

func (s *snapshotService) delete(ctx context.Context, q *meta.SnapshotCall) (*meta.Empty, error) {
	_, snapshot, err := s.find(ctx, q)
	if err != nil {
		return nil, err
	}
	return s.replicas.inGroup(ctx, q.Group, &state.DeleteSnapshot{Drive: q.Drive, Name: q.Name, Force: q.Force, Reader: snapshot.Reader})
}

func (s *snapshotService) inspect(ctx context.Context, q *meta.InspectSnapshotCall) (*meta.InspectSnapshotReply, error) {
	reply := new(meta.InspectSnapshotReply)
	return reply, s.replicas.confirmed(ctx, q.Group)(func(v kv.View) error {
		_, found, err := state.FindSnapshot(v, q.Drive, q.Name)
		if err != nil {
			return err
		}
		all, err := state.Snapshots(v, q.Drive)
		for _, other := range all {
			if other.At == found.At && other.Name != found.Name {
				reply.Same = append(reply.Same, other.Name)
			}
		}
		if err == nil && q.Xattrs {
			reply.HasXattrs, err = found.Space().HasXattrs(snapshot.Cancelable(ctx, v))
		}
		return err
	})
}

// readers lists the read-only drives that exist for the snapshots of a drive.
func (s *snapshotService) readers(ctx context.Context, group uint32, drive meta.DriveID) (readers []meta.DriveID, err error) {
	err = s.replicas.confirmed(ctx, group)(func(v kv.View) error {
		list, err := state.Snapshots(v, drive)
		for _, snapshot := range list {
			if _, readerErr := state.LoadDrive(v, snapshot.Reader); !errs.Is(readerErr, errs.NotExist) {
				readers, err = append(readers, snapshot.Reader), errors.Join(err, readerErr)
			}
		}
		return err
	})
	return readers, err
}

func (s *snapshotService) family(ctx context.Context, q *meta.HistoryCall) (*meta.DriveHistory, error) {
	var reply meta.DriveHistory
	err := s.replicas.leading(ctx, q.Group, func(h *host, v kv.View) (err error) {
		reply, err = state.History(v, q.Drive, q.Usage)
		if err == nil && q.Usage {
			err = h.addUsage(snapshot.Cancelable(ctx, v), q.Drive, &reply)
		}
		return err
	})
	return &reply, err
}

func (s *snapshotService) setSchedule(ctx context.Context, q *meta.ScheduleCall) (*meta.Empty, error) {
	h, err := s.replicas.familyHost(q.Group)
	if err != nil {
		return nil, err
	}
	op := &state.SetSchedule{Drive: q.Drive}
	op.Schedule, err = readBy(h.view, state.ScheduleOf, q.Drive)
	if err == nil {
		op.Schedule, err = q.Apply(op.Schedule)
	}
	if err != nil {
		return nil, err
	}
	return s.replicas.inGroup(ctx, q.Group, op)
}

// addUsage adds a new measurement to the reply about a drive's family.
func (h *host) addUsage(v kv.View, id meta.DriveID, reply *meta.DriveHistory) error {
	d, err := state.LoadDrive(v, id)
	if err != nil {
		return err
	}
	family, err := usage.Of(v, d.Layer)
	if family == nil {
		reply.Space = &meta.SpaceUse{Frees: reply.OwnBytes}
		return err
	}
	reply.Space, reply.FamilyS3, reply.SnapshotFrees = new(family.Drives[id]), family.S3, map[string]uint64{}
	for _, a := range slices.Concat([]meta.Ancestor{{ID: id}}, reply.Ancestors) { // a new fork has not been measured yet
		if whole := h.usage.familyOf(a.ID); whole != nil && family.Partial {
			reply.FamilyS3 = whole.S3
			break
		}
	}
	if reply.Timeline != nil {
		reply.Timeline.DataBytes = family.Snapshots[meta.Version{Drive: id, Snapshot: usage.History}]
	}
	for _, s := range reply.Snapshots {
		reply.SnapshotFrees[s.Name] = family.Snapshots[meta.Version{Drive: id, Snapshot: s.Name}]
	}
	return nil
}

func (s *snapshotService) descendants(ctx context.Context, q *meta.GroupDriveCall) (*meta.DescendantsReply, error) {
	reply := new(meta.DescendantsReply)
	return reply, s.replicas.confirmed(ctx, q.Group)(func(v kv.View) (err error) {
		reply.Drives, err = state.Descendants(v, q.Drive)
		return err
	})
}
