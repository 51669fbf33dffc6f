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

// Residence is what a group keeps for good about a drive that has moved to it or away. Tokens
// and blocks name the group that had the drive when they were made.
type Residence struct {
	Drive   meta.DriveID // 0 if there is no record
	Group   uint32       // that has the drive, or knows where it went next; 0 for this group
	Move    uint64       // the ID of its last move that this group knows of
	Earlier []uint32     // the groups that it has left

	// The drive keeps the RevokeAll of earlier groups, and is exempt from one before it came.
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

// ResidenceOf reads the record of a drive, which is zero if no move of it has involved this group.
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

// CheckResident returns errs.Moved for a drive that another group has, and errs.Unavailable
// while it is between two. It does not check that the drive exists.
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

// AnswersFor reports whether it is for a group to account for what chunk servers store under an owner.
func AnswersFor(v kv.View, group uint32, o chunk.Owner) (bool, error) {
	r, err := ResidenceOf(v, meta.DriveID(o.Drive))
	if r.Drive == 0 {
		return o.Group == group, err
	}
	return r.Group == 0, err
}

// blockFilter returns a test for blocks that this group may have given to another, or not yet
// received. It must not list their copies as surplus.
func blockFilter(v kv.View) (isForeign func(chunk.BlockID) (bool, error), _ error) {
	anyMoved := false
	scanErr := v.Scan(prefix(spaceResidence), end(prefix(spaceResidence)), func(_, _ []byte) bool {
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

// ListMoved changes the group of those drives that are listed under From; group 0.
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

// Handover is what a group's chunk.Roster must allow for after a move. Times are in Unix nanoseconds.
type Handover struct {
	Left    []meta.SessionID // these still use the grants that they had at Frozen
	Frozen  int64
	Resumed int64 // when sessions last appeared that earlier rosters lack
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

// ReadHandover leaves out the sessions whose grants have expired by now.
func ReadHandover(v kv.View, now int64) (h Handover, err error) {
	_, err = load(v, keyHandover(), &h)
	if now > h.Frozen+handoverLife {
		h.Left = nil
	}
	return h, err
}
