package state

import (
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// ForkChecker finds the states of forks in one view. It does not see what mounts still buffer.
type ForkChecker struct {
	v     kv.View
	undos map[meta.DriveID]*history.Undos // by parent
}

// NewForkChecker returns a checker that is valid as long as v is.
func NewForkChecker(v kv.View) *ForkChecker {
	return &ForkChecker{v: v, undos: map[meta.DriveID]*history.Undos{}}
}

// State returns "" for a drive that is not a fork, or is not in this group.
func (c *ForkChecker) State(id meta.DriveID) (meta.ForkState, error) {
	var d DriveState
	if ok, err := load(c.v, keyDrive(id), &d); !ok || err != nil || d.Dropped || id.IsSnapshot() {
		return "", err
	}
	l, err := layers.Find(c.v, d.Layer)
	if err != nil || l == nil || l.Depth == 0 {
		return "", err
	}
	if _, closed, err := MergeInto(c.v, id); closed || err != nil {
		return meta.ForkUnknown, err
	}
	next, _, err := ForkMerge(c.v, id)
	if errs.Is(err, errs.NotExist) {
		return meta.ForkOrphaned, nil
	} else if err != nil {
		return "", err
	}
	if pending, err := next.HasChanges(c.v); pending || err != nil {
		return meta.ForkChanged, err
	}
	if merged, err := next.Ours.MergeBase(c.v, l); merged == l.Base || err != nil {
		return meta.ForkUnchanged, err
	}
	if undone, err := c.isUndone(d.Name, next); undone || err != nil {
		return meta.ForkUndone, err
	}
	return meta.ForkMerged, nil
}

func (c *ForkChecker) isUndone(fork string, next tree.Merge) (bool, error) {
	parent := next.Ours.Drive
	if c.undos[parent] == nil {
		undos, err := history.FindUndos(c.v, parent)
		if err != nil {
			return false, err
		}
		c.undos[parent] = undos
	}
	return c.undos[parent].TookBack(c.v, "merge/"+fork, next)
}
