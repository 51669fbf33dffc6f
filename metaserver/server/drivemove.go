package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// These calls pass between the leaders that take part in a move. Each call can be repeated, because a
// caller that gets no reply cannot tell whether the call took effect.
const (
	callMoveState   = "MoveState"   // meta.GroupCall -> moveState
	callReceiveMove = "ReceiveMove" // receiveCall -> Empty
	callArrive      = "Arrive"      // handoverCall -> Empty
	callEndMove     = "EndMove"     // handoverCall -> Empty
	callListMoved   = "ListMoved"   // state.ListMoved -> Empty; group 0
)

// moveState is what one group of a move needs to know about the other.
type moveState struct {
	ID   uint64       // of the group's move, or 0
	Base meta.LayerID // see state.LayerBase
}

type receiveCall struct {
	Group uint32
	Batch *state.ReceiveMove
}

// handoverCall names a decided move to its target, which is Group.
type handoverCall struct {
	Group       uint32
	ID, Batches uint64
	Root        meta.DriveID // the family's first member
}

// moveLocks order one group's work on moves.
type moveLocks struct {
	running chan struct{} // holds a value while a move runs or is being settled
	taking  sync.Mutex    // held by takeOver, so that two calls do not both give the core the same sessions
}

// moveService moves drives between groups. metaserver/MOVES.md has the design and an example.
//
// A move has two parts. A transfer copies the family and decides the move, and may fail at any step. Then
// settle finishes whatever the group's state shows: it undoes an undecided move, and completes a decided
// move. Every leader also runs settle in the background, so a crash needs no code of its own.
//
// The source submits its entries with h.tasks, not with the caller's context. If a canceled caller
// stopped waiting for an entry, the entry could still be committed after settle had read the phase.
type moveService struct {
	replicas  *replicaSet
	router    *router
	writeLogs *writeLogService
}

// move serves meta.CallMoveDrive on the leader of the source.
func (s *moveService) move(ctx context.Context, q *meta.MoveDriveCall) (*meta.MoveDriveReply, error) {
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	} else if h.clusterVersion() < meta.GateDriveMoves {
		return nil, errOldCluster("moving a drive needs", meta.GateDriveMoves)
	}
	select {
	case h.moves.running <- struct{}{}:
		defer func() { <-h.moves.running }()
	case <-ctx.Done():
		return nil, contextError("drive.move", ctx)
	}
	if err := untilNotAgain(ctx, func() error { return s.settle(ctx, h) }); err != nil {
		return nil, err
	}
	if _, err := readBy(h.view, state.LiveDrive, q.Drive); err != nil || q.To == q.Group {
		return &meta.MoveDriveReply{}, err
	}
	t := &transfer{moveService: s, h: h, request: q}
	err = t.run(ctx)
	if t.left {
		h.log.Info("moved a drive", "group", h.id, "drive", uint64(q.Drive), "to", q.To, "records", t.reply.Records, "closed", t.reply.Closed)
	}
	settleErr := s.settle(ctx, h)
	if err == nil {
		err = settleErr
	}
	return &t.reply, err
}

// untilNotAgain repeats a step while it fails with errs.Again.
func untilNotAgain(ctx context.Context, step func() error) error {
	for {
		if err := step(); !errs.Is(err, errs.Again) || retry.Sleep(ctx, retryPause) != nil {
			return err
		}
	}
}

// finishAbandoned is a leader's background task. It settles a move whose caller or leader has gone, and lets a
// group that has gone back learn which drives have left it. It does nothing while a move is running here.
func (s *moveService) finishAbandoned(h *host) error {
	select {
	case h.moves.running <- struct{}{}:
		defer func() { <-h.moves.running }()
	default:
		return nil
	}
	err := s.settle(h.tasks, h)
	if err == nil {
		err = s.learnDepartures(h)
	}
	if errs.Is(err, errs.Again) {
		return nil
	}
	return err
}

