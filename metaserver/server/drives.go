package server

import (
	"cmp"
	"context"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// driveService creates, finds and deletes drives. Group 0 has their names, and a drive group their files.
type driveService struct {
	replicas  *replicaSet
	router    *router
	checker   *driveChecker
	upgrader  *upgrader
	balancer  *balancer
	snapshots *snapshotService
	writeLogs *writeLogService
}

func driveInfo(d state.Drive) meta.DriveInfo {
	return meta.DriveInfo{ID: d.ID, Name: d.Name, Group: d.Group, Created: d.Created}
}

func (s *driveService) list(ctx context.Context, q *meta.DrivesCall) (*meta.DrivesReply, error) {
	r := &meta.DrivesReply{Drives: []meta.DriveInfo{}}
	list, err := read(s.replicas.confirmed(ctx, 0), state.Drives)
	for _, d := range list {
		if !d.Deleting && d.Name > q.After && !meta.IsHiddenDrive(d.Name) {
			r.Drives = append(r.Drives, driveInfo(d))
		}
	}
	if err == nil && q.Paged {
		r.Drives, r.More, err = firstPage(r.Drives)
	}
	return r, err
}

func (s *driveService) find(ctx context.Context, q *meta.DriveCall) (*meta.DriveInfo, error) {
	if drive, snapshot, ok := meta.SplitSnapshot(q.Name); ok {
		return s.findSnapshotDrive(ctx, drive, snapshot)
	}
	d, err := readBy(s.replicas.confirmed(ctx, 0), state.FindDrive, q.Name)
	if err == nil && d.Deleting {
		err = errs.E("drive.find", errs.NotExist, fmt.Sprintf("drive %q is being deleted", q.Name), nil)
	} else if err == nil && s.checker.isLost(d.ID) {
		err = errLostDrive
	}
	return new(driveInfo(d)), err
}

// findSnapshotDrive is find for DRIVE@SNAPSHOT.
func (s *driveService) findSnapshotDrive(ctx context.Context, drive, snapshot string) (*meta.DriveInfo, error) {
	d, err := s.find(ctx, &meta.DriveCall{Name: drive})
	if err != nil {
		return nil, err
	}
	id := d.ID
	return d, s.atDrive(ctx, id, d.Group, func(group uint32) error {
		return s.router.callGroup(ctx, group, meta.CallFindSnapshot, &meta.SnapshotCall{Group: group, Drive: id, Name: snapshot}, d)
	})
}

// atDrive makes a call in the group under which a drive is listed. If it has moved, or is a new
// fork whose parent has, the list is corrected and the call repeated.
func (s *driveService) atDrive(ctx context.Context, id meta.DriveID, group uint32, call func(group uint32) error) error {
	for {
		err := call(group)
		to := meta.MovedTo(err)
		if to == 0 {
			return err
		}
		if _, err := s.replicas.root.submit(ctx, &state.ListMoved{From: group, To: to, Drives: []meta.DriveID{id}}); err != nil {
			return err
		}
		group = to
	}
}

// create records the name in group 0 and makes the root in the drive's group. A
// crash between the two leaves a drive without a root. Creating it again completes it,
// and so does background maintenance.
func (s *driveService) create(ctx context.Context, q *meta.DriveCall) (*meta.DriveInfo, error) {
	if err := state.CheckDriveName(q.Name); err != nil {
		return nil, err
	}
	d, err := s.changeDrive(ctx, &state.CreateDrive{Name: q.Name, Group: cmp.Or(q.Group, s.balancer.leastLoadedGroup())})
	if err != nil {
		if !q.IfNotExists || !errs.Is(err, errs.Exist) {
			return nil, err
		}
		info, err := s.find(ctx, q)
		if err != nil {
			return nil, err
		}
		return info, s.complete(ctx, *info)
	}
	s.upgrader.tryRaise(ctx, s.replicas.root) // mounts go by the lowest version of all groups
	info := driveInfo(d)
	return &info, s.initDriveIn(ctx, info)
}

// complete is initDriveIn for a drive that may be old.
func (s *driveService) complete(ctx context.Context, d meta.DriveInfo) error {
	if err := untilNotAgain(ctx, func() error { return s.checker.check(ctx, d) }); err != nil {
		return err
	}
	return s.initDriveIn(ctx, d)
}

// changeDrive commits a command whose result is a drive.
func (s *driveService) changeDrive(ctx context.Context, op state.Internal) (state.Drive, error) {
	res, err := s.replicas.root.submit(ctx, op)
	if err != nil {
		return state.Drive{}, err
	}
	b, ok := res.(*meta.BytesResult)
	if !ok {
		return state.Drive{}, errs.E("drive", errs.Corrupt, "unexpected result", nil)
	}
	return state.DecodeDrive(b.Data)
}

func (s *driveService) initDrive(ctx context.Context, q *meta.GroupDriveCall) (*meta.Empty, error) {
	if err := state.CheckDriveName(q.Name); err != nil {
		return nil, err
	}
	if h, err := s.replicas.host(q.Group); err == nil {
		s.upgrader.tryRaise(ctx, h)
	}
	return s.replicas.inGroup(ctx, q.Group, &state.InitDrive{Drive: q.Drive, Name: q.Name})
}

// delete marks the drive in group 0, drops it in its group, and forgets it. If it
// is interrupted, another deletion or background maintenance completes it. If the group
// refuses, the mark is removed.
func (s *driveService) delete(ctx context.Context, q *meta.DriveCall) (*meta.Empty, error) {
	if len(q.Name) > state.MaxDriveName {
		return nil, errs.E("drive.delete", errs.NotExist, fmt.Sprintf("no drive has a name of %d bytes", len(q.Name)), nil)
	}
	d, err := s.changeDrive(ctx, &state.MarkDrive{Name: q.Name, Deleting: true})
	if err != nil {
		return nil, err
	}
	err = s.finishDelete(ctx, d, q.Force)
	if errs.Is(err, errs.Busy) {
		if _, undo := s.replicas.root.submit(ctx, &state.MarkDrive{Name: q.Name}); undo != nil {
			return nil, undo
		}
	}
	return &meta.Empty{}, err
}

func (s *driveService) finishDelete(ctx context.Context, d state.Drive, force bool) error {
	if s.checker.check(ctx, driveInfo(d)) != error(errLostDrive) { // about a lost one, two groups may name each other
		if err := s.callDrive(ctx, meta.CallDropDrive, meta.GroupDriveCall{Group: d.Group, Drive: d.ID, Name: d.Name, Force: force}); err != nil {
			return err
		}
	}
	_, err := s.replicas.root.submit(ctx, &state.RemoveDrive{Name: d.Name})
	return err
}

func (s *driveService) callDrive(ctx context.Context, method string, call meta.GroupDriveCall) error {
	return s.atDrive(ctx, call.Drive, call.Group, func(group uint32) error {
		call.Group = group
		return s.router.callGroup(ctx, group, method, &call, &meta.Empty{})
	})
}

func (s *driveService) dropDrive(ctx context.Context, q *meta.GroupDriveCall) (*meta.Empty, error) {
	var drives []meta.DriveID
	var err error
	if q.Force { // each in an entry of its own, from which the leader learns whose sessions end
		drives, err = s.snapshots.readers(ctx, q.Group, q.Drive)
	}
	for _, id := range append(drives, q.Drive) {
		if err == nil {
			_, err = s.replicas.inGroup(ctx, q.Group, &state.DropDrive{Drive: id, Force: q.Force})
		}
	}
	return &meta.Empty{}, err
}
