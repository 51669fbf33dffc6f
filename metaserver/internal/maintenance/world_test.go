package maintenance

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	chunkserver "agentdrive/chunkserver/server"
	"agentdrive/chunkserver/servertest"
	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/internal/kv"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/testing/fakeclock"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/members"
)

const testGrace = 30 * time.Second

var (
	testCluster = [16]byte{7}
	testKey     = trust.New()

	errAway    = errs.E("", errs.Unavailable, "away", nil)
	errDisk    = errs.E("", errs.IO, "bad disk", nil)
	errDeposed = errs.E("", errs.NotLeader, "deposed", nil)
)

// world runs tasks over the real state machine and chunk servers in memory, without Raft or a
// metadata server. Its clock is stopped, and the test makes the passes.
type world struct {
	*Env
	t       *testing.T
	ctx     context.Context
	net     *memnet.Net
	clock   *fakeclock.Fake
	group   *fakeGroup
	stores  map[chunk.ServerID]*faultyStore
	objects *memObjects
	session *state.Session
	lastID  uint64 // of sessions and operations
	stopped error  // passed to Env.Stop
}

// newWorld returns a cluster with three copies, one drive and one session.
func newWorld(t *testing.T, servers int) *world {
	w := &world{
		t: t, ctx: t.Context(), net: memnet.New(), clock: fakeclock.New(time.Now()),
		stores: map[chunk.ServerID]*faultyStore{}, objects: &memObjects{byName: map[string][]byte{}},
	}
	w.group = &fakeGroup{db: kv.NewMem(), clock: w.clock, term: 1}
	w.Env = &Env{
		ID: 1, Group: w.group, Cluster: w.group, Execute: w.group.execute, Stop: func(err error) { w.stopped = err },
		Chunks: members.New(rpc.Secured{Network: w.net.Host("meta"), Server: testKey.Public()}.Dial),
		Epochs: new(EpochTracker), Failures: new(Failures), Publications: new(Publications), ClusterID: testCluster, Key: testKey,
		FreeGrace: testGrace, Clock: w.clock, Log: slog.New(slog.DiscardHandler),
	}
	t.Cleanup(func() { w.must(w.Chunks.Close()) })
	w.submit(&state.RaiseVersion{Version: meta.MaxClusterVersion})
	w.submit(&state.SetFormation{ID: incarnation.New(w.clock.Now())})
	w.submit(&state.InitCluster{Cluster: state.Cluster{ID: testCluster, Copies: 3, Quorum: 2, MinCopies: 2, Groups: 1, PGs: 64}})
	w.submit(&state.InitDrive{Drive: 1, Name: "demo"})
	for range servers {
		w.addServer()
	}
	w.session = w.open()
	return w
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) wantKind(err error, kind errs.Kind) {
	w.t.Helper()
	if !errs.Is(err, kind) {
		w.t.Fatalf("got %v, want an error of kind %v", err, kind)
	}
}

// submit applies a command, whoever leads.
func (w *world) submit(op state.Internal) meta.Result {
	w.t.Helper()
	res, err := w.group.apply(state.Item{Internal: op})
	w.must(err)
	return res
}

// worker returns a new worker with the current map.
func (w *world) worker() *Worker {
	m := NewWorker(w.Env)
	w.must(m.BeginPass(w.ctx, true))
	return m
}

func (w *world) addServer() {
	id := chunk.ServerID(len(w.stores) + 1)
	name, dir := fmt.Sprint("c", id), w.t.TempDir()
	host := w.net.Host(name)
	w.stores[id] = newFaultyStore()
	w.must(incarnation.Store(dir, w.worker().Map.Formation))
	servertest.Serve(w.t, host, name+":1", w.stores[id], chunkserver.Config{
		ID: id, Cluster: testCluster, Key: testKey, Dial: host.Dial, Now: w.clock.Now, Dir: dir, Log: w.Log,
		Objects: w.objects, Locate: w.locate,
	})
	w.submit(&state.PutServer{Server: state.Server{ID: id, Address: name + ":1", Host: name}})
}

func (w *world) locate(ctx context.Context, group uint32, id chunk.BlockID) (*chunk.ColdBlock, error) {
	view, err := w.group.Map(ctx, false)
	if rec := w.record(id); err == nil && rec.Cold != nil {
		return new(view.ColdBlock(group, id, rec.Len, *rec.Cold)), nil
	}
	return nil, err
}

