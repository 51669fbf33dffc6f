package compactor

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"sync"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// tinyWorld is a world that may pack, and what its files should hold.
type tinyWorld struct {
	*world
	files []meta.Ino
	want  map[meta.Ino][]byte
}

func newTinyWorld(t *testing.T, files, perDirectory int) *tinyWorld {
	w := &tinyWorld{world: newWorld(t), want: map[meta.Ino][]byte{}}
	w.submit(&state.RaiseVersion{Version: meta.ClusterV3})
	w.submit(&state.ConfineBlocks{})
	w.clock.now = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano()
	var dir meta.Ino
	for i := range files {
		if i%perDirectory == 0 {
			dir = w.create(meta.RootIno, meta.ModeDir)
		}
		made := w.apply(&meta.Make{Parent: dir, Name: fmt.Sprintf("source-file-%05d.js", i), Mode: meta.ModeRegular | 0o644})
		w.files = append(w.files, made.(*meta.EntryResult).Attr.Ino)
		w.write(w.files[i], 0, 2048)
	}
	return w
}

func (w *tinyWorld) submit(op state.Internal) { w.check(w.Submit(w.t.Context(), op)) }

func (w *tinyWorld) write(ino meta.Ino, off, n int) {
	e := inline(uint64(off), uint32(n))
	rand.NewChaCha8([32]byte{byte(w.index), byte(w.index >> 8)}).Read(e[0].Inline)
	w.apply(&meta.Write{Ino: ino, Extents: e})
	old := w.want[ino]
	w.want[ino] = slices.Concat(old[:off], e[0].Inline, old[min(len(old), off+n):])
}

func (w *tinyWorld) truncate(ino meta.Ino, size uint64) {
	w.apply(&meta.SetAttr{Ino: ino, Set: meta.SetSize, Size: size})
	w.want[ino] = w.want[ino][:size]
}

func (w *tinyWorld) wait(d time.Duration) {
	w.rounds(3)
	w.clock.now += int64(d)
	w.rounds(3)
}

const untilCold = meta.DefaultPackAfter * 5 / 4

// verify reads all files, and compares how many have inline data and how many blocks they use.
func (w *tinyWorld) verify(s tree.Space, wantInline, wantBlocks int) {
	w.t.Helper()
	inline, blocks := map[meta.Ino]bool{}, map[chunk.BlockID]bool{}
	for ino, want := range w.want {
		res, err := s.Read(w.tx, &meta.ReadMap{Ino: ino, Len: meta.MaxSize})
		w.check(err)
		var got []byte
		for _, e := range res.(*meta.MapResult).Extents {
			data := e.Inline
			if e.Kind == meta.ExtentBlock {
				blocks[e.Block] = true
				data, err = chunk.Get(w.t.Context(), w.store.Store, grant, e.Block, e.BlockOff, e.Len)
				w.check(err)
			} else {
				inline[ino] = true
			}
			got = append(got, data...)
		}
		if !bytes.Equal(got, want) {
			w.t.Fatalf("inode %d has wrong content", ino)
		}
	}
	if len(inline) != wantInline || len(blocks) != wantBlocks {
		w.t.Fatalf("%d files are inline and %d blocks in use, want %d and %d", len(inline), len(blocks), wantInline, wantBlocks)
	}
	report := func(problem string) { w.t.Error(problem) }
	w.check(cmp.Or(s.Check(w.tx, report), tree.CheckBlocks(w.tx, report), state.CheckFamilies(w.tx, report)))
}

// wantSmallMetadata counts all keys and values of the store.
func (w *tinyWorld) wantSmallMetadata() {
	w.t.Helper()
	size := 0
	w.check(w.tx.Scan([]byte{0}, []byte{0xff}, func(k, v []byte) bool { size += len(k) + len(v); return true }))
	w.t.Logf("%d bytes of metadata for each file", size/len(w.files))
	if size > 300*len(w.files) {
		w.t.Error("want at most 300")
	}
}

func TestColdFilesLeaveTheMetadata(t *testing.T) {
	w := newTinyWorld(t, 2000, 5)
	w.wait(meta.DefaultPackAfter - time.Minute)
	if n := w.metrics.windows.Value(); n != 0 {
		t.Errorf("%d warm files were examined", n)
	}
	w.write(w.files[7], 0, 1)
	w.wait(meta.DefaultPackAfter / 2)
	w.verify(space, 1, 2)
	w.wantSmallMetadata()

	w.wait(untilCold)
	w.verify(space, 0, 3)
	index := w.index
	w.wait(10 * untilCold)
	if n := w.metrics.windows.Value(); n != 2001 || w.index != index || w.metrics.scans.Value() != 1 {
		t.Errorf("%d files examined; want each once, the warm one twice, and no work on an idle drive", n)
	}

	for i, ino := range w.files {
		if i%5 != 0 {
			w.truncate(ino, 0)
		}
	}
	w.rounds(3)
	w.verify(space, 0, 1)
	if dead := w.metrics.dead.Value(); dead != 0 {
		t.Errorf("%v bytes of packs are dead", dead)
	}
}

