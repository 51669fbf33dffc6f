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
	// maxUnread bounds the keys that a group may write during one step of a copy.
	maxUnread = 2 << 20
	// freezePatience is how long a move waits for a moment to freeze. It outlasts the session of a dead mount.
	freezePatience = 30 * time.Second
	// frozenPatience is how long mounts wait for the target to take one batch, before the move is undone.
	frozenPatience = 750 * time.Millisecond
)

// transfer is one attempt of a source's leader to hand a family over. Whatever it leaves is for moveService.settle.
type transfer struct {
	*moveService
	h       *host
	request *meta.MoveDriveCall

	term   uint64
	copier *state.MoveCopier
	watch  *store.Watch
	left   bool
	reply  meta.MoveDriveReply
}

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
	_ = t.call(h.tasks, move.Peer, callArrive, handoverOf(move), &meta.Empty{}) // settle repeats it
	t.reply.Closed = time.Since(began)
	return nil
}

// begin refuses what it can before anything is recorded.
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
		err = h.leadingError() // another leader has undone it
	}
	t.copier = state.NewMoveCopier(h.id, move)
	return err
}

// checkCluster checks the target's number, and that all chunk servers can serve a drive that has moved.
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

// checkBalanced keeps blocks from changing their group while a chunk server waits for each group to leave it.
func (t *transfer) checkBalanced(ctx context.Context) error {
	m, err := t.h.env.Cluster.Map(ctx, false)
	switch progress := t.h.loops.Rebalancer.Progress(); {
	case err != nil:
		return err
	case !t.h.isLeading():
		return t.h.leadingError()
	case progress.Epoch != m.Epoch():
		t.h.loops.Report(new(meta.GroupReply)) // which starts a count
		return errs.E("", errs.Again, "the group is counting its blocks", nil).WithHint("try again")
	case progress.Blocks > 0:
		return errs.E("", errs.Busy, "the group's blocks are being rebalanced", nil).WithHint("run `agentdrive status --wait --for balanced`, and try again")
	}
	return nil
}

// step sends the next batch, if there is one.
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

// freeze copies changes until few are left and nothing is in the way. It returns when the mounts began to wait.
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

// catchUp gives up if the backlog outlasts as many batches again as the move has had, and freezePatience.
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

// giveUp has the core commit op, which parks the sessions of a move. With nil it only checks them.
func giveUp(h *host, move *state.DriveMove, op state.Internal) error {
	_, err := h.submitEvent(h.tasks, func(token core.Token) core.Event { return core.GiveUp{Token: token, Drives: move.Drives(), Op: op} })
	return err
}
