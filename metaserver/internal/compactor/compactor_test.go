package compactor

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunk/memstore"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/pace"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// roundClock stands still during a round, so that no scan runs out of time.
type roundClock struct {
	clock.Real
	now int64
}

func (c *roundClock) Mono() int64    { return c.now }
func (c *roundClock) Now() time.Time { return time.Unix(0, c.now) }

type fullStore struct {
	chunk.Store
	full      bool
	beforePut func()
}

func (s *fullStore) Put(ctx context.Context, g chunk.Grant, b chunk.Block) error {
	if s.beforePut != nil {
		s.beforePut()
	}
	if s.full {
		return errs.E("test", errs.NoSpace, "", nil)
	}
	return s.Store.Put(ctx, g, b)
}

// world is a group with one drive and one chunk server.
type world struct {
	*Compactor
	t     *testing.T
	tx    kv.Tx
	index uint64
	clock roundClock
	store fullStore

	metaServers int
}

var (
	space = tree.Space{Drive: 1, Layer: 1, Version: meta.ClusterV3}
	grant = chunk.Grant{Cluster: [16]byte{1}, Rights: chunk.RightRead | chunk.RightWrite}
)

func newWorld(t *testing.T) *world {
	w := &world{t: t, tx: kv.NewMem().Begin(), store: fullStore{Store: memstore.New(grant.Cluster)}}
	var err error
	w.Compactor, err = New(Config{ID: 1, Group: w, Writes: new(Tracker), Stores: w, Interval: time.Second, Clock: &w.clock, Log: slog.New(slog.DiscardHandler)})
	w.check(err)
	t.Cleanup(func() { w.copier.writer.Close() })
	w.check(w.Submit(t.Context(), &state.InitDrive{Drive: 1}))
	w.rounds(1)
	return w
}

func (w *world) Leading() (uint64, bool)                   { return 1, true }
func (w *world) View(fn func(kv.View, uint64) error) error { return fn(w.tx, w.index) }
func (w *world) FreeBytes() uint64                         { return 0 }
func (w *world) Store(chunk.ServerID) (chunk.Store, error) { return &w.store, nil }

func (w *world) Cluster(context.Context) (meta.MapReply, chunk.Grant, error) {
	return meta.MapReply{
		MetaServers: make([]meta.ServerInfo, w.metaServers), Copies: 1, Quorum: 1, PGs: 1,
		Placements: []meta.PlacementInfo{{Servers: []meta.ServerInfo{{ID: 1}}}},
	}, grant, nil
}

func (w *world) Submit(_ context.Context, op state.Internal) error {
	w.index++
	b, err := (&state.Machine{Group: 1}).ApplyChecked(w.tx, w.index, 1, state.EncodeEntry(nil, &state.Entry{Items: []state.Item{{Internal: op}}}))
	w.check(err)
	out, err := state.DecodeOutcomes(b)
	w.check(err)
	_, err = out.List[0].Unpack()
	return err
}

func (w *world) check(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) rounds(n int) {
	for range n {
		w.clock.now += int64(time.Second)
		w.task = pace.Background.Begin(nil)
		w.check(w.round(w.t.Context()))
	}
}

func (w *world) apply(op meta.Op) meta.Result {
	w.index++
	res, err := space.Apply(w.tx, tree.Stamp{Index: w.index, Now: w.clock.now}, op)
	w.check(err)
	if write, ok := op.(*meta.Write); ok {
		w.cfg.Writes.Note(1, write)
	}
	return res
}

func (w *world) create(dir meta.Ino, mode uint32) meta.Ino {
	return w.apply(&meta.Make{Parent: dir, Name: fmt.Sprint(w.index), Mode: mode}).(*meta.EntryResult).Attr.Ino
}

func inline(off uint64, n uint32) []meta.Extent {
	return []meta.Extent{{Off: off, Len: n, Kind: meta.ExtentInline, Inline: make([]byte, n)}}
}

func (w *world) inlineFile(dir meta.Ino, size uint32) meta.Ino {
	ino := w.create(dir, meta.ModeRegular)
	w.apply(&meta.Write{Ino: ino, Append: true, Extents: inline(0, size)})
	return ino
}

func (w *world) firstExtent(ino meta.Ino) meta.Extent {
	res, err := space.Read(w.tx, &meta.ReadMap{Ino: ino, Len: 1})
	w.check(err)
	return res.(*meta.MapResult).Extents[0]
}

