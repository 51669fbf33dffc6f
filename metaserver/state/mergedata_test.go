package state

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"reflect"
	"slices"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// rewrite writes a regular file's bytes again, in pieces of other sizes. It does that in place, or to a new file
// with the same name. One time in four, it changes a byte.
func (w *mergeWorld) rewrite(d *modelDrive, p string) {
	f := d.files[p]
	if f.mode&meta.ModeType != meta.ModeRegular || f.data == "" {
		return
	}
	data := []byte(f.data)
	if w.r.IntN(4) == 0 {
		data[w.r.IntN(len(data))]++
	}
	if w.r.IntN(2) == 0 {
		w.remove(d, p)
		w.try(d, &meta.Make{Parent: w.ino(d, path.Dir(p)), Name: path.Base(p), Mode: f.mode ^ pick(w.r, []uint32{0, 0, 0o100})})
	}
	off := 0
	for piece := range slices.Chunk(data, 500+w.r.IntN(5000)) {
		w.writePiece(d, w.ino(d, p), off, string(piece))
		off += len(piece)
	}
	d.files, _ = w.read(w.space(d))
}

// writePiece writes one extent, which is inline or in a block.
func (w *mergeWorld) writePiece(d *modelDrive, ino meta.Ino, off int, data string) {
	op := inline(ino, uint64(off), data)
	if w.r.IntN(2) == 0 {
		op.Blocks = []meta.NewBlock{w.newBlock(data)}
		op.Extents[0] = meta.Extent{Kind: meta.ExtentBlock, Off: uint64(off), Len: uint32(len(data)), Block: op.Blocks[0].ID}
	}
	w.try(d, op)
}

func (w *mergeWorld) mapOf(d *modelDrive, p string) *meta.MapResult {
	res, err := w.space(d).Read(w.view(), &meta.ReadMap{Ino: w.ino(d, p), Len: meta.MaxSize})
	w.must(err)
	return res.(*meta.MapResult)
}

// A fork edits and rewrites files of few and many extents, while the parent is pinned and both are compacted. Each merge
// makes the parent equal to the fork, keeps the extents of the files whose bytes are the same, and counts the others.
// The parent needs nothing of the fork afterwards, and its snapshots stay as they were.
func TestMergesOfEditedAndRewrittenFiles(t *testing.T) {
	kept := 0
	for seed := range uint64(testsize.Of(12, 60)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := newMergeWorld(t)
			w.r = rand.New(rand.NewPCG(seed, 4))
			parent := w.drives["P"]
			w.do(&SetHistory{Drive: parent.id, Keep: int64(seed%2) * int64(time.Hour)})
			for _, p := range []string{"/a", "/b", "/d/a", "/d/b"} {
				w.put(parent, p, w.text(1+w.r.IntN(3000)))
			}
			parent.files, _ = w.read(w.space(parent))
			for i := range 6 {
				w.scatter(parent, parent.files["/a"], w.ino(parent, "/a"), 256*i, 128)
			}
			w.fork()
			for round := range 6 {
				w.editOrRewrite(w.drives["F"])
				if w.r.IntN(2) == 0 {
					w.compact(parent)
					w.compact(parent)
				}
				name := fmt.Sprint("s", round)
				w.do(&CreateSnapshot{Drive: parent.id, Name: name})
				parent.snapshots[name] = parent.files.clone()
				kept += w.mergeAndCompare(tree.MergeOptions{MergeOptions: meta.MergeOptions{FastForward: seed%3 == 0}})
			}
			w.deleteDrive(w.drives["F"])
			w.collect()
			w.verify()
			w.runPatch(parent, meta.Version{Drive: parent.id, Snapshot: "s3"}, tree.MergeOptions{})
			w.wantFiles(w.space(parent), parent.snapshots["s3"])
		})
	}
	if kept == 0 {
		t.Error("no merge had a rewritten file")
	}
}

func (w *mergeWorld) editOrRewrite(d *modelDrive) {
	d.files, _ = w.read(w.space(d))
	for range 1 + w.r.IntN(5) {
		p := pick(w.r, []string{"/a", "/a", "/b", "/d/a", "/d/b"})
		f := d.files[p]
		switch n := w.r.IntN(8); {
		case n < 2 && p != "/a":
			w.rewrite(d, p)
		case n < 2 && f.data != "": // a few of the same bytes
			off := w.r.IntN(len(f.data))
			w.writePiece(d, w.ino(d, p), off, f.data[off:min(off+9, len(f.data))])
		case n == 2:
			w.compact(d)
		case n == 3:
			w.changeContent(d, f, w.ino(d, p))
		default:
			off, data := w.r.IntN(2000), w.text(1+w.r.IntN(9))
			w.writePiece(d, w.ino(d, p), off, data)
		}
		d.files, _ = w.read(w.space(d))
	}
	w.relocation = nil
}

