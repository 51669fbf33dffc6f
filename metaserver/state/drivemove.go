package state

import (
	"cmp"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// A family moves from a source group to a target group. MOVES.md has the design. The source alone
// decides, by entering MoveLeft.

// MovePhase says how far a group's part in a move has come.
type MovePhase uint8

// The phases of the source, and then those of the target.
const (
	NoMove      MovePhase = iota
	MoveCopying           // it serves the family
	MoveFrozen            // nobody does
	MoveLeft              // it is the target's, and its records here are being purged
	MoveReceiving
	MoveArrived
	MoveDiscarding
)

// DriveMove is a group's record of the one move that it takes part in.
type DriveMove struct {
	ID      uint64 // above that of the family's last move
	Phase   MovePhase
	Peer    uint32       // the other group
	Base    meta.LayerID // the target numbers the members' layers from Base+1; 0 if an outdated copy is given up
	Members []Member     // by their layers in this group, ascending
	Batches uint64       // that the target has received; in the source, from MoveLeft on
}

// Wire codes the fields in order.
func (x *DriveMove) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	wire.Uint(c, &x.Phase)
	c.U32(&x.Peer)
	wire.Uint(c, &x.Base)
	wireMembers(c, &x.Members)
	c.U64(&x.Batches)
}

// Drives lists the drives of the members.
func (x *DriveMove) Drives() (ids []meta.DriveID) {
	for _, m := range x.Members {
		ids = append(ids, m.Drive)
	}
	return ids
}

func keyMove() []byte { return append(prefix(spaceCounter), "drive-move"...) }

// ReadMove reads the group's move, whose phase may be NoMove.
func ReadMove(v kv.View) (m DriveMove, err error) {
	_, err = load(v, keyMove(), &m)
	return m, err
}

// moveIn returns errs.Stale unless the group is in that move, and in one of the phases.
func moveIn(v kv.View, id uint64, phases ...MovePhase) (DriveMove, error) {
	m, err := ReadMove(v)
	if err == nil && (m.ID != id || !slices.Contains(phases, m.Phase)) {
		err = errs.E("", errs.Stale, "the move was given up", nil).WithHint("run the command again")
	}
	return m, err
}

// layerHeadroom is how many layers either group may create while a move begins or runs.
const layerHeadroom = 1 << 20

// LayerBase returns the least DriveMove.Base that suits this group.
func LayerBase(v kv.View) (meta.LayerID, error) {
	last, err := loadCounter(v, keyLastLayer())
	return meta.LayerID(last + layerHeadroom), err
}

// checkCurrent refuses a group that has gone back, until an operator has accepted that.
func checkCurrent(v kv.View, group uint32) error {
	rollback, err := Rollback(v)
	if err == nil && rollback.Pending() {
		err = errs.E("", errs.Refused, fmt.Sprintf("the metadata of group %d is outdated", group), nil).WithHint("follow `agentdrive status`")
	}
	return err
}

// checkIdle returns errs.Again if the group's move will end by itself soon, or is of this peer.
func checkIdle(v kv.View, group, peer uint32) error {
	switch m, err := ReadMove(v); {
	case err != nil:
		return err
	case m.Phase == NoMove:
		return nil
	case m.Phase == MoveCopying || m.Phase == MoveReceiving && m.Peer != peer:
		return errs.E("", errs.Busy, fmt.Sprintf("group %d is busy with another move", group), nil).WithHint("try again when that has ended")
	}
	return errs.E("", errs.Again, fmt.Sprintf("group %d is finishing another move", group), nil)
}

// BeginMove starts to move the family of a drive; source.
type BeginMove struct {
	ID    uint64
	Drive meta.DriveID
	To    uint32
	Base  meta.LayerID
}

// Wire codes the fields in order.
func (x *BeginMove) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	wire.Uint(c, &x.Drive)
	c.U32(&x.To)
	wire.Uint(c, &x.Base)
}

