package metaclient

import (
	"context"
	"math/rand/v2"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// RollbackWithUndo is RollbackWith that keeps the state that it replaces in the snapshot undo,
// whose name must be the caller's alone. A leader of an earlier release takes two steps for that.
func (c *Client) RollbackWithUndo(ctx context.Context, drive string, call meta.SnapshotCall, undo string) error {
	d, err := c.findLiveDrive(ctx, drive)
	if err != nil {
		return err
	}
	call.Group, call.Drive, call.Request, call.Author = d.Group, d.ID, rand.Uint64(), Author(ctx)
	for {
		err := c.Leader(ctx, d.Group, meta.CallRollbackWithUndo, &meta.UndoCall{SnapshotCall: call, Undo: undo}, new(meta.MergeReply))
		switch errs.KindOf(err) {
		case errs.Exist: // it may lack the writes since that attempt
			if err := c.DeleteSnapshot(ctx, drive, undo, false); err != nil {
				return err
			}
			continue
		case errs.Busy:
			_ = c.DeleteSnapshot(ctx, drive, undo, false) // it is harmless, and may not have been taken
		case errs.Unsupported:
			if _, err = c.CreateSnapshot(ctx, drive, undo, ""); err == nil {
				_, err = c.RollbackWith(ctx, drive, call)
			}
		}
		return err
	}
}

// CheckRollback is meta.CallCheckRollback. A leader of an earlier release refuses no rollback.
func (c *Client) CheckRollback(ctx context.Context, drive, snapshot string, except meta.Tokens) error {
	d, err := c.findLiveDrive(ctx, drive)
	if err != nil {
		return err
	}
	call := meta.CheckRollbackCall{SnapshotCall: meta.SnapshotCall{Group: d.Group, Drive: d.ID, Name: snapshot}, Except: except}
	if err := c.Leader(ctx, d.Group, meta.CallCheckRollback, &call, new(meta.Empty)); !errs.Is(err, errs.Unsupported) {
		return err
	}
	return nil
}
