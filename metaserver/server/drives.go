package server

import (
	"cmp"
	"context"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
	"agentdrive/internal/kv"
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

	deletions keylock.Locks[string] // on the leader of group 0: held from the mark until its removal, or that of the name
	contents  keylock.Locks[string] // on the leader of a drive group: held while it makes or drops a drive
}

func driveInfo(d state.Drive) meta.DriveInfo {
	return meta.DriveInfo{ID: d.ID, Name: d.Name, Group: d.Group, Created: d.Created}
}

func (s *driveService) list(ctx context.Context, q *meta.DrivesCall) (*meta.DrivesReply, error) {
	r := &meta.DrivesReply{Drives: []meta.DriveInfo{}}
	err := s.replicas.confirmed(ctx, 0)(func(v kv.View) error {
		return state.EachDrive(v, q.After, func(d *state.Drive) bool {
			if r.More = q.Paged && len(r.Drives) == pageDrives; !r.More && isListed(d) {
				r.Drives = append(r.Drives, driveInfo(*d))
			}
			return !r.More
		})
	})
	return r, err
}

func (s *driveService) listHidden(ctx context.Context, _ *meta.Empty) (*meta.HiddenDrivesReply, error) {
	ids, err := read(s.replicas.confirmed(ctx, 0), state.HiddenDrives)
	return &meta.HiddenDrivesReply{IDs: ids}, err
}

func isListed(d *state.Drive) bool { return !d.Deleting && !meta.IsHiddenDrive(d.Name) }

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
	d, err := s.reserveName(ctx, q)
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

// reserveName commits the record of a new drive. A call that a client repeats after an election gets the same drive.
func (s *driveService) reserveName(ctx context.Context, q *meta.DriveCall) (state.Drive, error) {
	root, group := s.replicas.root, cmp.Or(q.Group, s.balancer.leastLoadedGroup())
	if q.Request == 0 || root.clusterVersion() < meta.GateCreateRequests {
		return s.changeDrive(ctx, &state.CreateDrive{Name: q.Name, Group: group})
	}
	if _, err := root.submit(ctx, &state.CreateFork{Name: q.Name, Group: group, Request: q.Request}); err != nil {
		return state.Drive{}, err
	}
	return readBy(root.view, state.FindDrive, q.Name)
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
	h, err := s.replicas.led(q.Group)
	if err != nil {
		return nil, err
	}
	s.upgrader.tryRaise(ctx, h)
	return &meta.Empty{}, s.initIfListed(ctx, h, q.Drive, q.Name, &state.InitDrive{Drive: q.Drive, Name: q.Name})
}

// initIfListed commits op, which makes a drive in its group, unless the drive's deletion has begun. A deletion
// marks the name before it drops the drive, so either the mark is seen here, or the drop waits for op.
func (s *driveService) initIfListed(ctx context.Context, h *host, id meta.DriveID, name string, op state.Internal) error {
	unlock, err := s.contents.Lock(ctx, name)
	if err != nil {
		return contextError("drive.lock", ctx)
	}
	defer unlock()
	term, _ := h.group.IsLeading()
	var listed meta.DriveInfo
	if err := s.router.callGroup(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &listed); err != nil && !errs.Is(err, errs.NotExist) {
		return err
	} else if listed.ID != id {
		return nil
	}
	return submitInTerm(h, term, op)
}

// submitInTerm commits an entry under a lock. It waits for the outcome even if the caller has gone, and
// fails after an election, since another leader did not have the lock.
func submitInTerm(h *host, term uint64, op state.Internal) error {
	if now, _ := h.group.IsLeading(); now != term {
		return h.leadingError()
	}
	_, err := h.submit(h.tasks, op)
	return err
}

func (s *driveService) delete(ctx context.Context, q *meta.DriveCall) (*meta.Empty, error) {
	if len(q.Name) > state.MaxDriveName {
		return nil, errs.E("drive.delete", errs.NotExist, fmt.Sprintf("no drive has a name of %d bytes", len(q.Name)), nil)
	}
	return &meta.Empty{}, s.runDeletion(ctx, q.Name, deletion{only: q.Only, force: q.Force})
}

// finishDelete completes an interrupted deletion, if d is still the record of its name.
func (s *driveService) finishDelete(ctx context.Context, d state.Drive, force bool) error {
	err := s.runDeletion(ctx, d.Name, deletion{only: d.ID, force: force, resumes: true})
	if errs.Is(err, errs.NotExist) {
		return nil
	}
	return err
}

// deletion has the options of runDeletion.
type deletion struct {
	only    meta.DriveID // if not 0, a later drive of the name is left alone
	force   bool
	resumes bool // the drive must have the mark, and keeps it if its group refuses
}

// runDeletion marks a drive in group 0, drops it in its group, and forgets it. If it
// is interrupted, another deletion or background maintenance completes it. If the group
// refuses, the mark is removed.
func (s *driveService) runDeletion(ctx context.Context, name string, o deletion) error {
	unlock, err := s.deletions.Lock(ctx, name)
	if err != nil {
		return contextError("drive.lock", ctx)
	}
	defer unlock()
	root := s.replicas.root
	term, _ := root.group.IsLeading()
	d, err := readBy(s.replicas.confirmed(ctx, 0), state.FindDrive, name)
	if err != nil || o.only != 0 && d.ID != o.only || o.resumes && !d.Deleting {
		return err
	}
	if !d.Deleting {
		err = submitInTerm(root, term, &state.MarkDrive{Name: name, Deleting: true})
	}
	if err == nil && s.checker.check(ctx, driveInfo(d)) != error(errLostDrive) { // about a lost one, two groups may name each other
		err = s.callDrive(ctx, meta.CallDropDrive, meta.GroupDriveCall{Group: d.Group, Drive: d.ID, Name: name, Force: o.force})
	}
	switch {
	case err == nil:
		return submitInTerm(root, term, &state.RemoveDrive{Name: name})
	case errs.Is(err, errs.Busy) && !o.resumes:
		return cmp.Or(submitInTerm(root, term, &state.MarkDrive{Name: name}), err)
	}
	return err
}

func (s *driveService) callDrive(ctx context.Context, method string, call meta.GroupDriveCall) error {
	return s.atDrive(ctx, call.Drive, call.Group, func(group uint32) error {
		call.Group = group
		return s.router.callGroup(ctx, group, method, &call, &meta.Empty{})
	})
}

func (s *driveService) dropDrive(ctx context.Context, q *meta.GroupDriveCall) (*meta.Empty, error) {
	unlock, err := s.contents.Lock(ctx, q.Name)
	if err != nil {
		return nil, contextError("drive.lock", ctx)
	}
	defer unlock()
	var drives []meta.DriveID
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