func (x *BeginMove) apply(m *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	members, err := familyOfDrive(tx, x.Drive)
	if err == nil && x.Base != 0 {
		err = checkMovable(tx, members)
	}
	if err == nil && x.Base != 0 { // an outdated copy can be given up at any time
		err = checkCurrent(tx, m.Group)
	}
	if err != nil {
		return nil, err
	}
	if err := checkIdle(tx, m.Group, x.To); err != nil {
		return nil, err
	}
	root, err := ResidenceOf(tx, members[0].Drive)
	if err == nil {
		store(tx, keyMove(), &DriveMove{ID: max(x.ID, root.Move+1), Phase: MoveCopying, Peer: x.To, Base: x.Base, Members: members})
	}
	return nil, err
}

// FreezeMove parks the catalog and the sessions of the members, which ends all changes to them; source.
type FreezeMove struct {
	ID      uint64
	Members []Member // those that the family has had since BeginMove
}

// Wire codes the fields in order.
func (x *FreezeMove) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	wireMembers(c, &x.Members)
}

// Check returns what applying x would. errs.Again: the obstacle should pass.
func (x *FreezeMove) Check(v kv.View) error {
	move, err := moveIn(v, x.ID, MoveCopying)
	if err != nil {
		return err
	}
	members, familyErr := familyMembers(v, move.Members[0].Layer)
	logs, logsErr := WriteLogs(v)
	merges, err := Merges(v)
	if err = cmp.Or(familyErr, logsErr, err); err == nil && move.Base != 0 {
		err = checkMovable(v, members)
	}
	if err != nil {
		return err
	}
	set := newMemberSet(x.Members)
	switch {
	case slices.ContainsFunc(members, func(m Member) bool { return !set.hasLayer(m.Layer) }):
		return errs.E("", errs.Again, "forks are being created all the time", nil).WithHint("pause that, and try again")
	case slices.ContainsFunc(merges, func(m Merge) bool { return set.drives[m.Drive] }):
		return errs.E("", errs.Again, mergeInProgress, nil).WithHint("try again when it has ended")
	case slices.ContainsFunc(logs, func(l WriteLogState) bool { return l.IsOpen() && set.drives[l.Drive] }):
		return errs.E("", errs.Again, "a mount has not closed its write log", nil).WithHint("follow `agentdrive status`, and try again")
	}
	return nil
}

func (x *FreezeMove) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	if err := x.Check(tx); err != nil {
		return nil, err
	}
	move, moveErr := ReadMove(tx)
	handover, handoverErr := ReadHandover(tx, st.Now)
	compacted, reservedErr := tree.ReservedFor(tx)
	set := newMemberSet(x.Members)
	keys, sessions, err := set.activeKeys(tx)
	if err := cmp.Or(moveErr, handoverErr, reservedErr, err); err != nil {
		return nil, err
	}
	if set.hasLayer(compacted) { // the batch can no longer be published, and the target must delete its blocks
		if err := tree.Reserve(tx, st, tree.Reservation{}); err != nil {
			return nil, err
		}
	}
	move.Phase, move.Members = MoveFrozen, x.Members
	handover.Left, handover.Frozen = append(handover.Left, sessions...), st.Now
	slices.Sort(handover.Left)
	handover.Left = slices.Compact(handover.Left)
	store(tx, keyMove(), &move)
	store(tx, keyHandover(), &handover)
	return nil, park(tx, keys)
}

// AdvanceMove changes the phase of a move, if it is still From.
type AdvanceMove struct {
	ID       uint64
	From, To MovePhase
	Batches  uint64 // for MoveLeft and MoveArrived: how many the source has sent
}

// Wire codes the fields in order.
func (x *AdvanceMove) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	wire.Uint(c, &x.From)
	wire.Uint(c, &x.To)
	c.U64(&x.Batches)
}