func (w *world) record(id chunk.BlockID) (rec tree.BlockRec) {
	if err := w.Read(func(v kv.View) (err error) {
		rec, _, err = tree.Block(v, id)
		return err
	}); err != nil {
		w.t.Error(err)
	}
	return rec
}

func (w *world) open() *state.Session {
	w.lastID++
	open := meta.Open{Nonce: [16]byte{byte(w.lastID), byte(w.lastID >> 8)}, Capability: meta.Capability{Drive: 1, Path: "/"}}
	id := w.submit(&state.OpenSession{Open: open}).(*meta.SessionResult).Session
	return new(read(w, func(v kv.View) (state.Session, error) { return state.FindSession(v, id) }))
}

func read[T any](w *world, fn func(kv.View) (T, error)) (result T) {
	w.t.Helper()
	w.must(w.Read(func(v kv.View) (err error) {
		result, err = fn(v)
		return err
	}))
	return result
}

// do executes an operation of the first session.
func (w *world) do(op meta.Op) meta.Result {
	w.t.Helper()
	w.lastID++
	res, err := w.group.apply(state.Item{Session: w.session.ID, Epoch: w.session.Epoch, ID: meta.OpID(w.lastID), Op: op})
	w.must(err)
	return res
}

func (w *world) create() meta.Ino {
	return w.do(&meta.Make{Parent: meta.RootIno, Name: fmt.Sprint(w.lastID), Mode: meta.ModeRegular}).(*meta.EntryResult).Attr.Ino
}

func ownerOf(s *state.Session) chunk.Owner {
	return chunk.Owner{Group: 1, Drive: uint64(s.Drive), Session: uint64(s.ID), Epoch: s.Epoch}
}

// store puts a block on servers, and tells no metadata.
func (w *world) store(owner chunk.Owner, id chunk.BlockID, data []byte, servers ...chunk.ServerID) {
	w.t.Helper()
	grant := chunk.Grant{Cluster: testCluster, Owner: owner, Rights: chunk.RightWrite}
	for _, s := range servers {
		w.must(w.stores[s].Store.Put(w.ctx, grant, chunk.Block{ID: id, Owner: owner, Data: data, Sums: chunk.Sums(data)}))
	}
}

// file is a file of one block.
type file struct {
	meta.NewBlock
	ino meta.Ino
}

// write makes a file whose block is on its servers, except for the missing ones.
func (w *world) write(missing ...chunk.ServerID) file {
	w.t.Helper()
	ino := w.create()
	id, data := chunk.BlockID{byte(w.lastID >> 8), 7: byte(w.lastID)}, []byte("the content")
	pg, epoch, servers, err := w.worker().Map.Place(id)
	w.must(err)
	b := meta.NewBlock{ID: id, PG: pg, Epoch: epoch, Len: uint32(len(data)), Acked: without(servers, missing), Missing: missing}
	w.store(ownerOf(w.session), id, data, b.Acked...)
	w.do(&meta.Write{Ino: ino, Extents: []meta.Extent{{Len: b.Len, Kind: meta.ExtentBlock, Block: id}}, Blocks: []meta.NewBlock{b}})
	return file{b, ino}
}

func (w *world) writeMany(n int) (files []file) {
	for range n {
		files = append(files, w.write())
	}
	return files
}

// free overwrites a file, so that nothing refers to its block.
func (w *world) free(f file) {
	w.do(&meta.Write{Ino: f.ino, Extents: []meta.Extent{{Len: f.Len, Kind: meta.ExtentInline, Inline: make([]byte, f.Len)}}})
}

// lose deletes copies, and tells no metadata.
func (w *world) lose(id chunk.BlockID, servers ...chunk.ServerID) {
	for _, s := range servers {
		w.must(w.stores[s].Store.Delete(w.ctx, chunk.Grant{Cluster: testCluster, Rights: chunk.RightDelete}, []chunk.BlockID{id}))
	}
}

func (w *world) holders(id chunk.BlockID) (servers []chunk.ServerID) {
	for _, s := range slices.Sorted(maps.Keys(w.stores)) {
		has, err := w.stores[s].Store.Has(w.ctx, chunk.Grant{Cluster: testCluster, Rights: chunk.RightRead}, []chunk.BlockID{id})
		w.must(err)
		if has[0] {
			servers = append(servers, s)
		}
	}
	return servers
}

func (w *world) wantOn(id chunk.BlockID, want ...chunk.ServerID) {
	w.t.Helper()
	if got := w.holders(id); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		w.t.Fatalf("block %v is on the servers %v, want %v", id, got, want)
	}
}

