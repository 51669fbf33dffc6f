package server

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// callRecheckDrives comes from a group that has gone back.
const callRecheckDrives = "RecheckDrives" // Empty -> Empty; leader of group 0

var errLostDrive = errs.E("", errs.Corrupt, "the drive is lost, because its group was given up, or went back to before the drive moved there", nil).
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
func (c *driveChecker) beginPass(listed []state.Drive) (present map[meta.DriveID]bool) {
	term, _ := c.replicas.root.group.IsLeading()
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.lost, func(id meta.DriveID, _ string) bool {
		return !slices.ContainsFunc(listed, func(d state.Drive) bool { return d.ID == id })
	})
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

// check returns errLostDrive if a drive is in no group, and has left one or was given up. errs.Again: it is between two.
func (c *driveChecker) check(ctx context.Context, d meta.DriveInfo) error {
	if c.replicas.root.clusterVersion() < meta.ClusterV4 {
		return nil
	}
	lost, err := c.search(ctx, d)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !lost {
		delete(c.lost, d.ID)
		return nil
	}
	c.lost[d.ID] = d.Name
	return errLostDrive
}

// search does without a silent group, unless there is a sign that the drive may be lost.
func (c *driveChecker) search(ctx context.Context, d meta.DriveInfo) (lost bool, _ error) {
	own, err := c.residence(ctx, d.Group, d.ID)
	if err != nil || !own.Absent {
		return false, err
	}
	m, err := c.replicas.clusterMap(ctx, &meta.MapCall{})
	if err != nil {
		return false, err
	}
	var silent error
	lost = own.GivenUp
	for group := uint32(1); group <= uint32(m.Groups); group++ {
		ctx, cancel := context.WithTimeout(ctx, statusTimeout)
		r, err := c.residence(ctx, group, d.ID)
		cancel()
		if err == nil && !r.Absent {
			return false, nil
		}
		lost, silent = lost || r.Away, cmp.Or(silent, err)
	}
	if lost || own.WentBack {
		return lost, silent
	}
	return false, nil
}

func (c *driveChecker) residence(ctx context.Context, group uint32, id meta.DriveID) (r meta.ResidenceReply, err error) {
	err = c.router.callGroup(ctx, group, meta.CallResidence, &meta.GroupDriveCall{Group: group, Drive: id}, &r)
	if r.Frozen {
		err = errs.E("", errs.Again, "the drive is moving to another group", nil)
	}
	return r, err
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