func (x *AdvanceMove) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	move, err := moveIn(tx, x.ID, x.From)
	if err != nil {
		return nil, err
	}
	switch [2]MovePhase{x.From, x.To} {
	case [2]MovePhase{MoveFrozen, MoveLeft}:
		move.Batches, err = x.Batches, move.leave(tx, m.Group)
	case [2]MovePhase{MoveFrozen, NoMove}:
		err = resume(tx, st)
	case [2]MovePhase{MoveReceiving, MoveArrived}:
		err = move.arrive(tx, st, x.Batches)
	case [2]MovePhase{MoveReceiving, MoveDiscarding}:
	case [2]MovePhase{MoveCopying, NoMove}, [2]MovePhase{MoveLeft, NoMove}, [2]MovePhase{MoveArrived, NoMove}, [2]MovePhase{MoveDiscarding, NoMove}:
	default:
		err = errs.E("", errs.Invalid, fmt.Sprintf("a move cannot go from phase %d to %d", x.From, x.To), nil)
	}
	move.Phase = x.To
	if err == nil && x.To == NoMove {
		tx.Delete(keyMove())
	} else if err == nil {
		store(tx, keyMove(), &move)
	}
	return nil, err
}

func (x *DriveMove) leave(tx kv.Tx, group uint32) error {
	for _, m := range x.Members {
		r, err := residenceAfter(tx, m.Drive, group)
		if err != nil {
			return err
		}
		r.Group, r.Move = x.Peer, x.ID
		store(tx, keyResidence(m.Drive), &r)
	}
	return nil
}

func (x *DriveMove) arrive(tx kv.Tx, st tree.Stamp, batches uint64) error {
	if x.Batches != batches {
		return errs.E("", errs.Corrupt, fmt.Sprintf("the group has %d of the %d parts of a moved drive", x.Batches, batches), nil)
	}
	for _, m := range x.Members {
		r, residenceErr := ResidenceOf(tx, m.Drive)
		exempt, err := loadCounter(tx, keyRevokedAll())
		if err := cmp.Or(residenceErr, err); err != nil {
			return err
		}
		r.Group, r.Move, r.Exempt = 0, x.ID, exempt
		store(tx, keyResidence(m.Drive), &r)
	}
	return resume(tx, st)
}

// resume puts the parked records to use.
func resume(tx kv.Tx, st tree.Stamp) error {
	handover, err := ReadHandover(tx, st.Now)
	if err != nil {
		return err
	}
	handover.Resumed = st.Now
	store(tx, keyHandover(), &handover)
	return unpark(tx)
}

// Parked returns the drives and sessions that would appear if the group put its parked records to
// use, and the state in which to read them.
func Parked(v kv.View) (drives []DriveState, sessions []Session, in kv.View, err error) {
	drivesErr := scanRecords(v, parked(prefix(spaceDrive)), func(d *DriveState) bool {
		drives = append(drives, *d)
		return true
	})
	err = scanRecords(v, parked(prefix(spaceSession)), func(s *Session) bool {
		sessions = append(sessions, *s)
		return true
	})
	if err := cmp.Or(drivesErr, err); err != nil {
		return nil, nil, nil, err
	}
	overlay := kv.NewOverlay(v)
	return drives, sessions, overlay, unpark(overlay)
}

// PurgeMove deletes records of a family that has left, or that will not arrive.
type PurgeMove struct {
	ID   uint64
	Keys [][]byte
}

// Wire codes the fields in order.
func (x *PurgeMove) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	wire.List(c, &x.Keys, (*wire.Coder).Bytes)
}

// NextPurge finds some records from a key on. It returns where to continue, or nil at the end.
func (x *DriveMove) NextPurge(v kv.View, from []byte) (op *PurgeMove, next []byte, err error) {
	op = &PurgeMove{ID: x.ID}
	size := 0
	next, err = newMemberSet(x.Members).walk(v, from, func(key, _ []byte) (bool, error) {
		if size += len(key); size > batchBytes || len(op.Keys) == batchRecords {
			return false, nil
		}
		op.Keys = append(op.Keys, slices.Clone(key))
		return true, nil
	})
	return op, next, err
}

func (x *PurgeMove) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	move, err := moveIn(tx, x.ID, MoveLeft, MoveDiscarding)
	set := newMemberSet(move.Members)
	for i := 0; i < len(x.Keys) && err == nil; i++ {
		err = set.write(tx, st, x.Keys[i], nil)
	}
	return nil, err
}
