package metaclient

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// findLiveDrive looks up a drive, and refuses DRIVE@SNAPSHOT.
func (c *Client) findLiveDrive(ctx context.Context, name string) (d meta.DriveInfo, err error) {
	if drive, _, ok := meta.SplitSnapshot(name); ok {
		return d, errs.E("", errs.Invalid, fmt.Sprintf("%q is a snapshot", name), nil).WithHint("name the drive alone: " + drive)
	}
	err = c.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &d)
	return d, err
}

// CreateSnapshot records the state of a drive, with every write that has returned on any mount.
func (c *Client) CreateSnapshot(ctx context.Context, drive, name, note string) (s meta.SnapshotInfo, err error) {
	d, err := c.findLiveDrive(ctx, drive)
	if err == nil {
		call := meta.SnapshotCall{Group: d.Group, Drive: d.ID, Name: name, Note: note, Request: rand.Uint64()}
		err = c.Leader(ctx, d.Group, meta.CallCreateSnapshot, &call, &s)
	}
	return s, err
}

// InspectSnapshot is meta.CallInspectSnapshot.
func (c *Client) InspectSnapshot(ctx context.Context, drive, name string, xattrs bool) (r meta.InspectSnapshotReply, err error) {
	d, err := c.findLiveDrive(ctx, drive)
	if err == nil {
		err = c.Leader(ctx, d.Group, meta.CallInspectSnapshot, &meta.InspectSnapshotCall{Group: d.Group, Drive: d.ID, Name: name, Xattrs: xattrs}, &r)
	}
	return r, err
}

// History returns the snapshots and relatives of a drive. For usage, see meta.HistoryCall.
func (c *Client) History(ctx context.Context, drive string, usage bool) (h meta.DriveHistory, err error) {
	d, err := c.findLiveDrive(ctx, drive)
	if err == nil {
		err = c.Leader(ctx, d.Group, meta.CallDriveHistory, &meta.HistoryCall{Group: d.Group, Drive: d.ID, Usage: usage}, &h)
	}
	return h, err
}

// SetSchedule changes the automatic snapshots of a drive. A nil setting stays.
func (c *Client) SetSchedule(ctx context.Context, drive string, every *time.Duration, keep *uint32) error {
	d, err := c.findLiveDrive(ctx, drive)
	if err != nil {
		return err
	}
	call := meta.ScheduleCall{Group: d.Group, Drive: d.ID, Every: every, Keep: keep}
	return c.Leader(ctx, d.Group, meta.CallSetSchedule, &call, &meta.Empty{})
}

// CreateDrive creates an empty drive. errs.Exist: the name is taken.
func (c *Client) CreateDrive(ctx context.Context, name string) (d meta.DriveInfo, err error) {
	call := meta.DriveCall{Name: name}
	if c.relay == nil { // the control plane repeats its own calls, and that of release 0.6 refuses the field
		call.Request = rand.Uint64()
	}
	err = c.Leader(ctx, 0, meta.CallCreate, &call, &d)
	return d, err
}

// Fork creates a drive with the files, quota and tier policy of from, which is DRIVE or DRIVE@SNAPSHOT.
func (c *Client) Fork(ctx context.Context, from, name string) (d meta.DriveInfo, err error) {
	err = c.Leader(ctx, 0, meta.CallFork, &meta.ForkCall{From: from, Name: name, Request: rand.Uint64()}, &d)
	return d, err
}

// Rollback returns a drive to a snapshot. Its mounts wait meanwhile. errs.Busy: a file that it
// would replace or remove is in use.
func (c *Client) Rollback(ctx context.Context, drive, snapshot string) (meta.MergeReply, error) {
	return c.RollbackWith(ctx, drive, meta.SnapshotCall{Name: snapshot})
}

// RollbackWith is Rollback with the Name, Force and Request of call.
func (c *Client) RollbackWith(ctx context.Context, drive string, call meta.SnapshotCall) (r meta.MergeReply, err error) {
	d, err := c.findLiveDrive(ctx, drive)
	if err == nil {
		call.Group, call.Drive, call.Request, call.Author, call.Actor = d.Group, d.ID, cmp.Or(call.Request, rand.Uint64()), Author(ctx), Actor(ctx)
		err = c.Leader(ctx, d.Group, meta.CallRollbackDrive, &call, &r)
	}
	return r, err
}

// Merge merges a fork into its parent. Conflicts are not an error: see meta.MergeReply.Applied.
// errs.Busy is as for Rollback.
func (c *Client) Merge(ctx context.Context, fork string, prefer meta.MergeSide, dryRun bool) (meta.MergeReply, error) {
	return c.MergeWith(ctx, fork, meta.MergeCall{Prefer: prefer, DryRun: dryRun})
}

