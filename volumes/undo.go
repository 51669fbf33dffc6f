package volumes

import (
	"context"
	"encoding/json"
	"errors"
)

// RollbackWithUndo is Rollback that keeps the state that it replaces in the new snapshot undo.
// Nothing can attach the volume between the two.
func (c *Catalog) RollbackWithUndo(ctx context.Context, ref Ref, snapshot, undo string) (*Volume, error) {
	before, err := c.Get(ctx, ref)
	if err != nil {
		return nil, err
	}
	v, err := c.beginRollback(ctx, ref, snapshot)
	if err != nil {
		return nil, err
	}
	note, err := json.Marshal(snapshotNote{Size: v.Spec.Size, FilesystemSize: v.Status.FilesystemSize, Consistency: TakenDetached})
	if err == nil {
		_, err = c.meta.CreateSnapshot(ctx, v.driveName(), undo, string(note))
	}
	if err == nil {
		return c.Rollback(ctx, ref, snapshot)
	}
	if before.Status.RollingBack == "" { // otherwise an earlier attempt may have changed the volume
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		_, endErr := c.endRollback(ctx, v, func(*Volume) {})
		err = errors.Join(v.explain(err), endErr)
	}
	return nil, err
}
