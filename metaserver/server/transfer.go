package server

import (
	"context"
	"fmt"
	"time"

	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/store"
)

const (
	// maxUnread bounds the keys that the group may write between two batches. Beyond it the watch loses
	// keys, and the move is given up.
	maxUnread = 2 << 20
	// freezePatience is how long a move waits for the obstacles to a freeze to pass. A dead mount is such
	// an obstacle until its session expires, so this is longer than a session's lifetime.
	freezePatience = 30 * time.Second
	// frozenPatience is how long the target may take for one batch while the family is frozen. Mounts
	// are waiting then, so a slower target makes the source undo the move.
	frozenPatience = 750 * time.Millisecond
)

// transfer is one attempt of the source's leader to hand a family to the target. It does not clean up after
// itself: whether it succeeds or fails, moveService.settle ends the move.
type transfer struct {
	*moveService
	h       *host
	request *meta.MoveDriveCall

	term   uint64 // in which the attempt began
	copier *state.MoveCopier
	watch  *store.Watch // reports the keys that the group writes during the copy
	left   bool         // the move is decided
	reply  meta.MoveDriveReply
}

// run copies the family while it is in use, freezes it, copies the last changes, and decides the move.
func (t *transfer) run(ctx context.Context) error {
	h := t.h
	t.term, _ = h.group.IsLeading()
	if err := t.begin(ctx); err != nil {
		return err
	}
	t.watch = h.group.Watch(nil, maxUnread)
	defer t.watch.Close()
	for t.copier.Scanning() {
		if err := t.step(ctx, callTimeout); err != nil {
			return err
		}
	}
	began, err := t.freeze(ctx)
	if err != nil {
		return err
	}
	for more := true; more; more = !t.copier.CaughtUp() {
		if err := t.step(h.tasks, frozenPatience); err != nil {
			return err
		}
	}
	move := t.copier.Move()
	move.Phase = state.MoveFrozen
	if err := advance(h, move, state.MoveLeft); err != nil {
		return err
	}
	t.left = true
	_ = t.call(h.tasks, move.Peer, callArrive, handoverOf(move), &meta.Empty{}) // if this fails, settle repeats the call
	t.reply.Closed = time.Since(began)
	return nil
}

// begin commits BeginMove. It first checks all that can be known in advance, so that a move which cannot
// succeed fails before anything is copied.
func (t *transfer) begin(ctx context.Context) error {
	h, q := t.h, t.request
	members, err := readBy(h.view, state.MovableFamily, q.Drive)
	if err != nil {
		return err
	}
	if err := t.checkCluster(ctx); err != nil {
		return err
	}
	if err := requireSlices(ctx, h); err != nil {
		return err
	}
	if err := giveUp(h, &state.DriveMove{Members: members}, nil); err != nil && !errs.Is(err, errs.Again) {
		return err
	}
	var target moveState
	if err := t.call(ctx, q.To, callMoveState, &meta.GroupCall{Group: q.To}, &target); err != nil {
		return err
	}
	base, err := read(h.view, state.LayerBase)
	if err != nil {
		return err
	}
	op := &state.BeginMove{ID: uint64(h.clock.Now().UnixNano()), Drive: q.Drive, To: q.To, Base: max(base, target.Base)}
	if _, err := h.submit(h.tasks, op); err != nil {
		return err
	}
	move, err := read(h.view, state.ReadMove)
	if err == nil && move.Phase != state.MoveCopying {
		err = h.leadingError() // another leader has undone the move
	}
	t.copier = state.NewMoveCopier(h.id, move)
	return err
}

// checkCluster checks that the target exists, that all chunk servers can serve a drive that has moved, and
// that the source is not rebalancing.
func (t *transfer) checkCluster(ctx context.Context) error {
	w, err := t.h.workerWithMap(ctx, true)
	if err != nil {
		return err
	}
	if t.request.To == 0 || int(t.request.To) > w.Map.Groups {
		return errs.E("", errs.Invalid, fmt.Sprintf("there is no group %d; the last is %d", t.request.To, w.Map.Groups), nil).
			WithHint("add groups with `agentdrive cluster set --groups N`")
	}
	for _, s := range w.Map.ChunkServers {
		if err := w.Ask(ctx, s.ID, func(ctx context.Context, c *chunkclient.Client) error { return c.CheckAdopts(ctx) }); err != nil {
			return errs.E("", errs.Refused, fmt.Sprintf("chunkserver %d is down or too old", s.ID), err).WithHint("start, upgrade or remove it")
		}
	}
	return untilNotAgain(ctx, func() error { return t.checkBalanced(ctx) })
}