// settle ends the group's move, if it has one. What that takes depends on the phase:
//
//   - A source in MoveCopying or MoveFrozen has not decided the move, and keeps the family.
//   - A source in MoveLeft tells the target and group 0, and purges its records of the family.
//   - A target cannot know the decision, so it asks the source. While the source still has the move,
//     settle returns errs.Again. The source ends a decided move only after the family has arrived, so a
//     target that is still in MoveReceiving by then discards its copy.
func (s *moveService) settle(ctx context.Context, h *host) error {
	move, err := read(h.view, state.ReadMove)
	if err != nil || move.Phase == state.NoMove {
		return err
	}
	switch move.Phase {
	case state.MoveFrozen:
		// Entries that were applied while the sessions were parked have failed, as if the sessions had
		// ended. The core must get those outcomes before it has the sessions again, or it would act on them.
		if err := h.awaitProposals(h.tasks); err != nil {
			return err
		}
		return takeOver(h, &state.AdvanceMove{ID: move.ID, From: state.MoveFrozen, To: state.NoMove})
	case state.MoveLeft:
		err = s.completeInOthers(ctx, h, &move)
	case state.MoveReceiving, state.MoveArrived:
		var source moveState
		if err := s.call(ctx, move.Peer, callMoveState, &meta.GroupCall{Group: move.Peer}, &source); err != nil || source.ID == move.ID {
			return cmp.Or[error](err, errs.E("", errs.Again, fmt.Sprintf("group %d is receiving a drive", h.id), nil))
		}
		if move.Phase == state.MoveReceiving {
			err = advance(h, &move, state.MoveDiscarding)
		}
	}
	if err == nil && (move.Phase == state.MoveLeft || move.Phase == state.MoveDiscarding) {
		if err = purge(ctx, h, &move); err == nil {
			err = purgeFreed(ctx, h, &move)
		}
	}
	if err == nil {
		err = advance(h, &move, state.NoMove)
	}
	if errs.Is(err, errs.Stale) { // a call from the source has changed the phase meanwhile
		return errs.E("", errs.Again, "", err)
	}
	return err
}

// awaitProposals returns once all entries that this leader has proposed so far are applied. It commits an
// entry behind them that has no effect: a ForgetFreed without any block.
func (h *host) awaitProposals(ctx context.Context) error {
	_, err := h.submit(ctx, &state.ForgetFreed{})
	return err
}

// advance commits the next phase of a move, and updates move.
func advance(h *host, move *state.DriveMove, to state.MovePhase) error {
	_, err := h.submit(h.tasks, &state.AdvanceMove{ID: move.ID, From: move.Phase, To: to, Batches: move.Batches})
	if err == nil {
		move.Phase = to
	}
	return err
}

// call calls the leader of another group, with a time limit. It reports a timeout as that group's failure,
// so that the client does not take this server for the one that failed.
func (s *moveService) call(ctx context.Context, group uint32, method string, call, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err := s.router.callGroup(ctx, group, method, call, reply)
	if err != nil && ctx.Err() != nil {
		return errs.E("", errs.Timeout, fmt.Sprintf("group %d does not answer", group), err).WithHint("follow `agentdrive status`, and run the command again")
	}
	return err
}

func handoverOf(move *state.DriveMove) *handoverCall {
	return &handoverCall{Group: move.Peer, ID: move.ID, Batches: move.Batches, Root: move.Members[0].Drive}
}

// completeInOthers tells the target and group 0 that a family has left the source. The target's move ends last.
// Backups refuse a group that has a move, so no backup finds the family in the target while group 0 still lists
// it under the source.
func (s *moveService) completeInOthers(ctx context.Context, h *host, move *state.DriveMove) error {
	if err := s.call(ctx, move.Peer, callArrive, handoverOf(move), &meta.Empty{}); err != nil {
		return err
	}
	if err := s.call(ctx, 0, callListMoved, &state.ListMoved{From: h.id, To: move.Peer, Drives: move.Drives()}, &meta.Empty{}); err != nil {
		return err
	}
	return s.call(ctx, move.Peer, callEndMove, handoverOf(move), &meta.Empty{})
}

// purge deletes the group's records of the family, one batch in each entry.
func purge(ctx context.Context, h *host, move *state.DriveMove) (err error) {
	for from := []byte{}; from != nil && err == nil; {
		var op *state.PurgeMove
		err = h.view(func(v kv.View) (err error) {
			op, from, err = move.NextPurge(v, from)
			return err
		})
		if err == nil && len(op.Keys) > 0 {
			_, err = h.submit(h.tasks, op)
		}
		if err == nil && ctx.Err() != nil {
			err = contextError("drive.move", ctx)
		}
	}
	return err
}

// purgeFreed takes the family's freed blocks, which purge leaves, off the group's queue.
func purgeFreed(ctx context.Context, h *host, move *state.DriveMove) error {
	for after := (tree.FreedKey{}); ctx.Err() == nil; {
		var op *state.ForgetFreed
		err := h.view(func(v kv.View) (err error) {
			op, after, err = move.NextFreedPurge(v, after)
			return err
		})
		if err == nil && len(op.Keys) > 0 {
			_, err = h.submit(h.tasks, op)
		}
		if err != nil || after == (tree.FreedKey{}) {
			return err
		}
	}
	return contextError("drive.move", ctx)
}

