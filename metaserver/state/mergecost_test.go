package state

import (
	"context"
	"encoding/binary"
	"fmt"
	"runtime"
	"runtime/pprof"
	"strings"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// costView counts the reads of a plan.
type costView struct {
	kv.View
	*cost
}

func (c costView) Get(key []byte) ([]byte, bool, error) {
	c.gets++
	return c.View.Get(key)
}

func (c costView) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	c.scans++
	return c.View.Scan(lo, hi, fn)
}

// mergeCost is what a merge costs the leader alone, and what it costs each replica.
type mergeCost struct {
	plan, apply         cost
	planTime, applyTime time.Duration
	blockReads          int
	planKeys            int // see keyCounter
	largestStep         int // the most keys that one AdvanceMerge has written
	reply               meta.MergeReply
}

// largeTreeWorld plays the benchmark "large-tree" on a drive with a history, and on its forks 2 and 3.
type largeTreeWorld struct {
	*costWorld
	files      int
	blocks     map[chunk.BlockID][]byte
	blockReads int
	packed     bool // the data is in blocks, as from a mount. Otherwise it is inline, as from "agentdrive cp"
}

func newLargeTreeWorld(tb testing.TB, files int, packed bool) *largeTreeWorld {
	w := &largeTreeWorld{costWorld: newCostWorld(tb, true, 0, 0), files: files, packed: packed, blocks: map[chunk.BlockID][]byte{}}
	w.apply(Item{Internal: &RaiseVersion{Version: meta.ClusterV5}})
	for _, fork := range []meta.DriveID{2, 3} {
		w.apply(Item{Internal: &InitFork{Drive: fork, Name: fmt.Sprint("fork", fork), From: meta.Version{Drive: 1}}})
	}
	return w
}

func (w *largeTreeWorld) ReadBlock(b meta.BlockRef, off uint32, dst []byte) error {
	w.blockReads++
	copy(dst, w.blocks[b.ID][off:])
	return nil
}

func (w *largeTreeWorld) open(drive meta.DriveID, author string) *costAgent {
	facts := meta.TokenFacts{Labels: map[string]string{meta.LabelAuthor: author}}
	open := meta.Open{Nonce: [16]byte{2, byte(drive)}, Capability: meta.Capability{Drive: drive, Path: "/", Facts: facts}}
	s := w.apply(Item{Internal: &OpenSession{Open: open}}).(*meta.SessionResult)
	group, err := FirstGroup(w.apply(Item{Internal: &AllocGroups{Session: s.Session, N: uint32(2*w.files>>meta.SlotBits + 1)}}))
	w.must(err)
	return &costAgent{session: s, lastIno: meta.Ino(group << meta.SlotBits)}
}

func (w *largeTreeWorld) fill(fork meta.DriveID) {
	a := w.open(fork, "copier")
	top := w.logNew(a, meta.RootIno, "tree", "")
	var above, dir meta.Ino
	var writes []*meta.Write
	var data []byte
	for n := range w.files {
		if n%1000 == 0 {
			above = w.logNew(a, top, fmt.Sprint(n/1000), "")
		}
		if n%10 == 0 {
			dir = w.logNew(a, above, fmt.Sprint(n/10), "")
		}
		a.lastIno++
		text := strings.Repeat(fmt.Sprintf("// %d\n", n), 50)
		write := &meta.Write{Ino: a.lastIno, Extents: []meta.Extent{{Kind: meta.ExtentBlock, BlockOff: uint32(len(data)), Len: uint32(len(text))}}}
		create := &meta.Make{Parent: dir, Name: fmt.Sprint(n, ".js"), Mode: meta.ModeRegular | 0o644, Ino: a.lastIno}
		a.log = append(a.log, meta.LogRecord{Now: w.now(), Op: create}, meta.LogRecord{Now: w.now(), Op: write})
		if writes, data = append(writes, write), append(data, text...); len(writes) == 128 || n == w.files-1 {
			w.pack(writes, data)
			w.flush(a)
			writes, data = nil, nil
		}
	}
}

