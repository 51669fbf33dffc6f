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

// A move hands a family, which is a drive with its snapshots and forks, from a source group to a target
// group. The two groups have separate Raft logs, so no entry can change both. As in a two-phase commit,
// a single entry therefore decides the move: the source's change from MoveFrozen to MoveLeft. A move
// that is interrupted before that entry is undone, and a move that is interrupted after it is completed.
//
// The phases of a move that succeeds are:
//
//	source       target         the family is served by
//	MoveCopying  MoveReceiving  the source
//	MoveFrozen   MoveReceiving  nobody
//	MoveLeft     MoveReceiving  nobody
//	MoveLeft     MoveArrived    the target
//	NoMove       NoMove         the target
//
// This file has the entries that change the phase. movekeys.go says which records belong to a family,
// and movecopy.go copies them. metaserver/MOVES.md has the design and an example.

// MovePhase says how far a group's part in a move has come.
type MovePhase uint8

// The phases of the source, and then those of the target.
const (
	NoMove         MovePhase = iota
	MoveCopying              // the source serves the family while its records are copied
	MoveFrozen               // the source has stopped serving, and copies the last changes
	MoveLeft                 // the family is the target's; the source purges its own records
	MoveReceiving            // the target stores the records, and does not use them yet
	MoveArrived              // the target serves the family, and waits until group 0 lists it there
	MoveDiscarding           // the move was undone; the target purges what it has received
)

// DriveMove is a group's record of its current move. A group takes part in one move at a time.
type DriveMove struct {
	ID      uint64 // higher than the ID of the family's previous move
	Phase   MovePhase
	Peer    uint32       // the other group
	Base    meta.LayerID // the target numbers the members' layers from Base+1; 0 if the source only gives up an outdated copy
	Members []Member     // with the numbers that their layers have in this group, ascending
	Batches uint64       // how many batches the target has received; the source records that with MoveLeft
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

// moveIn returns the group's move if that has the given ID and is in one of the phases, and otherwise
// errs.Stale. This check makes the late or repeated entries of an earlier attempt harmless.
func moveIn(v kv.View, id uint64, phases ...MovePhase) (DriveMove, error) {
	m, err := ReadMove(v)
	if err == nil && (m.ID != id || !slices.Contains(phases, m.Phase)) {
		err = errs.E("", errs.Stale, "the move was given up", nil).WithHint("run the command again")
	}
	return m, err
}

// layerHeadroom is how many layers either group may create while a move begins or runs. The family's
// new layer numbers start that far above the last layer of both groups, so that no new drive or fork
// gets one of them meanwhile.
const layerHeadroom = 1 << 20

// LayerBase returns the least DriveMove.Base that suits this group.
func LayerBase(v kv.View) (meta.LayerID, error) {
	last, err := loadCounter(v, keyLastLayer())
	return meta.LayerID(last + layerHeadroom), err
}

// checkCurrent refuses a move in a group that has gone back to an older state, until an operator has
// accepted the loss. Such a group may have forgotten earlier moves.
func checkCurrent(v kv.View, group uint32) error {
	rollback, err := Rollback(v)
	if err == nil && rollback.Pending() {
		err = errs.E("", errs.Refused, fmt.Sprintf("the metadata of group %d is outdated", group), nil).WithHint("follow `agentdrive status`")
	}
	return err
}

// checkIdle returns nil if the group has no move. It returns errs.Busy for a move that may go on copying
// for a long time, and errs.Again for a move that is only being finished. A target that is still
// receiving from peer counts as finishing: peer has begun a new move, so it has given up the old move.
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

// BeginMove is the source's entry that starts to move the family of Drive to the group To. With a Base
// of 0 nothing is copied, and the source only gives up an outdated copy: see NoteDepartures.Outdated.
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

// FreezeMove is the source's entry that ends all changes to the family. It parks the family's active
// records, so that no later entry finds the drives or their sessions.
type FreezeMove struct {
	ID      uint64
	Members []Member // every member that the family has had since BeginMove, even if it is deleted by now
}

// Wire codes the fields in order.
func (x *FreezeMove) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	wireMembers(c, &x.Members)
}

// Check returns the error that applying x would return. The leader calls it first, so as not to disconnect
// the mounts for a freeze that will fail. errs.Again means that the obstacle should pass by itself.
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
	if set.hasLayer(compacted) {
		// A compaction of the family is running. Its new blocks can no longer be published here, so they
		// are freed, and the freed records travel to the target, which deletes the blocks.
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

// AdvanceMove changes the phase of the group's move from From to To. It fails with errs.Stale if the move
// has another ID or phase.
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

// leave records in the source that each member is now in the target, so that clients are sent there.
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

// arrive makes the target serve the family. batches is how many batches the source has sent. The target
// has fewer only if it has lost committed entries.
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

// resume puts the parked records to use: in the target when the family arrives, and in the source when
// it undoes a freeze.
func resume(tx kv.Tx, st tree.Stamp) error {
	handover, err := ReadHandover(tx, st.Now)
	if err != nil {
		return err
	}
	handover.Resumed = st.Now
	store(tx, keyHandover(), &handover)
	return unpark(tx)
}

// Parked returns the parked drives and sessions, and a view of the state as it will be once they are in
// use. The leader needs them before it proposes the entry that unparks them, because its core must know
// the sessions by the time that entry is applied.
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

// PurgeMove deletes some records of a family: in the source after the family has left, and in the target
// after the move was undone. Keys that are not the family's are ignored.
type PurgeMove struct {
	ID   uint64
	Keys [][]byte
}

// Wire codes the fields in order.
func (x *PurgeMove) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	wire.List(c, &x.Keys, (*wire.Coder).Bytes)
}

// NextPurge returns an entry that deletes the family's next records, starting at the key from. next is
// where to continue, or nil at the end. The entry can be empty although next is not nil.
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
