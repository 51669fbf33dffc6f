package server

import (
	"context"
	"errors"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// callInitFork (initForkCall -> Empty; leader of the group) is meta.CallInitDrive for a fork.
const callInitFork = "InitFork"

type initForkCall struct {
	Drive meta.DriveInfo
	From  meta.Version
	// MustExist keeps a deleted fork, whose tokens are still valid, from being made again with newer files.
	MustExist bool `json:",omitempty"`
}

// fork is create for a fork, which is in its parent's group.
func (s *driveService) fork(ctx context.Context, q *meta.ForkCall) (*meta.DriveInfo, error) {
	from, snapshot, atSnapshot := meta.SplitSnapshot(q.From)
	if err := meta.CheckSnapshotName(snapshot); atSnapshot && err != nil {
		return nil, err
	}
	if err := meta.CheckDriveName(q.Name); err != nil {
		return nil, err
	}
	h, err := s.replicas.familyHost(0)
	if err != nil {
		return nil, err
	}
	parent, err := s.find(ctx, &meta.DriveCall{Name: from})
	if err != nil {
		return nil, err
	}
	op := &state.CreateFork{Name: q.Name, Group: parent.Group, From: meta.Version{Drive: parent.ID, Snapshot: snapshot}, Request: q.Request}
	if _, err := h.submit(ctx, op); err != nil {
		return nil, err
	}
	d, _, err := s.driveRecord(q.Name)
	if err != nil {
		return nil, err
	}
	err = s.initDriveIn(ctx, driveInfo(d))
	if now, _, findErr := s.driveRecord(q.Name); findErr == nil && now.ID == d.ID {
		d = now // its parent may have moved first
	}
	return new(driveInfo(d)), err
}

// driveRecord reads a drive and its origin from this server's replica of group 0.
func (s *driveService) driveRecord(name string) (d state.Drive, origin state.CreateFork, err error) {
	err = s.replicas.root.view(func(v kv.View) (err error) {
		d, err = state.FindDrive(v, name)
		if err == nil {
			origin, err = state.OriginOf(v, name)
		}
		return err
	})
	return d, origin, err
}

// initDriveIn completes the creation of a drive or a fork in its group.
func (s *driveService) initDriveIn(ctx context.Context, d meta.DriveInfo) error {
	now, origin, err := s.driveRecord(d.Name)
	if errs.Is(err, errs.NotExist) || err == nil && now.ID != d.ID {
		return nil // it has been deleted since
	} else if err != nil {
		return err
	}
	call := meta.GroupDriveCall{Group: d.Group, Drive: d.ID, Name: d.Name}
	if origin.From.Drive == 0 {
		return s.callDrive(ctx, meta.CallInitDrive, call)
	}
	fork := &initForkCall{Drive: d, From: origin.From}
	if fork.MustExist, err = readBy(s.replicas.root.view, state.PredatesRecovery, d.ID); err != nil {
		return err
	}
	err = s.atDrive(ctx, d.ID, d.Group, func(group uint32) error {
		fork.Drive.Group, call.Group = group, group
		return s.router.callGroup(ctx, group, callInitFork, fork, &meta.Empty{})
	})
	now, _, findErr := s.driveRecord(d.Name)
	if errs.Is(findErr, errs.NotExist) || findErr == nil && now.ID != d.ID {
		// A deletion overtook the call, which a leader of an earlier release allows. Without a name, the fork would hold its parent's data forever.
		return errors.Join(err, s.callDrive(ctx, meta.CallDropDrive, call))
	}
	switch errs.KindOf(err) {
	case errs.NotExist, errs.TooBig, errs.Unsupported, errs.NoSpace: // it was not made
		_ = s.runDeletion(ctx, d.Name, deletion{only: d.ID}) // if this fails, maintenance comes here again
	}
	return err
}

func (s *driveService) initFork(ctx context.Context, q *initForkCall) (*meta.Empty, error) {
	h, err := s.replicas.familyHost(q.Drive.Group)
	if err != nil {
		return nil, err
	}
	if q.MustExist { // errs.NotExist deletes the drive, so it must not come from an old state
		if err := h.confirm(ctx); err != nil {
			return nil, err
		}
	}
	_, err = readBy(h.view, state.LoadDrive, q.Drive.ID)
	if q.MustExist || !errs.Is(err, errs.NotExist) {
		return &meta.Empty{}, err
	}
	if err := requireSlices(ctx, h); err != nil {
		return nil, err
	}
	if q.From.Snapshot == "" {
		if err := s.writeLogs.close(ctx, h, q.From.Drive); err != nil {
			return nil, err
		}
	}
	defer h.wakeFlattener()
	op := &state.InitFork{Drive: q.Drive.ID, Name: q.Drive.Name, From: q.From}
	if op.Drive.IsSnapshot() { // it has no name in group 0
		return s.replicas.inGroup(ctx, h.id, op)
	}
	return &meta.Empty{}, s.initIfListed(ctx, h, op.Drive, op.Name, op)
}

// requireSlices checks that the chunk servers accept the proofs with which a fork reads its parent's blocks.
func requireSlices(ctx context.Context, h *host) error {
	if h.blocksConfined() {
		return nil
	}
	if err := newMaintainer(h).confineBlocks(ctx); err != nil || h.blocksConfined() {
		return err
	}
	return errs.E("", errs.Unsupported, "not all chunk servers are known to support forks", nil).WithHint("upgrade and start all chunk servers")
}

// openSnapshotDrive returns the read-only drive of a snapshot, which it creates at the first call.
func (s *driveService) openSnapshotDrive(ctx context.Context, q *meta.SnapshotCall) (*meta.DriveInfo, error) {
	d, snapshot, err := s.snapshots.find(ctx, q)
	if err != nil {
		return nil, err
	}
	reader := meta.DriveInfo{ID: snapshot.Reader, Name: d.Name + "@" + q.Name, Group: q.Group, Created: snapshot.Created}
	_, err = s.initFork(ctx, &initForkCall{Drive: reader, From: meta.Version{Drive: d.ID, Snapshot: q.Name}})
	return &reader, err
}
