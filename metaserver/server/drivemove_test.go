package server

import (
	"testing"

	"google.golang.org/grpc/metadata"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// movingWorld has the drive 1 in group 1, and a guest of it that can follow a move.
type movingWorld struct {
	*world
	d meta.DriveInfo
	g *guest
}

func newMovingWorld(t *testing.T) *movingWorld {
	w := &movingWorld{world: newWorldWithGroups(t, 2)}
	w.d = w.drive("demo")
	w.call(0, meta.CallCreate, &meta.DriveCall{Name: "other", Group: 2}, new(meta.DriveInfo))
	plain := w.ctx
	w.ctx = metadata.AppendToOutgoingContext(plain, meta.HeaderDrive, "1")
	w.g = w.guest(w.d, nil)
	w.ctx = plain
	return w
}

func (w *movingWorld) move(to uint32) error {
	return w.mc.Leader(w.ctx, 1, meta.CallMoveDrive, &meta.MoveDriveCall{Group: 1, To: to, Drive: w.d.ID}, new(meta.MoveDriveReply))
}

// resume returns the first answer of a group to the guest's Resume.
func (w *movingWorld) resume(group uint32) meta.Frame {
	g := w.g
	g.s, g.got = must(g.client.OpenStream(metadata.AppendToOutgoingContext(w.ctx, meta.HeaderDrive, "1"), testCluster, group, "")), nil
	w.t.Cleanup(g.s.Close)
	g.send(&meta.Resume{Session: g.welcome.Session, Epoch: g.welcome.Epoch, Nonce: g.nonce})
	first := must(g.s.Recv())[0]
	if welcome, ok := first.(*meta.Welcome); ok {
		g.welcome = welcome
		g.send(&meta.Reclaim{Last: true})
	}
	return first
}

func (w *movingWorld) wantOwner(group uint32) {
	w.t.Helper()
	for id := uint32(1); id <= 2; id++ {
		h := w.srv.replicas.get(id)
		_, err := readBy(h.view, state.LoadDrive, w.d.ID)
		if move := must(read(h.view, state.ReadMove)); (err == nil) != (id == group) || move.Phase != state.NoMove {
			w.t.Fatalf("group %d has the drive: %v, and the move %+v", id, err, move)
		}
	}
	var listed meta.DriveInfo
	w.call(0, meta.CallFindDrive, &meta.DriveCall{Name: w.d.Name}, &listed)
	if listed.Group != group {
		w.t.Fatalf("the drive is listed in group %d", listed.Group)
	}
	if answer, ok := w.resume(group).(*meta.Welcome); !ok {
		w.t.Fatalf("the session was answered with %+v", answer)
	}
	w.fsck(false)
}

func (w *movingWorld) publish(id chunk.BlockID, off uint64) {
	w.t.Helper()
	b := w.placed(id, 1, 2, 3)
	w.g.do(&meta.Write{Ino: w.g.ino, Extents: []meta.Extent{{Off: off, Len: b.Len, Kind: meta.ExtentBlock, Block: id}}, Blocks: []meta.NewBlock{b}})
}

// A session without the cluster key publishes in the new group what it began to store in the old
// one. Then only the new group deletes the drive's blocks.
func TestBlocksFollowTheirDrive(t *testing.T) {
	w := newMovingWorld(t)
	id := func(n byte) chunk.BlockID { return chunk.BlockID{n}.ForGroup(1) }
	published, stored, late, abandoned := id(1), id(2), id(3), id(4)
	for _, block := range []chunk.BlockID{published, stored, abandoned} {
		w.g.store(block, "abc", 1, 2, 3)
	}
	w.publish(published, 0)
	oldOwner := w.g.welcome.Grant.Owner
	if err := w.move(2); err != nil {
		t.Fatal(err)
	}
	if answer, ok := w.resume(1).(*meta.Evicted); !ok || meta.MovedTo(answer.Err) != 2 {
		t.Fatalf("the old group answers %+v", answer)
	}
	w.wantOwner(2)
	for server := chunk.ServerID(1); server <= 3; server++ {
		b := chunk.Block{ID: late, Owner: oldOwner, Data: []byte("abc"), Sums: chunk.Sums([]byte("abc"))}
		if err := must(w.srv.chunks.Client(server)).Put(w.ctx, w.g.welcome.Grant, b); err != nil {
			t.Fatal(err)
		}
	}
	w.publish(stored, 3)
	w.publish(late, 6)
	if err := must(w.srv.chunks.Client(1)).Read(w.ctx, w.g.welcome.Grant, published, 0, make([]byte, 3)); err != nil {
		t.Fatal(err)
	}
	if err := must(w.srv.chunks.Client(1)).Delete(w.ctx, w.worker().Grant(chunk.RightDelete), []chunk.BlockID{published}); err != nil || w.has(published) != "123" {
		t.Fatalf("the old group has deleted a block: %v", err)
	}
	var reply meta.RevokeReply
	session := must(readBy(w.srv.replicas.get(2).view, state.FindSession, w.g.welcome.Session))
	w.call(1, meta.CallRevoke, &meta.RevokeCall{Group: 1, Drive: w.d.ID, Tokens: meta.Tokens{ID: session.Token.ID}}, &reply)
	if reply.Sessions != 1 {
		t.Fatalf("a revocation at the old group has ended %d sessions", reply.Sessions)
	}
	w.pass(w.maintainer)
	w.pass(newMaintainer(w.srv.replicas.get(2)))
	if got := w.has(published) + w.has(stored) + w.has(late) + "," + w.has(abandoned); got != "123123123," {
		t.Errorf("after the sweep, the copies are on %s", got)
	}
	w.fsck(false)
}

func TestMoveIsRefused(t *testing.T) {
	w := newMovingWorld(t)
	wantRefusal := func(to uint32, kind errs.Kind) {
		t.Helper()
		if err := w.move(to); !errs.Is(err, kind) || errs.HintOf(err) == "" {
			t.Errorf("%v, want %v with a hint", err, kind)
		}
	}
	wantRefusal(3, errs.Invalid)
	w.open(w.d) // like a mount of an earlier release
	wantRefusal(2, errs.Version)
	w.down(3, true)
	wantRefusal(2, errs.Refused)
	if r := must(readBy(w.srv.replicas.get(2).view, state.ResidenceOf, w.d.ID)); r.Drive != 0 {
		t.Errorf("the target has begun: %+v", r)
	}
}

// interrupt takes a move as far as a phase of the source, with all records copied.
func (w *movingWorld) interrupt(phase state.MovePhase) *state.DriveMove {
	w.t.Helper()
	h := w.srv.replicas.get(1)
	x := &transfer{moveService: w.srv.moves, h: h, request: &meta.MoveDriveCall{Group: 1, To: 2, Drive: w.d.ID}, watch: h.group.Watch(nil, maxUnread)}
	defer x.watch.Close()
	x.term, _ = h.group.IsLeading()
	err := x.begin(w.ctx)
	if err == nil && phase != state.MoveCopying {
		_, err = x.freeze(w.ctx)
	}
	if err == nil {
		err = x.catchUp(w.ctx)
	}
	move := x.copier.Move()
	move.Phase = state.MoveFrozen
	if err == nil && phase == state.MoveLeft {
		err = advance(h, move, phase)
	}
	if err != nil {
		w.t.Fatal(err)
	}
	return move
}

func (w *movingWorld) settle() {
	w.t.Helper()
	for _, group := range []uint32{2, 1, 2} {
		if err := w.srv.moves.finishAbandoned(w.srv.replicas.get(group)); err != nil {
			w.t.Fatal(err)
		}
	}
}

func TestServersSettleAnAbandonedMove(t *testing.T) {
	w := newMovingWorld(t)
	for _, phase := range []state.MovePhase{state.MoveCopying, state.MoveFrozen, state.MoveLeft} {
		w.interrupt(phase)
		if answer, ok := w.resume(1).(*meta.NotLeader); ok != (phase == state.MoveFrozen) {
			t.Fatalf("in phase %d, the session was answered with %+v", phase, answer)
		}
		backup := &snapshot.OpenCall{Ref: snapshot.Ref{Hold: "backup", Group: 2}}
		if err := w.mc.Leader(w.ctx, 2, snapshot.CallOpen, backup, new(snapshot.OpenReply)); !errs.Is(err, errs.Again) {
			t.Fatalf("a backup during the move: %v", err)
		}
		w.settle()
		w.wantOwner(1 + uint32(phase/state.MoveLeft))
	}
	var fork meta.DriveInfo // as if it had been listed just before the move
	must(w.srv.replicas.root.submit(w.ctx, &state.CreateFork{Name: "fork", Group: 1, From: meta.Version{Drive: w.d.ID}}))
	w.pass(w.srv.newClusterMaintainer())
	w.call(0, meta.CallFindDrive, &meta.DriveCall{Name: "fork"}, &fork)
	if fork.Group != 2 {
		t.Errorf("the fork is listed in group %d", fork.Group)
	}
	must(readBy(w.srv.replicas.get(2).view, state.LoadDrive, fork.ID))
}

func TestGroupThatWentBackGivesUpWhatHasMoved(t *testing.T) {
	w := newMovingWorld(t)
	h, move := w.srv.replicas.get(1), w.interrupt(state.MoveFrozen)
	must(w.srv.moves.arrive(w.ctx, handoverOf(move)))
	w.settle() // the source has lost its decision, so both have the drive
	w.resume(1)
	must(h.submit(w.ctx, &state.SetRollback{Epoch: 1}))
	w.settle()
	w.wantOwner(2)
	if err := h.view(func(v kv.View) error { return state.CheckResident(v, w.d.ID) }); meta.MovedTo(err) != 2 {
		t.Errorf("the old group answers %v", err)
	}
}