// checkBalanced refuses a move while the source has blocks to rebalance. A chunk server that is being removed
// waits until each group has reported that it keeps no blocks there. Blocks that went from a group that has not
// reported yet to a group that has would be missed.
func (t *transfer) checkBalanced(ctx context.Context) error {
	m, err := t.h.env.Cluster.Map(ctx, false)
	switch progress := t.h.loops.Rebalancer.Progress(); {
	case err != nil:
		return err
	case !t.h.isLeading():
		return t.h.leadingError()
	case progress.Epoch != m.Epoch():
		t.h.loops.Report(new(meta.GroupReply)) // asking for a report makes the rebalancer count
		return errs.E("", errs.Again, "the group is counting its blocks", nil).WithHint("try again")
	case progress.Blocks > 0:
		return errs.E("", errs.Busy, "the group's blocks are being rebalanced", nil).WithHint("run `agentdrive status --wait --for balanced`, and try again")
	}
	return nil
}

// step sends the next batch to the target, if there is anything to send. patience bounds the call.
func (t *transfer) step(ctx context.Context, patience time.Duration) error {
	if term, _ := t.h.group.IsLeading(); term != t.term || ctx.Err() != nil {
		return errs.E("drive.move", errs.NotLeader, "the move was interrupted", ctx.Err())
	}
	first := t.copier.Move().Batches == 0
	v, written, complete, err := t.watch.View()
	if err != nil {
		return err
	}
	batch, err := t.copier.Next(v, written)
	v.Release()
	if !complete && !first {
		return state.ErrTooBusy
	} else if err != nil || batch == nil {
		return err
	}
	t.reply.Records += uint64(len(batch.Set) + len(batch.Delete))
	return untilNotAgain(ctx, func() error { // the target may still be discarding an earlier attempt
		ctx, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		return t.call(ctx, t.request.To, callReceiveMove, &receiveCall{t.request.To, batch}, &meta.Empty{})
	})
}

// freeze commits FreezeMove, and returns the time at which the mounts began to wait. Until the freeze succeeds it
// keeps copying changes, so that little is left to copy while the mounts wait. An open write log prevents a
// freeze, so freeze also asks the family's mounts to close their logs.
func (t *transfer) freeze(ctx context.Context) (began time.Time, _ error) {
	move := t.copier.Move()
	defer func() {
		for _, id := range move.Drives() {
			t.writeLogs.closing.Delete(id)
		}
	}()
	for deadline := time.Now().Add(freezePatience); ; {
		if err := t.catchUp(ctx); err != nil {
			return began, err
		}
		for _, id := range move.Drives() {
			t.writeLogs.closing.Store(id, true)
		}
		op := &state.FreezeMove{ID: move.ID, Members: move.Members}
		err := t.checkBalanced(ctx)
		if err == nil {
			err = t.h.view(op.Check)
		}
		began = time.Now()
		if err == nil {
			err = giveUp(t.h, move, op)
		}
		if !errs.Is(err, errs.Again) || began.After(deadline) || retry.Sleep(ctx, logPoll) != nil {
			return began, err
		}
	}
}

// catchUp sends batches until the backlog is empty. It concludes that the drive changes too fast once the move
// has sent twice as many batches as before the call, and freezePatience has passed too.
func (t *transfer) catchUp(ctx context.Context) error {
	move := t.copier.Move()
	for limit, deadline := 2*move.Batches, time.Now().Add(freezePatience); ; {
		if err := t.step(ctx, callTimeout); err != nil || t.copier.CaughtUp() {
			return err
		} else if move.Batches > limit && time.Now().After(deadline) {
			return state.ErrTooBusy
		}
	}
}

// giveUp has the core disconnect the sessions of a move and commit op, which parks them. If op is nil, the core
// only checks that all those sessions can follow the move.
func giveUp(h *host, move *state.DriveMove, op state.Internal) error {
	_, err := h.submitEvent(h.tasks, func(token core.Token) core.Event { return core.GiveUp{Token: token, Drives: move.Drives(), Op: op} })
	return err
}
