package server

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// moving is a world with blocks on its first three chunk servers. The test does
// the passes of its rebalancer.
type moving struct {
	*world
	se     *session
	r      *maintenance.Rebalancer
	rEnv   *testEnv
	files  []meta.Ino
	blocks []meta.NewBlock
}

func newMoving(t *testing.T) *moving {
	w := &moving{world: newWorld(t)}
	w.se = w.open(w.drive("demo"))
	w.addRebalancer()
	for i := range 24 {
		w.files = append(w.files, w.se.file(fmt.Sprint(i)))
		w.blocks = append(w.blocks, w.se.publish(w.files[i], chunk.BlockID{7: byte(i + 1)}, 1, 2, 3))
	}
	return w
}

func (w *moving) addRebalancer() {
	w.rEnv = w.env(1)
	w.r = maintenance.NewRebalancer(w.rEnv.Env)
}

// worker returns a worker of group 1 with the current map.
func (w *world) worker() *maintenance.Worker {
	w.t.Helper()
	m := w.srv.replicas.get(1).newWorker()
	if err := m.RefreshMap(w.ctx, false); err != nil {
		w.t.Fatal(err)
	}
	return m
}

// step makes a pass that counts and moves, whatever its timers say.
func (w *moving) step() meta.RebalanceReport {
	w.t.Helper()
	w.r.Recount()
	if err := w.r.Pass(w.ctx); err != nil {
		w.t.Fatal(err)
	}
	err := w.maintainer.Read(func(v kv.View) error { return tree.CheckBlocks(v, func(problem string) { w.t.Error(problem) }) })
	if err != nil {
		w.t.Fatal(err)
	}
	return *w.r.Progress()
}

func (w *moving) balance() {
	w.t.Helper()
	for w.step().Blocks > 0 {
	}
}

// deleteSurplus deletes surplus copies as if their grace period were over.
func (w *moving) deleteSurplus() {
	w.t.Helper()
	w.rEnv.FreeGrace = -time.Second
	defer func() { w.rEnv.FreeGrace = freeGrace }()
	if err := w.r.Pass(w.ctx); err != nil {
		w.t.Fatal(err)
	}
}

// storedOn lists the servers that have a block.
func (w *moving) storedOn(id chunk.BlockID) (servers []chunk.ServerID) {
	for s, store := range w.stores {
		has, err := store.Has(w.ctx, chunk.Grant{Cluster: testCluster, Rights: chunk.RightRead}, []chunk.BlockID{id})
		if err != nil {
			w.t.Fatal(err)
		}
		if has[0] {
			servers = append(servers, s)
		}
	}
	slices.Sort(servers)
	return servers
}

// wantPlaced checks that every block is on its servers of the newest epoch only.
func (w *moving) wantPlaced() {
	w.t.Helper()
	view := &w.worker().Map
	for _, b := range w.blocks {
		want := slices.Sorted(slices.Values(view.Members(b.PG, view.Epoch())))
		if got := w.storedOn(b.ID); !slices.Equal(got, want) {
			w.t.Errorf("block %v is on %v, want %v", b.ID, got, want)
		}
	}
}

// bound returns a block that the newest epoch moves to a server, and its index.
func (w *moving) bound(to chunk.ServerID) (int, meta.NewBlock) {
	m, err := w.mc.Map(w.ctx)
	if err != nil {
		w.t.Fatal(err)
	}
	i := slices.IndexFunc(w.blocks, func(b meta.NewBlock) bool { return slices.Contains(m.Members(b.PG, m.Epoch()), to) })
	return i, w.blocks[i]
}

func (w *moving) remove(id chunk.ServerID, force bool) error {
	return w.mc.Leader(w.ctx, 0, meta.CallRemove, &meta.RemoveCall{Server: meta.ChunkRef(id), Force: force}, &meta.Empty{})
}

func TestNewServerGetsItsShare(t *testing.T) {
	w := newMoving(t)
	w.startChunk(4)
	w.balance()
	i, moved := w.bound(4)
	if got := w.storedOn(moved.ID); len(got) != 4 {
		t.Errorf("during the grace period the block is on %v", got)
	}
	w.deleteSurplus()
	w.wantPlaced()
	// A writer may name the block again, with the epoch that it wrote it under.
	w.se.write(w.files[(i+1)%len(w.files)], moved)
}

