package volumes

import (
	"context"
	"time"

	"agentdrive/internal/daemon/keeper"
)

const (
	heldReserve  = "reserve" // in OpenOptions.Keeper, while the disk uses the reserve
	spaceTimeout = 2 * time.Second
)

// EnterReserve lets the disk write to the chunk servers' reserve if the cluster is
// full, so that its user can delete files. Call it before the first write: the cached
// writes of a user that has just filled the cluster would use up the reserve.
func (d *Disk) EnterReserve(ctx context.Context) bool {
	if status := d.opened.Status; status.FilesystemSize == 0 && !status.RawWritten {
		return false // it has nothing to delete
	}
	if full, _ := d.clusterFull(ctx); !full {
		return false
	}
	d.setReserve(true)
	return true
}

// InReserve reports whether the disk uses the reserve.
func (d *Disk) InReserve() bool { return d.inReserve.Load() }

// LeaveReserve ends the use of the reserve if the cluster has space again.
func (d *Disk) LeaveReserve(ctx context.Context) bool {
	if full, err := d.clusterFull(ctx); full || err != nil {
		return false
	}
	d.setReserve(false)
	return true
}

func (d *Disk) clusterFull(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, spaceTimeout)
	defer cancel()
	return d.client.ClusterFull(ctx)
}

func (d *Disk) setReserve(use bool) {
	d.inReserve.Store(use)
	d.client.UseReserve(use)
	if use {
		_ = keeper.Save(d.kept.scope, heldReserve, true) // a bool can be encoded
	} else {
		d.kept.scope.Drop(heldReserve)
	}
}
