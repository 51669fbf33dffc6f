package state

import (
	"bytes"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// After a fast-forward, the fork has all that its parent has. So the fast-forward ends like an update: the parent
// is pinned, and the fork gets a mark with that pin. The pin is then the common base (mergebase.go). What the parent
// has changed since is somebody else's work, and what the fork has besides is pending, including what was left out.

// keyPatchFastForward is the key of a record in the last page of a fast-forward. It needs meta.GateFastForward.
func keyPatchFastForward() []byte { return append(prefix(spacePatch), "fast-forward"...) }

// takeFastForward removes that record from a page, and reports whether the page had it.
func (x *StagePatch) takeFastForward() bool {
	before, key := len(x.Records), keyPatchFastForward()
	x.Records = slices.DeleteFunc(x.Records, func(p Pair) bool { return bytes.Equal(p.Key, key) })
	return len(x.Records) < before
}

// keepTarget makes the present state of the target the base of the next merge.
func (x *Merge) keepTarget(tx kv.Tx, st tree.Stamp, target *DriveState) error {
	fork, err := LoadDrive(tx, x.From.Drive)
	if err != nil {
		return err
	}
	update := Merge{BeginMerge: BeginMerge{Drive: fork.ID, From: meta.Version{Drive: x.Drive}}}
	if update.Source, err = layers.AddPin(tx, target.Layer, layers.Origin{Drive: target.ID, Name: target.Name}); err != nil {
		return err
	}
	if err := fork.Space().SetUpdateBase(tx, st, update.Source); err != nil {
		return err
	}
	return update.keepSource(tx, st.Version)
}