// takeOver commits op, which puts the parked records to use, and gives the core the sessions among them. The
// target calls it when the family arrives, and the source when it undoes a freeze.
func takeOver(h *host, op *state.AdvanceMove) error {
	h.moves.taking.Lock()
	defer h.moves.taking.Unlock()
	ev := core.TakeOver{Op: op}
	ev.Term, _ = h.group.IsLeading()
	err := h.view(func(v kv.View) error {
		if move, err := state.ReadMove(v); err != nil || move.ID != op.ID || move.Phase != op.From {
			return cmp.Or[error](err, errs.E("", errs.Stale, "the move is over", nil))
		}
		drives, sessions, in, err := state.Parked(v)
		ev.Sessions = sessions
		if err == nil {
			ev.Orphans, err = orphansIn(drives, func(d *state.DriveState) ([]tree.Orphan, error) { return orphansOf(in, d.Space(), true, math.MaxInt) })
		}
		return err
	})
	if err == nil {
		_, err = h.submitEvent(h.tasks, func(token core.Token) core.Event {
			ev.Token = token
			return ev
		})
	}
	return err
}

// state serves callMoveState. It reads as a confirmed leader, because a target discards its copy on this answer.
func (s *moveService) state(ctx context.Context, q *meta.GroupCall) (*moveState, error) {
	reply := new(moveState)
	return reply, s.replicas.confirmed(ctx, q.Group)(func(v kv.View) error {
		move, moveErr := state.ReadMove(v)
		base, err := state.LayerBase(v)
		reply.ID, reply.Base = move.ID, base
		return errors.Join(moveErr, err)
	})
}

// receive serves callReceiveMove in the target.
func (s *moveService) receive(ctx context.Context, q *receiveCall) (*meta.Empty, error) {
	h, err := s.replicas.led(q.Group)
	if err != nil {
		return nil, err
	} else if q.Batch == nil {
		return nil, errs.E("", errs.Invalid, "the call has no records", nil)
	}
	if err := requireSlices(ctx, h); err != nil {
		return nil, err
	}
	return s.replicas.inGroup(ctx, q.Group, q.Batch)
}

// arrive serves callArrive in the target. The source purges its records after this call, so the call succeeds
// only if the family is safe: it arrives now, or its Residence shows that it has arrived with this move.
func (s *moveService) arrive(ctx context.Context, q *handoverCall) (*meta.Empty, error) {
	h, err := s.replicas.led(q.Group)
	if err != nil {
		return nil, err
	}
	err = takeOver(h, &state.AdvanceMove{ID: q.ID, From: state.MoveReceiving, To: state.MoveArrived, Batches: q.Batches})
	if err == nil {
		h.env.Epochs.Note(0) // the rebalancer must count again, with the family's blocks
	}
	if !errs.Is(err, errs.Stale) {
		return &meta.Empty{}, err
	}
	r, err := readBy(s.replicas.confirmed(ctx, q.Group), state.ResidenceOf, q.Root)
	if err == nil && r.Move < q.ID {
		err = errs.E("", errs.Corrupt, fmt.Sprintf("group %d has lost a drive that was moving to it", q.Group), nil).WithHint("restore the cluster from a backup")
	}
	return &meta.Empty{}, err
}

// end serves callEndMove in the target.
func (s *moveService) end(ctx context.Context, q *handoverCall) (*meta.Empty, error) {
	_, err := s.replicas.inGroup(ctx, q.Group, &state.AdvanceMove{ID: q.ID, From: state.MoveArrived, To: state.NoMove})
	if errs.Is(err, errs.Stale) { // the move has ended already
		err = nil
	}
	return &meta.Empty{}, err
}

func (s *moveService) listMoved(ctx context.Context, op *state.ListMoved) (*meta.Empty, error) {
	return s.replicas.inGroup(ctx, 0, op)
}

// residence serves meta.CallResidence.
func (s *moveService) residence(ctx context.Context, q *meta.GroupDriveCall) (*meta.ResidenceReply, error) {
	return read(s.replicas.confirmed(ctx, q.Group), func(v kv.View) (*meta.ResidenceReply, error) {
		r, residenceErr := state.ResidenceOf(v, q.Drive)
		rollback, err := state.Rollback(v)
		givenUp, givenUpErr := state.PredatesGiveUp(v, q.Drive)
		_, loadErr := state.LoadDrive(v, q.Drive)
		return &meta.ResidenceReply{
			Earlier: r.Earlier, Away: r.Group != 0, Absent: r.Group != 0 || r.Drive == 0 && errs.Is(loadErr, errs.NotExist),
			Frozen: errs.Is(loadErr, errs.Unavailable), WentBack: rollback != state.SetRollback{}, GivenUp: givenUp,
		}, cmp.Or(residenceErr, givenUpErr, err)
	})
}