// pack gives the writes their data.
func (w *largeTreeWorld) pack(writes []*meta.Write, data []byte) {
	if !w.packed {
		for _, write := range writes {
			e := write.Extents[0]
			write.Extents[0] = meta.Extent{Kind: meta.ExtentInline, Len: e.Len, Inline: data[e.BlockOff:][:e.Len]}
		}
		return
	}
	block := meta.NewBlock{Epoch: 1, Len: uint32(len(data)), Acked: []chunk.ServerID{1}}
	binary.BigEndian.PutUint64(block.ID[:], uint64(len(w.blocks)+1))
	w.blocks[block.ID] = data
	for _, write := range writes {
		write.Blocks, write.Extents[0].Block = []meta.NewBlock{block}, block.ID
	}
}

func (w *largeTreeWorld) view(read func(kv.View)) {
	v, err := w.db.View()
	w.must(err)
	defer v.Release()
	read(v)
}

// empty removes all that is in a directory of the parent.
func (w *largeTreeWorld) empty(a *costAgent, dir meta.Ino) {
	var names []string
	var inos []meta.Ino
	w.view(func(v kv.View) {
		d, err := LoadDrive(v, 1)
		w.must(err)
		w.must(d.Space().Names(v, dir, func(name string, ino meta.Ino) bool {
			names, inos = append(names, name), append(inos, ino)
			return true
		}))
	})
	for i, name := range names {
		var op meta.Op = &meta.Unlink{Parent: dir, Name: name}
		if !strings.HasSuffix(name, ".js") {
			w.empty(a, inos[i])
			op = &meta.Rmdir{Parent: dir, Name: name}
		}
		if a.log = append(a.log, meta.LogRecord{Now: w.now(), Op: op}); len(a.log) == 128 {
			w.flush(a)
		}
	}
}

// advance applies an AdvanceMerge, and reports whether it was the last.
func (w *largeTreeWorld) advance(begin BeginMerge) bool {
	_, err := w.try(Item{Internal: &AdvanceMerge{Drive: begin.Drive, ID: begin.ID}})
	if !errs.Is(err, errs.Again) {
		w.must(err)
	}
	return err == nil
}

// merge takes the steps of a leader.
func (w *largeTreeWorld) merge(from meta.Version, o tree.MergeOptions) (c mergeCost) {
	runtime.GC()
	w.cost, w.blockReads, o.Contents, o.Last = cost{}, 0, tree.NewMergeContents(w), new(tree.LastPlan)
	begin, start := BeginMerge{Drive: 1, ID: 1, From: from}, processorTime(w.tb)
	unused := func([]meta.ReplacedFile) error { return nil }
	w.view(func(v kv.View) {
		_, err := PredictMerge(costView{keyCounter{v, &c.planKeys}, &c.plan}, begin, o, w.now(), unused)
		w.must(err)
	})
	w.apply(Item{Internal: &begin})
	o.Last.Confirm(nil)
	var pages []*StagePatch
	w.view(func(v kv.View) {
		v = costView{keyCounter{v, &c.planKeys}, &c.plan}
		m, _, err := MergeInto(v, begin.Drive)
		w.must(err)
		effects, err := NewMergeEffects(v, begin.Drive)
		w.must(err)
		c.reply, err = m.StageIf(v, o, w.now(), unused, func(page *StagePatch) error {
			err := effects.Add(page)
			effects.AddEvents(page)
			pages = append(pages, page)
			return err
		})
		w.must(err)
	})
	c.planTime, c.blockReads = processorTime(w.tb)-start, w.blockReads
	for _, page := range pages {
		w.apply(Item{Internal: page})
	}
	for done := false; !done; {
		before := w.cost.keys
		done = w.advance(begin)
		c.largestStep = max(c.largestStep, w.cost.keys-before)
	}
	c.apply, c.applyTime = w.cost, processorTime(w.tb)-start-c.planTime
	return c
}

