package state

import (
	"cmp"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// SetLimits changes the rate limits of a drive and of its snapshots. It is also the stored record.
type SetLimits struct {
	Drive meta.DriveID
	meta.Limits
	KeepOps, KeepBandwidth bool // that limit stays as it is
}

// Wire codes the fields in order.
func (x *SetLimits) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.U64(&x.MaxOps)
	c.U64(&x.MaxBandwidth)
	c.Bool(&x.KeepOps)
	c.Bool(&x.KeepBandwidth)
}

func keyLimits(d meta.DriveID) []byte { return key64(spaceLimits, uint64(d)) }

func (x *SetLimits) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	_, driveErr := LiveDrive(tx, x.Drive)
	snapshots, listErr := Snapshots(tx, x.Drive)
	limits, err := LimitsOf(tx, x.Drive)
	if err := cmp.Or(driveErr, listErr, err); err != nil {
		return nil, err
	}
	if !x.KeepOps {
		limits.MaxOps = x.MaxOps
	}
	if !x.KeepBandwidth {
		limits.MaxBandwidth = x.MaxBandwidth
	}
	storeLimits(tx, x.Drive, limits)
	for _, s := range snapshots {
		if reader, err := LoadDrive(tx, s.Reader); err == nil && !reader.Dropped {
			storeLimits(tx, s.Reader, limits)
		} else if err != nil && !errs.Is(err, errs.NotExist) { // it exists from its first mount on
			return nil, err
		}
	}
	return nil, nil
}

func storeLimits(tx kv.Tx, d meta.DriveID, limits meta.Limits) {
	if limits == (meta.Limits{}) {
		tx.Delete(keyLimits(d))
	} else {
		store(tx, keyLimits(d), &SetLimits{Drive: d, Limits: limits})
	}
}

func copyLimits(tx kv.Tx, from, to meta.DriveID) error {
	limits, err := LimitsOf(tx, from)
	if limits != (meta.Limits{}) {
		storeLimits(tx, to, limits)
	}
	return err
}

// LimitsOf reads a drive's rate limits.
func LimitsOf(v kv.View, d meta.DriveID) (meta.Limits, error) {
	var rec SetLimits
	_, err := load(v, keyLimits(d), &rec)
	return rec.Limits, err
}

// AllLimits reads the rate limits of the group's drives that have any.
func AllLimits(v kv.View) (map[meta.DriveID]meta.Limits, error) {
	all := map[meta.DriveID]meta.Limits{}
	err := scanRecords(v, prefix(spaceLimits), func(rec *SetLimits) bool {
		all[rec.Drive] = rec.Limits
		return true
	})
	return all, err
}
