package attach

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/retry"
)

// A volume that is attached while the cluster is full writes to a small reserve. To keep
// that for the journal and metadata, ext4 is told that all its free blocks are reserved:
// new data then fails with ENOSPC, and deleting works.

const (
	spaceInterval = 2 * time.Second
	heldClusters  = "ext4-reserved" // the filesystem's own reserved_clusters
)

func (e *ext4) reservedClusters() string {
	return "/sys/fs/ext4/" + filepath.Base(e.device) + "/reserved_clusters"
}

func (e *ext4) refuseNewData() error {
	usual, err := os.ReadFile(e.reservedClusters())
	if err != nil {
		return err
	}
	e.usualReserved = string(usual)
	if err := keeper.Save(e.held, heldClusters, e.usualReserved); err != nil {
		return err
	}
	all, err := run("stat", "--file-system", "--format=%b", e.dir)
	if err != nil {
		return err
	}
	return os.WriteFile(e.reservedClusters(), []byte(all), 0)
}

func (e *ext4) acceptNewData() error {
	if kept, _ := keeper.Load[string](e.held, heldClusters); kept != nil {
		e.usualReserved = *kept
	}
	if e.usualReserved == "" || !e.active() {
		return nil
	}
	err := os.WriteFile(e.reservedClusters(), []byte(e.usualReserved), 0)
	e.usualReserved = ""
	e.held.Drop(heldClusters)
	return err
}

// restrict applies refuseNewData to a volume that uses the reserve.
func (d *server) restrict() {
	if !d.disk.InReserve() {
		return
	}
	d.log.Warn("the cluster is full: this volume can delete files, and takes new data once there is space")
	if e, ok := d.frontend.(*ext4); ok && !e.readOnly {
		if err := e.refuseNewData(); err != nil {
			d.log.Warn("cannot keep new data from using up the reserve", "err", err)
		}
	}
}

// awaitSpace undoes restrict when the cluster has space.
func (d *server) awaitSpace(ctx context.Context) {
	for d.disk.InReserve() && !d.disk.LeaveReserve(ctx) {
		if retry.Sleep(ctx, spaceInterval) != nil {
			return
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if e, ok := d.frontend.(*ext4); ok {
		if err := e.acceptNewData(); err != nil {
			d.log.Error("cannot let the volume take new data; detach it and attach it again", "err", err)
		}
	}
}