// playLargeTree reports the cost of each row. It calls around with the row's name and its work.
func playLargeTree(tb testing.TB, files int, packed bool, around func(row string, run func() mergeCost)) {
	w := newLargeTreeWorld(tb, files, packed)
	w.fill(2)
	w.fill(3)
	around("merge", func() mergeCost { return w.merge(meta.Version{Drive: 2}, tree.MergeOptions{}) })
	around("same", func() mergeCost { return w.merge(meta.Version{Drive: 3}, tree.MergeOptions{}) })
	w.apply(Item{Internal: &CreateSnapshot{Drive: 1, Name: "s"}})
	remover := w.open(1, "remover")
	w.empty(remover, meta.RootIno)
	w.flush(remover)
	undo := &meta.RevertCall{Drive: 1, Selection: meta.Selection{By: "remover"}}
	around("undo", func() mergeCost { return w.merge(meta.Version{Drive: 1}, tree.MergeOptions{Revert: undo}) })
	around("rollback", func() mergeCost { return w.merge(meta.Version{Drive: 1, Snapshot: "s"}, tree.MergeOptions{}) })
}

// The leader plans once, and reads the records and the blocks of small files in groups.
func TestLargeTreeCost(t *testing.T) {
	const files, paths = 1000, 1000 + 100 + 2
	changed := map[string]uint64{"merge": paths, "undo": paths}
	playLargeTree(t, files, true, func(row string, run func() mergeCost) {
		c := run()
		if r := c.reply; !r.Applied || r.Added != changed[row] || r.Modified+r.Removed+r.ConflictCount > 0 {
			t.Errorf("%s: %+v", row, r)
		}
		if reads := c.plan.gets + c.plan.scans; reads > 4*files || c.blockReads > files/20 || c.apply.keys > 4*files {
			t.Errorf("%s of %d files: %d reads of the store, %d of blocks, and %d keys written", row, files, reads, c.blockReads, c.apply.keys)
		}
		if c.largestStep > files { // other drives wait for such a step
			t.Errorf("%s: one step has written %d keys", row, c.largestStep)
		}
	})
}

func TestSmallMergeSkipsTheParentsTree(t *testing.T) {
	const files = 3000
	w := newLargeTreeWorld(t, files, true)
	w.fill(2)
	w.merge(meta.Version{Drive: 2}, tree.MergeOptions{})
	a := w.open(3, "editor")
	w.logNew(a, meta.RootIno, "notes", "text")
	w.flush(a)
	if c := w.merge(meta.Version{Drive: 3}, tree.MergeOptions{}); c.reply.Added != 1 || c.plan.gets+c.plan.scans > files/20 {
		t.Errorf("%+v after %d gets and %d scans", c.reply, c.plan.gets, c.plan.scans)
	}
}

// BenchmarkLargeTree logs the costs for each file. A processor profile has a label for each row.
func BenchmarkLargeTree(b *testing.B) {
	for _, files := range []int{2000, 20_000, 200_000} {
		b.Run(fmt.Sprint(files), func(b *testing.B) {
			for b.Loop() {
				playLargeTree(b, files, false, func(row string, run func() mergeCost) {
					var c mergeCost
					var before, after runtime.MemStats
					runtime.ReadMemStats(&before)
					pprof.Do(b.Context(), pprof.Labels("row", row), func(context.Context) { c = run() })
					runtime.ReadMemStats(&after)
					each := func(total int) float64 { return float64(total) / float64(files) }
					b.Logf("%-8s leader: %3.0f µs, %4.1f gets, %4.1f scans; replica: %3.0f µs, %4.1f gets, %3.1f keys, %4.0f bytes; %5.0f bytes allocated, heap %d MiB", row,
						each(int(c.planTime.Microseconds())), each(c.plan.gets), each(c.plan.scans),
						each(int(c.applyTime.Microseconds())), each(c.apply.gets), each(c.apply.keys), each(c.apply.bytes),
						each(int(after.TotalAlloc-before.TotalAlloc)), after.HeapSys>>20)
				})
			}
		})
	}
}
