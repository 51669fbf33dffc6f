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

// driveChecker runs on the leader of group 0, and tells new drives from lost drives. Both are listed in group 0 but
// missing from their group. A new drive's creation was interrupted, and must be completed. A lost drive must not be
// created again, because it would come back empty and hide the loss. A drive is lost if, for example, it has moved
// to a group that has then gone back to a state from before the move.
type driveChecker struct {
	replicas *replicaSet
	router   *router

	mu      sync.Mutex // guards the rest; leaf
	term    uint64     // of group 0
	stale   bool
	present map[meta.DriveID]bool
	lost    map[meta.DriveID]string // their names
}

// beginPass returns the set of drives that are known to be in their groups. Only the caller may add to the set.
// It starts empty in each term, and after a group has gone back.
func (c *driveChecker) beginPass() (present map[meta.DriveID]bool, anew bool) {
	term, _ := c.replicas.root.group.IsLeading()
	c.mu.Lock()
	defer c.mu.Unlock()
	if anew = term != c.term || c.stale || c.present == nil; anew {
		c.term, c.stale, c.present = term, false, map[meta.DriveID]bool{}
	}
	return c.present, anew
}

// keepLost forgets the lost drives that are not among the listed ones.
func (c *driveChecker) keepLost(listed []state.Drive) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.lost, func(id meta.DriveID, _ string) bool {
		return !slices.ContainsFunc(listed, func(d state.Drive) bool { return d.ID == id })
	})
}

// recheck serves callRecheckDrives.
func (c *driveChecker) recheck(context.Context, *meta.Empty) (*meta.Empty, error) {
	_, err := c.replicas.led(0)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stale = true
	return &meta.Empty{}, err
}

// check returns errLostDrive if no group has a drive, although the drive has left some group or its group was
// given up. It returns errs.Again while the drive is between two groups.
func (c *driveChecker) check(ctx context.Context, d meta.DriveInfo) error {
	if c.replicas.root.clusterVersion() < meta.GateDriveMoves {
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

// search asks the groups for a drive that its own group lacks. A group that does not answer must not hold up the
// creation of drives, so its silence is an error only if there is a sign that the drive may be lost.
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

// isLost reports whether the last check found a drive to be lost.
func (c *driveChecker) isLost(id meta.DriveID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lost[id] != ""
}

// lostNames returns the names of the first few lost drives, sorted.
func (c *driveChecker) lostNames() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Values(c.lost))[:min(len(c.lost), maxOperations)]
}
