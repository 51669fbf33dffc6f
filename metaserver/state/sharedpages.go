package state

import (
	"encoding/binary"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// SetSharedPages is a meta.SharedPagesCall. It is also the record of a drive that has the setting on.
type SetSharedPages struct {
	Drive meta.DriveID
	On    bool
}

// Wire codes the fields in order.
func (x *SetSharedPages) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.Bool(&x.On)
}

func keyAllSharedPages() []byte { return append(prefix(spaceCounter), "shared-pages"...) }

func keySharedPages(d meta.DriveID) []byte {
	return binary.BigEndian.AppendUint64(keyAllSharedPages(), uint64(d))
}

func (x *SetSharedPages) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	_, err := LiveDrive(tx, x.Drive)
	if err == nil && x.On {
		store(tx, keySharedPages(x.Drive), x)
	} else if err == nil {
		tx.Delete(keySharedPages(x.Drive))
	}
	return nil, err
}

// HasSharedPages reports whether a drive is set to shared pages.
func HasSharedPages(v kv.View, drive meta.DriveID) (bool, error) {
	return load(v, keySharedPages(drive), new(SetSharedPages))
}

func copySharedPages(tx kv.Tx, from, to meta.DriveID) error {
	on, err := HasSharedPages(tx, from)
	if on {
		store(tx, keySharedPages(to), &SetSharedPages{to, true})
	}
	return err
}

// checkLock refuses a meta.SharedPagesLock on a drive without the setting.
func checkLock(v kv.View, drive meta.DriveID, l meta.FileLock) (meta.Result, error) {
	if l.SharesPages() {
		if on, err := HasSharedPages(v, drive); err != nil {
			return nil, err
		} else if !on {
			return nil, errs.E("lock.set", errs.Unsupported, "the drive is not set to shared pages", nil)
		}
	}
	return &meta.EmptyResult{}, nil
}