// mergeAndCompare returns the number of files that have the same bytes in other extents.
func (w *mergeWorld) mergeAndCompare(o tree.MergeOptions) (rewritten int) {
	parent, fork := w.drives["P"], w.drives["F"]
	same, modified := map[string]*meta.MapResult{}, uint64(0)
	for p, f := range fork.files {
		if f.isDir() {
			continue
		}
		ours, theirs := w.mapOf(parent, p), w.mapOf(fork, p)
		untouched := reflect.DeepEqual(ours.Extents, theirs.Extents) // Bytes may differ then, because it counts dead extents
		if f.data == parent.files[p].data && f.data != "" && (untouched || ours.Attr.Bytes == theirs.Attr.Bytes) {
			same[p] = ours
			if !untouched {
				rewritten++
			}
		} else if f.data != "" || parent.files[p].data != "" {
			modified++
			continue
		}
		if f.mode != parent.files[p].mode {
			modified++
		}
	}
	if r := w.mergeInto("P", o); !r.Applied || r.Modified != modified || r.Added+r.Removed > 0 {
		w.t.Fatalf("%+v, want %d modified files", r, modified)
	}
	parent.files = w.wantFiles(w.space(parent), fork.files)
	for _, p := range slices.Sorted(maps.Keys(same)) {
		if now := w.mapOf(parent, p); now.Attr.Ino != same[p].Attr.Ino || !reflect.DeepEqual(now.Extents, same[p].Extents) {
			w.t.Fatalf("%s has other data: %+v, before %+v", p, now, same[p])
		}
	}
	return rewritten
}

// failingBlocks is a cluster whose chunk servers do not answer.
type failingBlocks struct{ reads int }

func (f *failingBlocks) ReadBlock(meta.BlockRef, uint32, []byte) error {
	f.reads++
	return errs.E("", errs.Unavailable, "", nil)
}

// Writing a file again is how a user repairs it.
func TestMergeReplacesUnreadableData(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P put a 1; P put b 2; fork; F put a 1; F put b 2")
	blocks := new(failingBlocks)
	reply, err := PreviewMergeWith(w.view(), 2, tree.MergeOptions{Contents: tree.NewMergeContents(blocks)})
	if err != nil || reply.Modified != 2 || blocks.reads != 1 {
		t.Errorf("%+v after %d reads: %v", reply, blocks.reads, err)
	}
}

// keyCounter counts the lookups, the scans and the scanned records.
type keyCounter struct {
	kv.View
	n *int
}

func (c keyCounter) Get(key []byte) ([]byte, bool, error) {
	*c.n++
	return c.View.Get(key)
}

func (c keyCounter) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	*c.n++
	return c.View.Scan(lo, hi, func(key, val []byte) bool {
		*c.n++
		return fn(key, val)
	})
}

func TestMergeOfOneWriteSkipsTheOtherExtents(t *testing.T) {
	const size, batch = 4096, 250
	cost := func(extents int, keep time.Duration) (keys int) {
		w := newLargeTreeWorld(t, 0, true)
		w.apply(Item{Internal: &SetHistory{Drive: 1, Keep: int64(keep)}})
		a := w.open(1, "loader")
		ino := w.logNew(a, meta.RootIno, "data", "text")
		write := func(a *costAgent, first, n int, fill byte) {
			op := &meta.Write{Ino: ino}
			for i := range n {
				op.Extents = append(op.Extents, meta.Extent{Kind: meta.ExtentBlock, Off: uint64(first+i) * 2 * size, Len: size})
			}
			w.pack([]*meta.Write{op}, slices.Repeat([]byte{fill}, size))
			for i := range op.Extents {
				op.Extents[i].Block = op.Blocks[0].ID
			}
			a.log = append(a.log, meta.LogRecord{Now: w.now(), Op: op})
			w.flush(a)
		}
		for first := 0; first < extents; first += batch {
			write(a, first, batch, 'a')
		}
		w.apply(Item{Internal: &InitFork{Drive: 4, Name: "edited", From: meta.Version{Drive: 1}}})
		write(w.open(4, "editor"), extents-7, 1, 'b')
		c := w.merge(meta.Version{Drive: 4}, tree.MergeOptions{})
		if c.reply.Modified != 1 || c.blockReads > 8 {
			t.Errorf("%+v after %d reads of blocks", c.reply, c.blockReads)
		}
		t.Logf("%d extents: %d keys and %v to plan, %v to apply", extents, c.planKeys, c.planTime, c.applyTime)
		return c.planKeys + c.apply.gets + c.apply.keys
	}
	for _, keep := range []time.Duration{0, time.Hour} {
		if few, many := cost(5000, keep), cost(50_000, keep); many > 2*few || many > 1000 {
			t.Errorf("with a history of %v: %d keys for 5,000 extents, %d for 50,000", keep, few, many)
		}
	}
}
