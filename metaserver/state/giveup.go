package state

import (
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// GiveUp begins the log of a drive group that replaces one without a replica. Group 0 still lists the
// lost drives, which must not come back empty. They are those up to LastDrive that the group lacks.
type GiveUp struct{ LastDrive meta.DriveID }

// Wire codes the drive.
func (x *GiveUp) Wire(c *wire.Coder) { wire.Uint(c, &x.LastDrive) }

func keyGivenUp() []byte { return append(prefix(spaceCounter), "given-up"...) }

func (x *GiveUp) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	storeCounter(tx, keyGivenUp(), uint64(x.LastDrive))
	return nil, nil
}

// PredatesGiveUp reports whether a drive is older than the group's GiveUp.
func PredatesGiveUp(v kv.View, id meta.DriveID) (bool, error) {
	last, err := loadCounter(v, keyGivenUp())
	return last != 0 && uint64(id) <= last, err
}

// checkNotGivenUp refuses to make a lost drive again.
func checkNotGivenUp(v kv.View, id meta.DriveID) error {
	lost, err := PredatesGiveUp(v, id)
	if err == nil && lost {
		err = errs.E("", errs.Corrupt, "the drive's group was given up", nil).WithHint("follow `agentdrive status`")
	}
	return err
}
