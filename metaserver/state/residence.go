package state

import (
	"cmp"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Residence is a group's record of a drive that has moved into the group or out of it. The record is never
// deleted, because tokens and stored blocks go on naming the group that had the drive when they were made.
//
// For example, a drive moves from group 1 to group 2, and then to group 3. Group 1 has {Group: 2}, group 2
// has {Group: 3}, and group 3 has {Group: 0, Earlier: [1 2]}. A client whose token names group 1 is sent
// to group 2, and from there to group 3. Earlier tells a chunk server that the blocks which the drive
// wrote in groups 1 and 2 now belong to group 3.
type Residence struct {
	Drive   meta.DriveID // 0 if there is no record
	Group   uint32       // the group to which the drive went; 0 if the drive is in this group
	Move    uint64       // the ID of the drive's last move that this group knows of
	Earlier []uint32     // the groups that the drive has left

	// A RevokeAll voids the tokens of the drives that are in a group at that time. Revoked is the time
	// of the last RevokeAll that hit the drive in an earlier group, which still applies. Exempt is the
	// time of this group's last RevokeAll before the drive arrived, which does not apply.
	Revoked, Exempt uint64
}

// Wire codes the fields in order.
func (x *Residence) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.U32(&x.Group)
	c.U64(&x.Move)
	wire.List(c, &x.Earlier, (*wire.Coder).U32)
	c.U64(&x.Revoked)
	c.U64(&x.Exempt)
}

func keyResidence(d meta.DriveID) []byte { return key64(spaceResidence, uint64(d)) }

// ResidenceOf reads the record of a drive. The record is zero if the drive has never moved to or from this group.
func ResidenceOf(v kv.View, d meta.DriveID) (r Residence, err error) {
	_, err = load(v, keyResidence(d), &r)
	return r, err
}

// residenceAfter returns the record of a drive that is about to leave a group.
func residenceAfter(v kv.View, d meta.DriveID, group uint32) (Residence, error) {
	r, residenceErr := ResidenceOf(v, d)
	revoked, err := revokedAllUntil(v, d)
	r.Drive, r.Revoked, r.Exempt = d, revoked, 0
	if !slices.Contains(r.Earlier, group) {
		r.Earlier = append(r.Earlier, group)
	}
	return r, cmp.Or(residenceErr, err)
}

// revokedAllUntil returns the time of the last RevokeAll that concerns a drive.
func revokedAllUntil(v kv.View, d meta.DriveID) (uint64, error) {
	r, residenceErr := ResidenceOf(v, d)
	own, err := loadCounter(v, keyRevokedAll())
	if own == r.Exempt {
		own = 0
	}
	return max(own, r.Revoked), cmp.Or(residenceErr, err)
}

var errMoving = errs.E("", errs.Unavailable, "the drive is moving to another group", nil)

// CheckResident returns errs.Moved for a drive that another group has, and errs.Unavailable for a drive that
// is between two groups. It does not check that the drive exists.
func CheckResident(v kv.View, d meta.DriveID) error {
	_, isParked, parkedErr := v.Get(parked(keyDrive(d)))
	r, err := ResidenceOf(v, d)
	if err := cmp.Or(parkedErr, err); err != nil {
		return err
	}
	if isParked {
		if m, err := ReadMove(v); err != nil || m.Phase == MoveFrozen || m.Phase == MoveReceiving {
			return cmp.Or[error](err, errMoving)
		}
	}
	if r.Group != 0 {
		return meta.MovedError(r.Group)
	}
	return nil
}

// isAway reports whether CheckResident refuses a drive.
func isAway(v kv.View, d meta.DriveID) (bool, error) {
	err := CheckResident(v, d)
	if errs.Is(err, errs.Moved) || err == error(errMoving) {
		return true, nil
	}
	return false, err
}

// AnswersFor reports whether a group is responsible for the blocks that chunk servers store under the owner o.
// Only the responsible group may conclude from a missing record that such a block has leaked. That is the
// group which the owner names, unless the drive has moved: then it is the group that has the drive now.
func AnswersFor(v kv.View, group uint32, o chunk.Owner) (bool, error) {
	r, err := ResidenceOf(v, meta.DriveID(o.Drive))
	if r.Drive == 0 {
		return o.Group == group, err
	}
	return r.Group == 0, err
}

// blockFilter returns a function that reports whether a block may be another group's: the block is in a
// family that is frozen, has left or has not arrived yet, or it has no record in a group that has taken part
// in a move. The entries of the rebalancer and of conversions skip such blocks. They would otherwise list copies
// as surplus, and so have them deleted, although the other group's record counts on those copies.
func blockFilter(v kv.View) (isForeign func(chunk.BlockID) (bool, error), _ error) {
	anyMoved := false
	scanErr := v.Scan(prefix(spaceResidence), kv.PrefixEnd(prefix(spaceResidence)), func(_, _ []byte) bool {
		anyMoved = true
		return false
	})
	m, err := ReadMove(v)
	if m.Phase == MoveCopying || m.Phase == MoveArrived {
		m.Members = nil
	}
	moving := newMemberSet(m.Members)
	return func(id chunk.BlockID) (bool, error) {
		if !anyMoved && len(m.Members) == 0 {
			return false, nil
		}
		rec, ok, err := tree.Block(v, id)
		return !ok || moving.hasLayer(rec.Layer), err
	}, cmp.Or(scanErr, err)
}

// ListMoved is the entry of group 0 that lists Drives under the group To. It changes only the drives that are
// still listed under From, so it can be repeated.
type ListMoved struct {
	From, To uint32
	Drives   []meta.DriveID
}

// Wire codes the fields in order.
func (x *ListMoved) Wire(c *wire.Coder) {
	c.U32(&x.From)
	c.U32(&x.To)
	wire.List(c, &x.Drives, wire.Uint[meta.DriveID])
}

func (x *ListMoved) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	drives, err := Drives(tx)
	moved := slices.Sorted(slices.Values(x.Drives))
	for _, d := range drives {
		if _, found := slices.BinarySearch(moved, d.ID); found && d.Group == x.From && err == nil {
			d.Group = x.To
			store(tx, keyDriveName(d.Name), &d)
		}
	}
	return nil, err
}

// Handover keeps the block grants of moved sessions valid. A chunk.Roster voids the grant of every session that
// it does not list, and a move removes sessions from the source although they have not ended. So the source's
// rosters go on listing Left until those grants have expired. The target's older rosters lack the sessions too,
// so the grants that it issues just after Resumed expire late enough to be exempt from those rosters.
//
// Times are in Unix nanoseconds.
type Handover struct {
	Left    []meta.SessionID // sessions that have left, and may still use the grants that they had at Frozen
	Frozen  int64            // when this group last froze a family
	Resumed int64            // when this group last unparked sessions
}

// Wire codes the fields in order.
func (x *Handover) Wire(c *wire.Coder) {
	wire.List(c, &x.Left, wire.Uint[meta.SessionID])
	c.I64(&x.Frozen)
	c.I64(&x.Resumed)
}

// handoverLife outlasts a block grant, in nanoseconds.
const handoverLife = 120e9

func keyHandover() []byte { return append(prefix(spaceCounter), "handover"...) }

// ReadHandover reads the group's Handover, without the sessions whose grants have expired by now.
func ReadHandover(v kv.View, now int64) (h Handover, err error) {
	_, err = load(v, keyHandover(), &h)
	if now > h.Frozen+handoverLife {
		h.Left = nil
	}
	return h, err
}