// MergeWith is Merge with the Prefer, DryRun, Force, Options and Request of call.
func (c *Client) MergeWith(ctx context.Context, fork string, call meta.MergeCall) (r meta.MergeReply, err error) {
	if call.Options != nil && call.Options.NeedsV4() { // an older leader would ignore them, and merge everything
		if err := c.needVersion(ctx, meta.GateMergeOptions, "this option of a merge"); err != nil {
			return r, err
		}
	}
	if call.Options != nil && call.Options.StrategyOption != "" {
		if err := c.needVersion(ctx, meta.GateStrategyOption, "a strategy option"); err != nil {
			return r, err
		}
	}
	if call.Options != nil && call.Options.ExcludeGitPrograms {
		if err := c.needVersion(ctx, meta.GateGitPrograms, "leaving out git's hooks and settings"); err != nil {
			return r, err
		}
	}
	if call.Options != nil && call.Options.FastForward {
		if err := c.needVersion(ctx, meta.GateFastForward, "a fast-forward"); err != nil {
			return r, err
		}
	}
	d, err := c.findLiveDrive(ctx, fork)
	if err == nil {
		call.Group, call.Drive, call.Request, call.Author, call.Actor = d.Group, d.ID, cmp.Or(call.Request, rand.Uint64()), Author(ctx), Actor(ctx)
		err = c.Leader(ctx, d.Group, meta.CallMerge, &call, &r)
	}
	return r, err
}

// Progress tells how far a running merge, rollback, undo or diff is. drive is the drive that the running call names.
func (c *Client) Progress(ctx context.Context, drive string) (p meta.Progress, err error) {
	d, err := c.findLiveDrive(ctx, drive)
	if err == nil {
		err = c.Leader(ctx, d.Group, meta.CallProgress, &meta.ProgressCall{Group: d.Group, Drive: d.ID}, &p)
	}
	return p, err
}

func (c *Client) needVersion(ctx context.Context, version meta.ClusterVersion, what string) error {
	m, err := c.Map(ctx)
	if err == nil && m.ClusterVersion < version {
		return errs.E("", errs.Version, fmt.Sprintf("%s needs cluster version %d", what, version), nil).WithHint("upgrade and start all metadata servers")
	}
	return err
}

// Diff returns a page of the differences below path between two names of the form DRIVE or
// DRIVE@SNAPSHOT. from, path and cursor may be empty: see meta.DiffCall.
func (c *Client) Diff(ctx context.Context, from, to, path, cursor string) (r meta.DiffReply, err error) {
	return c.DiffWith(ctx, from, to, meta.DiffCall{Path: meta.RawPath(path), Cursor: cursor})
}

// DiffWith is c.DiffWith(ctx, from, to, call).
func DiffWith(ctx context.Context, c *Client, from, to string, call meta.DiffCall) (meta.DiffReply, error) {
	return c.DiffWith(ctx, from, to, call)
}

// DiffWith is Diff with the Path, Cursor and options of call.
func (c *Client) DiffWith(ctx context.Context, from, to string, call meta.DiffCall) (r meta.DiffReply, err error) {
	if call.Parent || call.Gitignore || call.Exclude != "" || call.By != "" { // an older leader would ignore them
		if err := c.needVersion(ctx, meta.GateMergeOptions, "this option of a diff"); err != nil {
			return r, err
		}
	}
	if err = c.checkBounds(ctx, call.Selection()); from != "" && err == nil {
		call.From, _, err = c.findVersion(ctx, from)
	}
	if err == nil {
		call.To, call.Group, err = c.findVersion(ctx, to)
	}
	if err == nil {
		err = c.Leader(ctx, call.Group, meta.CallDiff, &call, &r)
	}
	return r, err
}

// ReadFile reads a small file of DRIVE or DRIVE@SNAPSHOT: see meta.ReadFileCall.
func (c *Client) ReadFile(ctx context.Context, name string, mergeBase bool, path []byte) ([]byte, error) {
	var r meta.ReadFileReply
	v, group, err := c.findVersion(ctx, name)
	if err == nil {
		err = c.Leader(ctx, group, meta.CallReadFile, &meta.ReadFileCall{Group: group, Version: v, MergeBase: mergeBase, Path: path}, &r)
	}
	return r.Data, err
}

func (c *Client) findVersion(ctx context.Context, name string) (v meta.Version, group uint32, err error) {
	drive, snapshot, ok := meta.SplitSnapshot(name)
	if err := meta.CheckSnapshotName(snapshot); ok && err != nil {
		return v, 0, err
	}
	d, err := c.findLiveDrive(ctx, drive)
	return meta.Version{Drive: d.ID, Snapshot: snapshot}, d.Group, err
}

// CheckTokenName refuses a token of the given group that is for another fork or snapshot than q.Name.
// It ignores other errors: older servers lack the call, and using a bad token explains what is wrong.
func (c *Client) CheckTokenName(ctx context.Context, group uint32, q meta.TokenNameCall) error {
	err := c.Leader(ctx, group, meta.CallCheckTokenName, &q, &meta.Empty{})
	if errs.Is(err, errs.Invalid) {
		return err
	}
	return nil
}