func TestChangesDuringAndAfterPacking(t *testing.T) {
	w := newTinyWorld(t, 10, 10)
	change := func(files []meta.Ino) {
		w.write(files[0], 0, 2048)
		w.write(files[1], 100, 100)
		w.write(files[2], 2048, 100)
		w.truncate(files[3], 500)
		w.truncate(files[4], 0)
		w.write(files[4], 0, 2048)
	}
	w.store.beforePut = sync.OnceFunc(func() { change(w.files[:5]) })
	w.wait(untilCold)
	w.verify(space, 4, 1)
	change(w.files[5:])
	w.verify(space, 8, 1)
	w.wait(untilCold)
	w.verify(space, 0, 1) // the first pack was mostly dead
}

func TestSnapshotsAndForksSharePacks(t *testing.T) {
	w := newTinyWorld(t, 200, 10)
	w.submit(&state.CreateSnapshot{Drive: 1, Name: "s"})
	w.submit(&state.InitFork{Drive: 2, Name: "fork", From: meta.Version{Drive: 1}})
	attr := func() meta.Attr {
		res, err := space.Read(w.tx, &meta.GetAttr{Ino: w.files[0]})
		w.check(err)
		return res.(*meta.AttrResult).Attr
	}
	before := attr()
	w.wait(untilCold)
	_, snapshot, err := state.FindSnapshot(w.tx, 1, "s")
	w.check(err)
	for _, s := range []tree.Space{space, snapshot.Space(), {Drive: 2, Layer: 2}} {
		w.verify(s, 0, 1)
		if changes, err := tree.Diff(w.tx, s, space, "/"); err != nil || len(changes) > 0 {
			t.Errorf("diff: %v, %v", changes, err)
		}
	}
	w.wantSmallMetadata()
	if n := w.metrics.written.Value(); n != 200*2048 || attr() != before {
		t.Errorf("%d bytes written; attributes %+v, were %+v", n, attr(), before)
	}
}

func TestPackingSurvivesFullDisksAndElections(t *testing.T) {
	w := newTinyWorld(t, 10, 10)
	w.term = 0
	w.cfg.Writes.takeTiny() // an earlier leader saw the writes
	w.store.full = true
	w.wait(untilCold)
	w.rounds(60)
	w.verify(space, 10, 0)
	w.store.full = false
	w.rounds(2 * maxFailurePause)
	w.verify(space, 0, 1)
	if failures, scans := w.metrics.failures.Value(), w.metrics.scans.Value(); failures == 0 || failures > 12 || scans != 2 {
		t.Errorf("%d failures and %d scans; want a few, and one scan for each leader", failures, scans)
	}
}

func TestWhenFilesAreNotPacked(t *testing.T) {
	for name, prevent := range map[string]func(*tinyWorld){
		"turned off":                func(w *tinyWorld) { w.submit(&state.SetPacking{Drive: 1}) },
		"the longest age":           func(w *tinyWorld) { w.submit(&state.SetPacking{Drive: 1, After: math.MaxInt64}) },
		"blocks have fewer copies":  func(w *tinyWorld) { w.metaServers = 3 },
		"proofs cover whole blocks": func(w *tinyWorld) { w.tx.Delete([]byte("k|confined")) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newTinyWorld(t, 10, 1)
			prevent(w)
			w.wait(10 * untilCold)
			w.verify(space, 10, 0)
			w.submit(&state.SetPacking{Drive: 1, After: int64(time.Hour)})
			w.submit(&state.ConfineBlocks{})
			w.rounds(1)
			w.verify(space, 0, 1)
		})
	}
}

func TestRangesAreBoundedAndLoseNothing(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	var set, all inodeRanges
	for range 5 * maxRanges {
		ino := meta.Ino(r.Uint64() >> r.IntN(50))
		all = append(all, inodeRange{ino, ino, r.Int64()})
		if set = set.with(all[len(all)-1]); len(set) > maxRanges {
			t.Fatalf("%d ranges", len(set))
		}
	}
	set = set.joined()
	for _, want := range all {
		got := set[sort.Search(len(set), func(i int) bool { return set[i].last >= want.first })]
		if got.first > want.first || got.since > want.since {
			t.Fatalf("%+v does not cover %+v", got, want)
		}
	}
}
