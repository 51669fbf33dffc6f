package state

import (
	"math"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// SetQuota limits a drive of this group. A limit below what the drive takes only stops its growth.
// errs.NotExist: the group has no such drive.
type SetQuota struct {
	Drive    meta.DriveID
	SetBytes bool   // otherwise the limit stays as it is
	MaxBytes uint64 // 0 = no limit
	SetFiles bool
	MaxFiles uint64
}

// Wire codes the fields in order.
func (x *SetQuota) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.Bool(&x.SetBytes)
	c.U64(&x.MaxBytes)
	c.Bool(&x.SetFiles)
	c.U64(&x.MaxFiles)
}

func (x *SetQuota) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	d, err := LoadDrive(tx, x.Drive)
	if err == nil && d.ID.IsSnapshot() {
		err = errReadOnlySnapshot(&d)
	}
	if err != nil {
		return nil, err
	}
	if x.SetBytes {
		d.MaxBytes = x.MaxBytes
	}
	if x.SetFiles {
		d.MaxFiles = x.MaxFiles
	}
	store(tx, keyDrive(d.ID), &d)
	return nil, nil
}

// Measure finds what a drive may still take at this place of the log, besides
// Reserved. Result: *meta.StatFSResult with Bytes and Files as that, and the
// limits.
type Measure struct {
	Drive    meta.DriveID
	Reserved Reserved
}

// Wire codes the fields in order.
func (x *Measure) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	x.Reserved.Wire(c)
}

func (x *Measure) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	d, err := LoadDrive(tx, x.Drive)
	if err != nil {
		return nil, err
	}
	bytes, files, err := d.Space().Stats(tx)
	if err != nil {
		return nil, err
	}
	left := d.available(x.Reserved)
	return &meta.StatFSResult{
		Bytes: left.Bytes - min(left.Bytes, bytes), Files: left.Files - min(left.Files, files),
		MaxBytes: d.MaxBytes, MaxFiles: d.MaxFiles,
	}, nil
}

// available returns the drive's quota less the credit in res.
func (x *DriveState) available(res Reserved) tree.Room {
	return tree.Room{Bytes: unreserved(x.MaxBytes, res.Bytes), Files: unreserved(x.MaxFiles, res.Files)}
}

func unreserved(limit, reserved uint64) uint64 {
	if limit == 0 {
		return math.MaxUint64
	}
	return limit - min(limit, reserved)
}
