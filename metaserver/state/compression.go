package state

import (
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// SetCompression sets meta.MapReply.CompressAfter.
type SetCompression struct {
	After int64 // nanoseconds
}

// Wire codes the age.
func (x *SetCompression) Wire(c *wire.Coder) { c.I64(&x.After) }

func keyCompressAfter() []byte { return append(prefix(spaceCounter), "compress-after"...) }

func (x *SetCompression) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	storeCounter(tx, keyCompressAfter(), uint64(x.After))
	return nil, bumpMapVersion(tx)
}

// HiddenDrives lists the hidden drives, without reading the others.
func HiddenDrives(v kv.View) (ids []meta.DriveID, err error) {
	err = scanRecords(v, keyDriveName(meta.HiddenDrive("")), func(d *Drive) bool {
		if meta.IsHiddenDrive(d.Name) {
			ids = append(ids, d.ID)
		}
		return true
	})
	return ids, err
}