// wantMissing checks the servers for which a block is on the repair list.
func (w *world) wantMissing(id chunk.BlockID, want ...chunk.ServerID) {
	w.t.Helper()
	if got := slices.Sorted(slices.Values(w.record(id).Missing)); !slices.Equal(got, want) {
		w.t.Fatalf("block %v is listed for repair on %v, want %v", id, got, want)
	}
}

// fakeGroup commits each command at once. It has the records of group 0 too, so it is also the Cluster.
type fakeGroup struct {
	clock *fakeclock.Fake
	term  uint64 // 0: another server leads
	// deposed says that another server leads, and this one has not noticed.
	deposed bool
	// before, if set, is called for each submitted command, and may refuse it.
	before func(state.Internal) error
	hold   time.Time // of a running backup

	mu    sync.Mutex // chunk servers read the state too
	db    *kv.Mem
	index uint64
}

// refuse fails the commands of one type.
func refuse[T state.Internal](err error) func(state.Internal) error {
	return func(op state.Internal) error {
		if _, ok := op.(T); ok {
			return err
		}
		return nil
	}
}

func (g *fakeGroup) apply(it state.Item) (meta.Result, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.index++
	tx := g.db.Begin()
	entry := state.EncodeEntry(nil, &state.Entry{Now: g.clock.Now().UnixNano(), Items: []state.Item{it}})
	record := (&state.Machine{Group: 1}).Apply(tx, g.index, 1, entry)
	tx.Commit()
	out, err := state.DecodeOutcomes(record)
	if err != nil {
		return nil, err
	}
	return out.List[0].Unpack()
}

func (g *fakeGroup) execute(ctx context.Context, op state.Internal) (meta.Result, error) {
	if g.before != nil {
		if err := g.before(op); err != nil {
			return nil, err
		}
	}
	if err := g.Confirm(ctx, 0); err != nil {
		return nil, err
	}
	return g.apply(state.Item{Internal: op})
}

func (g *fakeGroup) Submit(ctx context.Context, op state.Internal) error {
	_, err := g.execute(ctx, op)
	return err
}

func (g *fakeGroup) SubmitAll(ctx context.Context, ops []state.Internal) (last error) {
	for _, op := range ops {
		last = g.Submit(ctx, op)
	}
	return last
}

func (g *fakeGroup) IsLeading() (uint64, bool) { return g.term, g.term != 0 }

func (g *fakeGroup) Confirm(_ context.Context, term uint64) error {
	if g.deposed || g.term == 0 || term != 0 && term != g.term {
		return errDeposed
	}
	return nil
}

func (g *fakeGroup) View(fn func(kv.View, uint64) error) error {
	g.mu.Lock()
	v, index := g.db.View(), g.index
	g.mu.Unlock()
	defer v.Release()
	return fn(v, index)
}

func (g *fakeGroup) ClusterVersion() meta.ClusterVersion { return meta.MaxClusterVersion }

func (g *fakeGroup) Directory() meta.Directory { return meta.Directory{ID: 1} }

func (g *fakeGroup) Directories(context.Context) []meta.Directory {
	return []meta.Directory{g.Directory()}
}

func (g *fakeGroup) OldestHold(now time.Time) time.Time {
	if g.hold.IsZero() {
		return now
	}
	return g.hold
}

func (g *fakeGroup) Map(context.Context, bool) (*meta.MapReply, error) {
	r := &meta.MapReply{Copies: 3, Quorum: 2, MinCopies: 2, Groups: 1, ClusterVersion: g.ClusterVersion(), DownAfter: meta.DefaultDownAfter}
	infos := func(servers []state.Server) (list []meta.ServerInfo) {
		for _, s := range servers {
			list = append(list, meta.ServerInfo{ID: s.ID, Address: s.Address, Host: s.Host})
		}
		return list
	}
	return r, g.View(func(v kv.View, _ uint64) error {
		m, _, err := state.ReadMap(v)
		if err != nil {
			return err
		}
		r.Version, r.PGs, r.ChunkServers = m.Version, m.Cluster.PGs, infos(m.Servers)
		for _, p := range m.Placements {
			r.Placements = append(r.Placements, meta.PlacementInfo{Epoch: p.Epoch, Servers: infos(p.Servers)})
		}
		formed, err := state.Formation(v)
		if err != nil {
			return err
		}
		membership, err := state.ReadMembership(v)
		r.Formation, r.Inactive = formed.ID, membership.Inactive
		return err
	})
}
