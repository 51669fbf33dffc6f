package sandboxcmd

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/workload"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// driveForks reads --drive-fork. Several mounts of one drive share a fork.
func (o *sandboxOptions) driveForks(sandbox string) (forks []workload.DriveFork, mounts []plane.DriveMount, err error) {
	for _, m := range o.driveMounts(o.driveFork) {
		drive, snapshot, atSnapshot := meta.SplitSnapshot(m.Drive)
		if err := meta.CheckDriveName(drive); err != nil {
			return nil, nil, err
		}
		if err := meta.CheckSnapshotName(snapshot); atSnapshot && err != nil {
			return nil, nil, err
		}
		fork := workload.DriveFork{Name: drive + "-" + sandbox, From: m.Drive}
		switch i := slices.IndexFunc(forks, func(f workload.DriveFork) bool { return f.Name == fork.Name }); {
		case len(fork.Name) > meta.MaxDriveName:
			return nil, nil, cli.Usage("the fork's name %s has more than %d characters; choose a shorter name for the sandbox", fork.Name, meta.MaxDriveName)
		case i < 0:
			forks = append(forks, fork)
		case forks[i] != fork:
			return nil, nil, cli.Usage("the forks of %s and %s would both be named %s; make one with `agentdrive drive fork`", forks[i].From, fork.From, fork.Name)
		}
		m.Drive = fork.Name
		mounts = append(mounts, m)
	}
	return forks, mounts, nil
}

// createFork makes the fork. With reuse, it accepts an earlier fork of the same source.
func createFork(ctx context.Context, f workload.DriveFork, c *plane.Client, reuse bool) (created bool, err error) {
	drive, snapshot, _ := meta.SplitSnapshot(f.From)
	err = c.Call(ctx, http.MethodPost, "/drives/"+drive+"/fork", map[string]string{"targetName": f.Name, "snapshotId": snapshot}, nil)
	if !errs.Is(err, errs.Exist) {
		return err == nil, err
	}
	if reuse {
		type ancestor struct {
			Name, Snapshot string
			Deleted        bool
		}
		var family struct{ Ancestors []ancestor }
		err := c.Call(ctx, http.MethodGet, "/drives/"+f.Name+"/history", nil, &family) // older control planes lack /family
		if err != nil || slices.Index(family.Ancestors, ancestor{Name: drive, Snapshot: snapshot}) == 0 {
			return false, err
		}
	}
	return false, errs.E("", errs.Exist, fmt.Sprintf("cannot fork %s: drive %s already exists", f.From, f.Name), nil).
		WithHint("choose another name for the sandbox, mount that drive with --drive, or run: agentdrive drive delete " + f.Name)
}

// undoLimit bounds the steps that go on after an interruption, so that nothing is left behind.
const undoLimit = time.Minute

// createWithForks creates the forks, and then the sandbox. After a failure it deletes what it has created.
func (o *sandboxOptions) createWithForks(
	ctx context.Context, c *plane.Client, want *workload.Resource, forks []workload.DriveFork, mounts []plane.DriveMount,
) (got workload.Resource, err error) {
	path := "/sandboxes/" + url.PathEscape(want.Metadata.Name)
	err = c.Call(ctx, http.MethodGet, path, nil, &got)
	if err != nil && !errs.Is(err, errs.NotExist) {
		return got, err
	}
	existed := err == nil && !slices.Contains([]string{"TERMINATED", "DELETING", "FAILED"}, got.Status)
	var undo []string // API paths
	defer func() {
		if err != nil {
			err = deleteAfter(ctx, c, undo, err)
		}
	}()
	for _, f := range forks {
		uninterrupted, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoLimit)
		created, err := createFork(uninterrupted, f, c, o.ifNotExists)
		cancel()
		if err != nil {
			return got, err
		}
		if created {
			undo = append(undo, "/drives/"+f.Name)
		}
	}
	got, err = o.createSandbox(ctx, c, want)
	if !existed && !errs.Is(err, errs.Exist) {
		undo = append(undo, path)
	}
	for i := 0; i < len(mounts) && err == nil; i++ {
		err = c.Mount(ctx, got.Metadata.Name, mounts[i])
	}
	return got, err
}

// deleteAfter deletes resources in reverse order after a failure, which it returns.
func deleteAfter(ctx context.Context, c *plane.Client, paths []string, failure error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoLimit)
	defer cancel()
	for _, path := range slices.Backward(paths) {
		if err := c.Call(ctx, http.MethodDelete, path, nil, nil); err != nil && !errs.Is(err, errs.NotExist) {
			failure = errs.E("", errs.Other, fmt.Sprintf("could not delete %s (%v) after this failure", path[1:], err), failure)
		}
	}
	return failure
}
