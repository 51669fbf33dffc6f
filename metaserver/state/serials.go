package state

import (
	"cmp"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// RevokeSerials refuses a drive's tokens with serial numbers up to Last, for good.
type RevokeSerials struct {
	Drive meta.DriveID
	Last  int64
}

// Wire codes the fields in order.
func (x *RevokeSerials) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.I64(&x.Last)
}

// keyRevokedSerial is restored and dropped with the drive's other revocations.
func keyRevokedSerial(d meta.DriveID) []byte { return key64(spaceRevoked, uint64(d)) }

// NextSerial returns the lowest serial number that is not revoked.
func NextSerial(v kv.View, d meta.DriveID) (int64, error) {
	last, err := loadCounter(v, keyRevokedSerial(d))
	if err != nil {
		return 0, err
	}
	all, err := loadCounter(v, keyRevokedAll()) // a serial number is at least its time in milliseconds
	return max(meta.MinSerial, int64(last)+1, int64(all/1e6)+1), err
}

func (x *RevokeSerials) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	d, driveErr := LoadDrive(tx, x.Drive)
	next, err := NextSerial(tx, x.Drive)
	if err = cmp.Or(driveErr, err); err == nil && !d.Dropped && x.Last >= next {
		storeCounter(tx, keyRevokedSerial(x.Drive), uint64(x.Last))
	}
	return nil, err
}

// revokeEarlierSerials fences the earlier holders of a volume when a later one opens a session,
// even those that group 0 has forgotten.
func (m *Machine) revokeEarlierSerials(tx kv.Tx, st tree.Stamp, s *Session) error {
	if m.version < meta.GateIncarnations || !meta.IsSerial(s.Token.Issued) {
		return nil
	}
	_, err := (&RevokeSerials{Drive: s.Drive, Last: s.Token.Issued - 1}).apply(m, tx, st)
	return err
}

// SerialsInUse returns the tokens of a drive's sessions by serial number, if they have one.
func SerialsInUse(v kv.View, d meta.DriveID) (map[int64]meta.TokenID, error) {
	tokens := map[int64]meta.TokenID{}
	return tokens, scanRecords(v, prefix(spaceSession), func(s *Session) bool {
		if s.Drive == d && meta.IsSerial(s.Token.Issued) {
			tokens[s.Token.Issued] = s.Token.ID
		}
		return true
	})
}
