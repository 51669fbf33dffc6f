package state

import (
	"cmp"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// sessionDrive is what the operations of one item need of their session's drive. It is read once for all of them.
// The zero value is not loaded yet.
type sessionDrive struct {
	DriveState
	loaded bool

	head   *layers.View // nil for a plain drive
	opened bool

	batch tree.Batch
}

// load fails with errs.Again while a merge changes the drive.
func (d *sessionDrive) load(v kv.View, id meta.DriveID) (err error) {
	if d.loaded {
		return nil
	}
	if d.DriveState, err = LoadDrive(v, id); err != nil {
		return err
	}
	if _, merging, err := v.Get(keyMerge(id)); err != nil || merging {
		return cmp.Or[error](err, errs.E("session.op", errs.Again, mergeInProgress, nil))
	}
	d.loaded = true
	return nil
}

// openHead is for a drive without a history, which gets no pin between the operations of an item.
func (d *sessionDrive) openHead(v kv.View) (_ *layers.View, err error) {
	if !d.opened {
		d.head, err = layers.Open(v, layers.Point{Layer: d.Layer, Pin: layers.Head})
		d.opened = err == nil
	}
	return d.head, err
}
