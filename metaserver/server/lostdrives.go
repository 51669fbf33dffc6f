package server

import (
	"context"
	"maps"
	"slices"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// callRecheckDrives comes from a group that has gone back.
const callRecheckDrives = "RecheckDrives" // Empty -> Empty; leader of group 0

var errLostDrive = errs.E("", errs.Corrupt, "the drive is lost, because its group went back to before the drive moved there", nil).
	WithHint("restore it from a backup under another name, and remove this one with `agentdrive drive delete`")

// driveChecker remembers, on the leader of group 0, which listed drives their groups have. A drive that
// its group lacks is new and must be made, or it has moved there and is lost, and must not come back empty.
type driveChecker struct {
	replicas *replicaSet
	router   *router

	mu      sync.Mutex // guards the rest; leaf
	term    uint64     // of group 0
	stale   bool
	present map[meta.DriveID]bool
	lost    map[meta.DriveID]string // their names
}

// beginPass returns the drives that are known to be in their groups, for the caller alone to extend.
func (c *driveChecker) beginPass() (present map[meta.DriveID]bool) {
	term, _ := c.replicas.root.group.IsLeading()
	c.mu.Lock()
	defer c.mu.Unlock()
	if term != c.term {
		clear(c.lost)
	}
	if term != c.term || c.stale || c.present == nil {
		c.term, c.stale, c.present = term, false, map[meta.DriveID]bool{}
	}
	return c.present
}

// recheck serves callRecheckDrives.
func (c *driveChecker) recheck(context.Context, *meta.Empty) (*meta.Empty, error) {
	_, err := c.replicas.led(0)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stale = true
	return &meta.Empty{}, err
}

// check returns errLostDrive if a drive has left some group, and is in none.
func (c *driveChecker) check(ctx context.Context, d meta.DriveInfo) error {
	if c.replicas.clusterVersion() < meta.ClusterV4 {
		return nil
	}
	m, err := c.replicas.clusterMap(ctx, &meta.MapCall{})
	if err != nil {
		return err
	}
	groups := []uint32{d.Group}
	for group := uint32(1); group <= uint32(m.Groups); group++ {
		groups = append(groups, group)
	}
	hasMoved := false
	for _, group := range groups {
		var r meta.ResidenceReply
		if err := c.router.callGroup(ctx, group, meta.CallResidence, &meta.GroupDriveCall{Group: group, Drive: d.ID}, &r); err != nil {
			return err
		} else if !r.Absent {
			hasMoved = false
			break
		}
		hasMoved = hasMoved || r.Away
	}
	if !hasMoved {
		c.forget(d.ID)
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lost[d.ID] = d.Name
	return errLostDrive
}

func (c *driveChecker) forget(id meta.DriveID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.lost, id)
}

// isLost goes by the last check.
func (c *driveChecker) isLost(id meta.DriveID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lost[id] != ""
}

// lostNames returns the first few.
func (c *driveChecker) lostNames() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Values(c.lost))[:min(len(c.lost), maxOperations)]
}
