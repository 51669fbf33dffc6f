package state

import (
	"encoding/binary"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// SetPacking sets the age at which a drive's small files are packed into blocks. It is also the
// stored record.
type SetPacking struct {
	Drive meta.DriveID
	After int64 // nanoseconds; 0 = never
}

// Wire codes the fields in order.
func (x *SetPacking) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.I64(&x.After)
}

func keyPackings() []byte { return append(prefix(spaceCounter), "packing"...) }

func keyPacking(d meta.DriveID) []byte {
	return binary.BigEndian.AppendUint64(keyPackings(), uint64(d))
}

func (x *SetPacking) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	_, err := LiveDrive(tx, x.Drive)
	if err == nil {
		store(tx, keyPacking(x.Drive), x)
	}
	return nil, err
}

// PackAges returns SetPacking.After for the drives that have set it.
func PackAges(v kv.View) (map[meta.DriveID]*int64, error) {
	ages := map[meta.DriveID]*int64{}
	return ages, scanRecords(v, keyPackings(), func(r *SetPacking) bool {
		ages[r.Drive] = &r.After
		return true
	})
}

func copyPacking(tx kv.Tx, from, to meta.DriveID) error {
	var rec SetPacking
	ok, err := load(tx, keyPacking(from), &rec)
	if ok {
		store(tx, keyPacking(to), &SetPacking{to, rec.After})
	}
	return err
}
