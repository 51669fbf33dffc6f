package tree

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// relocationWorld is one file, its model, and the content of all blocks.
type relocationWorld struct {
	*world
	rand   *rand.Rand
	ino    meta.Ino
	want   []byte
	blocks map[chunk.BlockID][]byte
}

func newRelocationWorld(t *testing.T, seed uint64) *relocationWorld {
	w := &relocationWorld{world: newWorld(t), rand: rand.New(rand.NewPCG(seed, 7)), want: make([]byte, 600), blocks: map[chunk.BlockID][]byte{}}
	w.space.Version, w.space.cut = meta.ClusterV2, 2
	w.ino = w.make(meta.RootIno, "f", file).Ino
	return w
}

func (w *relocationWorld) store(data []byte) meta.NewBlock {
	id := chunk.BlockID{1, byte(len(w.blocks)), byte(len(w.blocks) >> 8)}
	w.blocks[id] = data
	return meta.NewBlock{ID: id, Len: uint32(len(data)), Acked: []chunk.ServerID{1}, Missing: []chunk.ServerID{2}}
}

func (w *relocationWorld) data(e meta.Extent) []byte {
	if e.Kind == meta.ExtentInline {
		return e.Inline
	}
	return w.blocks[e.Block][e.BlockOff:][:e.Len]
}

func (w *relocationWorld) mutate() {
	lo := w.rand.Uint64N(500)
	hi := lo + 1 + w.rand.Uint64N(1+w.rand.Uint64N(99))
	var err error
	switch kind := w.rand.IntN(30); {
	case kind == 0:
		lo *= w.rand.Uint64N(2)
		if _, err = w.try(&meta.SetAttr{Ino: w.ino, Set: meta.SetSize, Size: lo}); err == nil {
			clear(w.want[lo:])
		}
	case kind < 4:
		for clear(w.want[lo:hi]); lo < hi; {
			lo = w.do(&meta.Fallocate{Ino: w.ino, Off: lo, Len: hi - lo, Punch: true}).(*meta.AttrResult).Off
		}
	default:
		data := make([]byte, hi-lo)
		for i := range data {
			data[i] = byte(w.rand.Uint32())
		}
		op := &meta.Write{Ino: w.ino, Extents: []meta.Extent{{Off: lo, Len: uint32(len(data)), Kind: meta.ExtentInline, Inline: data}}}
		e := &op.Extents[0]
		if kind%2 == 0 {
			op.Blocks = []meta.NewBlock{w.store(data)}
			e.Kind, e.Inline, e.Block = meta.ExtentBlock, nil, op.Blocks[0].ID
		}
		if _, err = w.try(op); err == nil {
			copy(w.want[lo:], data)
		}
	}
	if err != nil && !errs.Is(err, errs.Again) {
		w.t.Fatal(err)
	}
}

// prepare copies and reserves what a policy selects.
func (w *relocationWorld) prepare(policy Policy) []Relocation {
	w.reclaim(100)
	plan, err := w.space.PlanCompaction(w.tx, w.ino, 0, meta.MaxSize, func(uint64) Policy { return policy })
	if err != nil {
		w.t.Fatal(err)
	}
	var r Relocation
	var data []byte
	for _, e := range plan.Extents {
		if n := len(r.Moves) - 1; n >= 0 && r.Moves[n].Off+uint64(r.Moves[n].Len) == e.Off {
			r.Moves[n].Len += e.Len
		} else {
			r.Moves = append(r.Moves, Move{w.ino, plan.Version, e.Off, e.Len, uint32(len(data))})
		}
		data = append(data, w.data(e)...)
	}
	if data == nil {
		return nil
	}
	r.Block = w.store(data)
	if err := Reserve(w.tx, w.st, Reservation{[]ReservedBlock{{ID: r.Block.ID, Len: r.Block.Len}}}); err != nil {
		w.t.Fatal(err)
	}
	return []Relocation{r}
}

// relocate commits, compares with the model and returns the file's extents.
func (w *relocationWorld) relocate(list []Relocation) []meta.Extent {
	before := w.attr(w.ino)
	if err := w.space.Relocate(w.tx, w.st, list); err != nil {
		w.t.Fatal(err)
	}
	m, got := w.do(&meta.ReadMap{Ino: w.ino, Len: meta.MaxSize}).(*meta.MapResult), make([]byte, len(w.want))
	for _, e := range m.Extents {
		copy(got[e.Off:], w.data(e))
	}
	w.check()
	if m.Attr != before || !bytes.Equal(got, w.want) {
		w.t.Fatalf("content or attributes changed: %+v, were %+v", m.Attr, before)
	}
	return m.Extents
}

func TestRelocationAgreesWithModel(t *testing.T) {
	for seed := range uint64(40) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := newRelocationWorld(t, seed)
			for range 40 {
				list := w.prepare(Policy{LivePercent: w.rand.Uint64N(101), MergeBytes: w.rand.Uint64N(100)})
				for range w.rand.IntN(12) {
					w.mutate()
				}
				w.relocate(list)
			}
			all := Policy{LivePercent: 100, MergeBytes: Window}
			w.relocate(w.prepare(all))
			if left := w.prepare(all); left != nil {
				t.Errorf("compaction does not converge: %+v", left)
			}
		})
	}
}

func TestRelocationKeepsWhatAWriteLeft(t *testing.T) {
	w := newRelocationWorld(t, 0)
	for off := uint64(0); off < 600; off += 100 {
		w.writeBlock(w.ino, w.store(make([]byte, 100)).ID, off)
	}
	abandoned := w.prepare(Policy{MergeBytes: Window})
	list := w.prepare(Policy{MergeBytes: Window})
	if err := w.space.Relocate(w.tx, w.st, abandoned); !errs.Is(err, errs.Stale) {
		t.Errorf("relocation into an abandoned block: %v", err)
	}
	if rec, _, _ := Block(w.tx, abandoned[0].Block.ID); rec.State != BlockFreed {
		t.Errorf("the abandoned block is not freed: %+v", rec)
	}
	w.writeBlock(w.ino, w.store(make([]byte, 100)).ID, 250)
	w.do(&meta.Unlink{Parent: meta.RootIno, Name: "f"}) // open files are compacted too
	if got, id := w.relocate(list), list[0].Block.ID; len(got) != 3 || got[0].Block != id || got[1].Block == id || got[2].Block != id {
		t.Errorf("want the write between two merged extents, got %+v", got)
	}
}