func TestPacksByDirectoryAndThenRests(t *testing.T) {
	w := newWorld(t)
	a, b, tiny := w.inlineFile(1, 8000), w.inlineFile(1, 8000), w.inlineFile(1, tree.TinyFile)
	other := w.inlineFile(w.create(1, meta.ModeDir), 8000)
	w.rounds(3)
	if id := w.firstExtent(a).Block; id != w.firstExtent(b).Block || id == w.firstExtent(other).Block || w.firstExtent(tiny).Kind != meta.ExtentInline {
		t.Error("want one block for each directory, and the tiny file inline")
	}
	windows, index := w.metrics.windows.Value(), w.index
	w.rounds(100)
	if w.metrics.windows.Value() != windows || w.index != index || w.metrics.scans.Value() != 1 {
		t.Error("an idle drive is still worked on")
	}
}

func TestFullDiskBacksOffAndRecovers(t *testing.T) {
	w := newWorld(t)
	ino := w.inlineFile(1, 8000)
	w.store.full = true
	w.rounds(60)
	w.store.full = false
	w.rounds(2 * maxFailurePause)
	freed, err := tree.FreedBlocks(w.tx, tree.FreedKey{}, 1, 100)
	w.check(err)
	if n := w.metrics.failures.Value(); n == 0 || n > 10 || len(freed) != int(n) || w.firstExtent(ino).Kind != meta.ExtentBlock {
		t.Errorf("%d failures, %d abandoned blocks freed, extent of kind %d", n, len(freed), w.firstExtent(ino).Kind)
	}
}

func TestUnreadableBlockIsSkippedUntilItReturns(t *testing.T) {
	w := newWorld(t)
	id, data, lost := chunk.BlockID{1}, make([]byte, chunk.MaxBlock), w.create(1, meta.ModeRegular)
	w.apply(&meta.Write{Ino: lost, Extents: []meta.Extent{{Len: 100, Kind: meta.ExtentBlock, Block: id}},
		Blocks: []meta.NewBlock{{ID: id, Epoch: 1, Len: chunk.MaxBlock, Acked: []chunk.ServerID{1}}}})
	other := w.inlineFile(1, 8000)
	w.rounds(100)
	if n := w.metrics.unreadable.Value(); n == 0 || n > 8 || w.firstExtent(lost).Block != id || w.firstExtent(other).Kind != meta.ExtentBlock {
		t.Fatalf("%d attempts; want a few, and only the readable file moved", n)
	}
	w.check(w.store.Put(t.Context(), grant, chunk.Block{ID: id, Sums: chunk.Sums(data), Data: data}))
	w.rounds(100)
	if w.firstExtent(lost).Block == id {
		t.Error("the block was not compacted after it returned")
	}
}

func TestWriteAmplificationOfRandomWrites(t *testing.T) {
	for size, limit := range map[uint64]float64{10 << 30: 1.01, 4 << 20: 5} {
		const writes, page = 12000, 4096
		w, r := newWorld(t), rand.New(rand.NewPCG(1, 2))
		ino := w.create(1, meta.ModeRegular)
		for i := range writes {
			w.apply(&meta.Write{Ino: ino, Extents: inline(r.Uint64N(size/page)*page, page)})
			if i%300 == 299 {
				w.rounds(1)
			}
		}
		w.rounds(3)
		got := float64(w.metrics.written.Value()) / (writes * page)
		t.Logf("%d MiB: %.2f", size>>20, got)
		if got < 0.9 || got > limit {
			t.Errorf("want about 1 to %v bytes rewritten for each byte written", limit)
		}
		res, err := space.Read(w.tx, &meta.ReadMap{Ino: ino, Len: size})
		w.check(err)
		extents, fragments := res.(*meta.MapResult).Extents, uint64(0)
		for i := 1; i < len(extents); i++ {
			if extents[i-1].Off+uint64(extents[i-1].Len) == extents[i].Off {
				fragments++
			}
		}
		if fragments > 4*size/tree.Window {
			t.Errorf("%d fragments are left", fragments)
		}
		w.check(tree.CheckBlocks(w.tx, func(problem string) { t.Error(problem) }))
	}
}

func TestOnlyDrivesFromElsewhereAreScanned(t *testing.T) {
	w := newWorld(t)
	term, _ := w.Leading()
	w.cfg.Writes.NoteCreated(2, term)
	w.cfg.Writes.NoteCreated(4, term-1) // another leader may have written to it since
	for _, drive := range []meta.DriveID{2, 3, 4} {
		w.check(w.Submit(t.Context(), &state.InitDrive{Drive: drive}))
	}
	w.rounds(2)
	if scans := w.metrics.scans.Value(); scans != 3 {
		t.Errorf("%d scans, want those of drives 1, 3 and 4", scans)
	}
}
