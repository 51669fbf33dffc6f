package server

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/clock"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/internal/compactor"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// movingWorld has the drive 1 in group 1, and a guest of it that can follow a move.
type movingWorld struct {
	*world
	d meta.DriveInfo
	g *guest
}

func newMovingWorld(t *testing.T) *movingWorld { return newMovingWorldWithGroups(t, 2) }

func newMovingWorldWithGroups(t *testing.T, groups uint32) *movingWorld {
	w := &movingWorld{world: newWorldWithGroups(t, groups)}
	w.d = w.drive("demo")
	w.call(0, meta.CallCreate, &meta.DriveCall{Name: "other", Group: 2}, new(meta.DriveInfo))
	plain := w.ctx
	w.ctx = metadata.AppendToOutgoingContext(plain, meta.HeaderDrive, "1")
	w.g = w.guest(w.d, nil)
	w.ctx = plain
	return w
}

func (w *movingWorld) move(to uint32) error { return w.moveFrom(1, to) }

func (w *movingWorld) moveFrom(from, to uint32) error {
	return w.mc.Leader(w.ctx, from, meta.CallMoveDrive, &meta.MoveDriveCall{Group: from, To: to, Drive: w.d.ID}, new(meta.MoveDriveReply))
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

// interrupt takes a move from group 1 to group 2 as far as a phase of the source, with all records copied.
func (w *movingWorld) interrupt(phase state.MovePhase) *state.DriveMove {
	w.t.Helper()
	return w.interruptFrom(1, 2, phase)
}

func (w *movingWorld) interruptFrom(from, to uint32, phase state.MovePhase) *state.DriveMove {
	w.t.Helper()
	h := w.srv.replicas.get(from)
	x := &transfer{moveService: w.srv.moves, h: h, request: &meta.MoveDriveCall{Group: from, To: to, Drive: w.d.ID}, watch: h.group.Watch(nil, maxUnread)}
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
		backup := &snapshot.OpenCall{Ref: snapshot.Ref{Hold: "backup", Group: 2}, Reads: meta.MaxClusterVersion}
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

// The outdated copy has a policy that would refuse a move, frees a block that the drive still has, and
// does not know a later one.
func TestGroupThatWentBackGivesUpWhatHasMoved(t *testing.T) {
	w := newMovingWorld(t)
	freed, later := chunk.BlockID{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12}, chunk.BlockID{2}.ForGroup(1) // the first names no group
	w.g.store(freed, "abc", 1, 2, 3)
	w.g.store(later, "abc", 1, 2, 3)
	w.publish(freed, 0)
	h, move := w.srv.replicas.get(1), w.interrupt(state.MoveFrozen)
	must(w.srv.moves.arrive(w.ctx, handoverOf(move)))
	w.settle() // the source has lost its decision, so both have the drive
	w.resume(2)
	w.publish(later, 3)
	w.resume(1)
	w.g.do(&meta.Write{Ino: w.g.ino, Extents: []meta.Extent{{Len: 3, Kind: meta.ExtentInline, Inline: []byte("xyz")}}})
	must(h.submit(w.ctx, &state.SetTiers{Drive: w.d.ID, Policy: meta.TierPolicy{Erasure: erasure.Scheme{Data: 2, Parity: 1}}}))
	must(h.submit(w.ctx, &state.SetRollback{Epoch: 1})) // as `cluster recover` does
	must(h.submit(w.ctx, &state.RevokeAll{}))
	w.maintainer.FreeGrace = -time.Second
	wantKept := func(when string) {
		t.Helper()
		_ = w.maintainer.pass(w.ctx) // it may refuse
		if got := w.has(freed) + "," + w.has(later); got != "123,123" {
			t.Errorf("%s it has learned of the move, the old group leaves the copies on %s", when, got)
		}
	}
	wantKept("before")
	unknown := &snapshot.BlocksCall{Group: 1, Blocks: []chunk.Info{{ID: later}}}
	if _, err := (&backupService{replicas: w.srv.replicas}).inspectBlocks(w.ctx, unknown); !errs.Is(err, errs.Unavailable) {
		t.Errorf("fsck may take the block for a leak: %v", err)
	}
	w.settle()
	wantKept("after")
	w.wantOwner(2)
	if err := h.view(func(v kv.View) error { return state.CheckResident(v, w.d.ID) }); meta.MovedTo(err) != 2 {
		t.Errorf("the old group answers %v", err)
	}
}

// Nobody has accepted the rollback, and an old token still names the group.
func TestOutdatedCopyOfAMovedDriveIsNotServed(t *testing.T) {
	w := newMovingWorld(t)
	h, move := w.srv.replicas.get(1), w.interrupt(state.MoveFrozen)
	must(w.srv.moves.arrive(w.ctx, handoverOf(move)))
	must(w.srv.moves.listMoved(w.ctx, &state.ListMoved{From: 1, To: 2, Drives: move.Drives()}))
	w.settle() // the source has lost its decision, so both have the drive
	w.resume(1)
	wantRedirect := func(when string) {
		t.Helper()
		s := must(w.g.client.OpenStream(metadata.AppendToOutgoingContext(w.ctx, meta.HeaderDrive, "1"), testCluster, 1, ""))
		defer s.Close()
		w.g.s = s
		w.g.send(&meta.Open{Nonce: [16]byte{99}, Capability: meta.Capability{Drive: w.d.ID, Path: "/", Token: w.signed(testKey, w.claims(w.d, nil))}})
		answer := must(s.Recv())[0]
		if evicted, ok := answer.(*meta.Evicted); !ok || meta.MovedTo(evicted.Err) != 2 {
			t.Errorf("%s, the old group answers %+v", when, answer)
		}
	}
	wantRedirect("before it knows that it went back")
	must(h.submit(w.ctx, &state.SetRollback{Witnessed: chunk.Position{Index: 1 << 30}}))
	wantRedirect("before it has learned of the move")
	w.settle()
	wantRedirect("after that")
	if _, err := readBy(h.view, state.LoadDrive, w.d.ID); meta.MovedTo(err) != 2 {
		t.Errorf("the old group keeps its copy: %v", err)
	}
}

func TestTokensAreNotCarriedAmidAMove(t *testing.T) {
	for _, phase := range []state.MovePhase{state.MoveFrozen, state.MoveLeft} {
		w := newMovingWorld(t)
		w.interrupt(phase)
		if _, err := w.srv.replicas.get(1).submit(w.ctx, &state.CarryTokens{}); !errs.Is(err, errs.Busy) {
			t.Errorf("in phase %d, the group misses the drive's sessions: %v", phase, err)
		}
	}
}

func TestCarriedTokenFollowsItsDrive(t *testing.T) {
	w := newMovingWorld(t)
	from, to := w.srv.replicas.get(1), w.srv.replicas.get(2)
	s := must(readBy(from.view, state.FindSession, w.g.welcome.Session))
	must(from.submit(w.ctx, &state.CarryTokens{}))
	c := &meta.Capability{Drive: s.Drive, Path: s.Path, Mode: s.Mode}
	if err := errors.Join(w.move(2), to.guard.checkCarried(c, s.Token)); err != nil {
		t.Fatal(err)
	}
	if err := from.guard.checkCarried(c, s.Token); meta.MovedTo(err) != 2 {
		t.Errorf("the old group answers %v", err)
	}
}

// A disk may have been lost just before the move, which the old group has not found out.
func TestNewGroupAuditsWhatHasArrived(t *testing.T) {
	w := newMovingWorld(t)
	id, to := chunk.BlockID{1}.ForGroup(1), w.srv.replicas.get(2)
	w.g.store(id, "abc", 1, 2, 3)
	w.publish(id, 0)
	a := maintenance.NewAuditor(to.newEnv())
	before := a.Pass(w.ctx)
	w.interrupt(state.MoveLeft)
	lose := w.stores[2].Delete(w.ctx, w.worker().Grant(chunk.RightDelete), []chunk.BlockID{id})
	w.settle()
	w.resume(2)
	w.g.store(chunk.BlockID{2}.ForGroup(2), "abc", 2) // so that the number of its blocks does not show the loss
	if err := errors.Join(before, lose, a.Pass(w.ctx)); err != nil {
		t.Fatal(err)
	}
	if targets := must(read(to.view, tree.RepairTargets)); len(targets) != 1 {
		t.Errorf("the servers %v are to be repaired", targets)
	}
}

// loseDrive lets the target discard what it has received, as if it had gone back, after the source has forgotten the drive.
func (w *movingWorld) loseDrive() (target *host) {
	source, target, move := w.srv.replicas.get(1), w.srv.replicas.get(2), w.interrupt(state.MoveLeft)
	must(w.srv.moves.listMoved(w.ctx, &state.ListMoved{From: 1, To: 2, Drives: move.Drives()}))
	if err := errors.Join(purge(w.ctx, source, move), advance(source, move, state.NoMove)); err != nil {
		w.t.Fatal(err)
	}
	must(target.submit(w.ctx, &state.SetRollback{Epoch: 1}))
	w.settle()
	return target
}

func TestLostDriveDoesNotComeBackEmpty(t *testing.T) {
	w := newMovingWorld(t)
	maintainer := w.srv.newClusterMaintainer()
	w.pass(maintainer)
	target := w.loseDrive()
	w.pass(maintainer)

	if _, err := readBy(target.view, state.LoadDrive, w.d.ID); err == nil {
		t.Error("the target has made the drive again")
	}
	for _, method := range []string{meta.CallFindDrive, meta.CallCreate} {
		err := w.mc.Leader(w.ctx, 0, method, &meta.DriveCall{Name: w.d.Name, IfNotExists: true}, new(meta.DriveInfo))
		if !errs.Is(err, errs.Corrupt) || !strings.Contains(errs.HintOf(err), "backup") {
			t.Errorf("%s: %v", method, err)
		}
	}
	lost := func() []string { return must(w.srv.status.groupState(w.ctx, &meta.GroupCall{})).LostDrives }
	if got := lost(); !slices.Equal(got, []string{w.d.Name}) {
		t.Errorf("status has the lost drives %q", got)
	}
	w.call(0, meta.CallDelete, &meta.DriveCall{Name: w.d.Name}, &meta.Empty{})
	w.drive(w.d.Name)
	w.pass(maintainer)
	if got := lost(); len(got) > 0 {
		t.Errorf("after the deletion, status has the lost drives %q", got)
	}
}

// A silent group may have the drive that its own group lacks. It does not hold up a new drive.
func TestLostDriveCheckWithASilentGroup(t *testing.T) {
	w := newMovingWorldWithGroups(t, 3)
	w.loseDrive()
	checker, moved, silent := w.srv.drives.checker, w.d, w.srv.replicas.get(3)
	moved.Group = 2

	w.srv.replicas.remove(silent.id)
	if err := checker.check(w.ctx, meta.DriveInfo{ID: 99, Name: "new", Group: 1}); err != nil {
		t.Errorf("a new drive: %v", err)
	}
	if err := checker.check(w.ctx, moved); err == nil || checker.isLost(moved.ID) {
		t.Errorf("the moved drive, while a group is silent: %v", err)
	}

	w.srv.replicas.add(silent)
	if err := checker.check(w.ctx, moved); err != error(errLostDrive) {
		t.Errorf("the moved drive, when all groups answer: %v", err)
	}
}

func TestMovingDriveIsNotLost(t *testing.T) {
	for _, phase := range []state.MovePhase{state.MoveCopying, state.MoveFrozen, state.MoveLeft} {
		w := newMovingWorld(t)
		w.interrupt(phase)
		if err := w.srv.drives.checker.check(w.ctx, w.d); err != nil && !errs.Is(err, errs.Again) {
			t.Errorf("in phase %v: %v", phase, err)
		}
	}
}

// A deletion that was interrupted has dropped a drive that had moved, and has not yet removed its name.
func TestDeletionOfAMovedDriveResumes(t *testing.T) {
	w := newMovingWorld(t)
	if err := w.move(2); err != nil {
		t.Fatal(err)
	}
	must(w.srv.drives.changeDrive(w.ctx, &state.MarkDrive{Name: w.d.Name, Deleting: true}))
	w.call(2, meta.CallDropDrive, &meta.GroupDriveCall{Group: 2, Drive: w.d.ID, Name: w.d.Name, Force: true}, &meta.Empty{})
	maintainer := w.srv.newClusterMaintainer()
	w.pass(maintainer)
	w.pass(maintainer)
	_, err := readBy(w.srv.replicas.root.view, state.FindDrive, w.d.Name)
	if lost := w.srv.drives.checker.lostNames(); len(lost) > 0 || !errs.Is(err, errs.NotExist) {
		t.Errorf("the drives %q are lost, and a search for the name gives %v", lost, err)
	}
}

// hookedCompaction passes the compactor's entries through a function.
type hookedCompaction struct {
	compactionGroup
	around func(op state.Internal, submit func() error) error
}

func (g hookedCompaction) Submit(ctx context.Context, op state.Internal) error {
	return g.around(op, func() error { return g.compactionGroup.Submit(ctx, op) })
}

// The blocks that a compaction has stored in vain are deleted, whenever the drive leaves.
func TestMoveDuringCompactionLeaksNothing(t *testing.T) {
	need.Time(t)
	for _, when := range []string{"before the reservation", "before the relocation", "after a needless relocation"} {
		t.Run(when, func(t *testing.T) {
			w := newMovingWorld(t)
			w.call(1, meta.CallSetPacking, &meta.PackingCall{Group: 1, Drive: w.d.ID, After: time.Nanosecond}, &meta.Empty{})
			w.passUntil("slices", w.srv.replicas.get(1).blocksConfined)
			plain := w.ctx
			w.ctx = metadata.AppendToOutgoingContext(plain, meta.HeaderDrive, "1")
			writer := w.open(w.d) // without leases, whose holder a relocation would ask
			w.ctx = plain
			ino := writer.file("f")
			writer.do(&meta.Write{Ino: ino, Extents: []meta.Extent{{Len: 100, Kind: meta.ExtentInline, Inline: make([]byte, 100)}}})
			move := func() {
				if err := w.move(2); err != nil {
					t.Error(err)
				}
			}
			ctx, stop := context.WithCancel(w.ctx)
			defer stop()
			h, first := w.srv.replicas.get(1), true
			group := hookedCompaction{compactionGroup{maintenanceGroup{h}, h.newWorker()}, func(op state.Internal, submit func() error) error {
				_, relocates := op.(*state.Relocate)
				if first && when == "before the reservation" || relocates && when == "before the relocation" {
					move()
				} else if relocates && when == "after a needless relocation" {
					writer.do(&meta.SetAttr{Ino: ino, Set: meta.SetSize})
					defer move()
				}
				first = false
				err := submit()
				if err != nil || relocates {
					stop()
				}
				return err
			}}
			must(compactor.New(compactor.Config{
				ID: 1, Group: group, Writes: &h.writes, Stores: w.srv.chunks, Interval: 10 * time.Millisecond, Clock: clock.Real{}, Log: w.srv.cfg.Log,
			})).Run(ctx)
			must(h.submit(w.ctx, &state.ReserveBlocks{})) // as the compactor's next round does
			w.deleteGarbage(1, 2)
			w.wantOwner(2)
			if status := must(w.stores[1].Status(w.ctx)); status.Blocks != 0 {
				t.Errorf("%d blocks are left", status.Blocks)
			}
		})
	}
}