func TestServerThatStaysDownIsReplaced(t *testing.T) {
	w := newMoving(t)
	env := w.env(0)
	liveness := maintenance.NewLiveness(env.Env)
	check := func(want meta.ServerState) bool {
		t.Helper()
		if err := liveness.Pass(w.ctx); err != nil {
			t.Fatal(err)
		}
		m, err := w.mc.Map(w.ctx)
		if err != nil {
			t.Fatal(err)
		}
		return m.StateOf(meta.ChunkRef(2)) == want
	}
	w.down(2, true)
	w.startChunk(4)
	if !check(meta.ServerActive) {
		t.Fatal("a server is out as soon as it is down")
	}
	env.skip(meta.DefaultDownAfter)
	w.down(3, true)
	if !check(meta.ServerActive) {
		t.Fatal("a server is out although the others cannot hold three copies")
	}
	w.down(3, false)
	for !check(meta.ServerOut) {
	}
	w.balance()
	for _, b := range w.blocks {
		if got := w.storedOn(b.ID); len(got) != 4 {
			t.Errorf("block %v is on %v", b.ID, got)
		}
	}
	w.down(2, false)
	for !check(meta.ServerActive) {
	}
	w.balance()
	for w.ctx.Err() == nil && slices.ContainsFunc(w.blocks, func(b meta.NewBlock) bool { return len(w.storedOn(b.ID)) > 3 }) {
		w.deleteSurplus()
	}
	w.wantPlaced()
}

func TestRemovalKeepsTheLastCopy(t *testing.T) {
	w := newMoving(t)
	if err := w.remove(3, false); !errs.Is(err, errs.Refused) {
		t.Errorf("leaving two servers for three copies: %v", err)
	}
	w.se.publish(w.se.file("only"), chunk.BlockID{0xff}, 1, 2, 3)
	w.startChunk(4)
	if err := w.remove(9, false); !errs.Is(err, errs.NotExist) {
		t.Errorf("unknown server: %v", err)
	}
	if err := w.remove(3, true); !errs.Is(err, errs.Refused) {
		t.Errorf("forcing a running server out: %v", err)
	}
	w.lose(chunk.BlockID{0xff}, 1)
	w.lose(chunk.BlockID{0xff}, 2)
	w.down(3, true)
	if err := w.remove(3, false); !errs.Is(err, errs.Again) {
		t.Fatalf("removal before the drain: %v", err)
	}
	if r := w.step(); r.Leaving[3] != 1 || !strings.Contains(r.Blocked, "to 4 failed") {
		t.Errorf("report %+v, want one block that cannot move", r)
	}
	if err := w.remove(3, false); !errs.Is(err, errs.Again) {
		t.Errorf("removal of the last copy: %v", err)
	}
	if err := w.remove(3, true); err != nil {
		t.Fatal(err)
	}
	a := maintenance.NewAuditor(w.env(1).Env)
	if err := a.Pass(w.ctx); err != nil || a.Current().Lost != 1 {
		t.Errorf("audit %+v, %v; want one lost block", a.Current(), err)
	}
	call := &meta.RegisterCall{Cluster: w.srv.cfg.clusterHex(), Server: meta.ServerInfo{ID: 3, Address: "c3:1"}}
	if err := w.mc.Leader(w.ctx, 0, meta.CallRegister, call, new(meta.MapReply)); !errs.Is(err, errs.Refused) {
		t.Errorf("a removed server came back: %v", err)
	}
}

func TestWriteUnderOldEpochIsMoved(t *testing.T) {
	w := newMoving(t)
	w.startChunk(4)
	w.call(0, meta.CallDrain, &meta.DrainCall{Server: 2}, &meta.Empty{})
	w.balance()
	w.step()
	late := w.blocks[0]
	late.ID[0] = 0xff
	w.se.put(late.ID, 1, 2, 3)
	w.se.write(w.se.file("late"), late)
	if err := w.r.Pass(w.ctx); err != nil {
		t.Fatal(err)
	}
	w.rEnv.skip(2 * time.Second)
	if err := w.r.Pass(w.ctx); err != nil || !slices.Contains(w.storedOn(late.ID), 4) {
		t.Fatalf("the block is on %v: %v", w.storedOn(late.ID), err)
	}
	w.balance()
	if !slices.Contains(w.storedOn(late.ID), 4) {
		t.Errorf("the block is on %v", w.storedOn(late.ID))
	}
}
