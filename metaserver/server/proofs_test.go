package server

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// sharedBlock is a cluster in which files inside and outside /alpha share one block.
// Their borders are not those of its checksums.
type sharedBlock struct {
	*cold
	block meta.NewBlock
	data  []byte
	early *session // of /alpha, opened before the group switched to slices
	a, b  meta.Ino // in /alpha, at [100, 70100) and [70100, 70200) of the block
}

func newSharedBlock(t *testing.T) *sharedBlock {
	w := &sharedBlock{cold: newCold(t), data: make([]byte, 200_000)}
	rand.NewChaCha8([32]byte{1}).Read(w.data)
	w.add(chunk.BlockID{0: 0xab, 5: 0xcd, 11: 0xef}, w.data)
	w.block, w.early = w.blocks[len(w.blocks)-1], w.openAlpha()
	create := func(name string, off, length uint32) meta.Ino {
		made := w.se.do(&meta.Make{Parent: w.early.welcome.Root.Ino, Name: name, Mode: meta.ModeRegular | 0o644})
		ino := made.(*meta.EntryResult).Attr.Ino
		w.se.do(naming(ino, w.block.ID, off, length))
		return ino
	}
	w.a, w.b = create("a", 100, 70_000), create("b", 70_100, 100)
	return w
}

// naming makes a range of a published block the content of a file.
func naming(ino meta.Ino, id chunk.BlockID, off, length uint32) *meta.Write {
	return &meta.Write{Ino: ino, Extents: []meta.Extent{{Len: length, Kind: meta.ExtentBlock, Block: id, BlockOff: off}}}
}

func (w *sharedBlock) openAlpha() *session {
	return w.mustOpen(w.demo, "/alpha", w.claims(w.demo, func(k *capability.Claims) { k.Path = "/alpha" }))
}

func (w *sharedBlock) confine() { w.passUntil("slices", w.srv.replicas.get(1).blocksConfined) }

func mapOf(se *session, ino meta.Ino) *meta.MapResult {
	return se.do(&meta.ReadMap{Ino: ino, Len: meta.MaxSize}).(*meta.MapResult)
}

// get reads from a server that has a copy of the shared block.
func (w *sharedBlock) get(g chunk.Grant, ref meta.BlockRef, off, length uint32) ([]byte, error) {
	c, err := w.srv.chunks.Client(w.block.Acked[0])
	w.must(err)
	g.Proof = ref.Proof
	return chunk.Get(w.ctx, c, g, ref.ID, off, length)
}

func (w *sharedBlock) wantKind(what string, want errs.Kind, g chunk.Grant, ref meta.BlockRef, off, length uint32) {
	w.t.Helper()
	if _, err := w.get(g, ref, off, length); !errs.Is(err, want) {
		w.t.Errorf("%s: %v, want %v", what, err, want)
	}
}

func TestSubtreeReadsOnlyItsRanges(t *testing.T) {
	need.Time(t)
	for name, convert := range map[string]func(*cold){
		"copies": func(*cold) {},
		"shards": func(w *cold) { w.set(fourTwo, ""); w.settle() },
		"object": func(w *cold) { w.set(erasure.Scheme{}, testBucket); w.settle() },
	} {
		t.Run(name, func(t *testing.T) {
			w := newSharedBlock(t)
			w.confine()
			convert(w.cold)
			se := w.openAlpha()
			g, m := se.welcome.Grant, mapOf(se, w.a)
			ref := m.Blocks[0]
			if bytes.Contains(wire.Marshal(nil, 3, m), w.block.ID[:chunk.PiecePrefix]) {
				t.Error("the map gives away the id of the shared block")
			}
			// A mount may read any part of what it takes for a block.
			for _, r := range [][2]uint32{{0, ref.Len}, {65_000, 5000}, {69_999, 1}} {
				if got, err := w.get(g, ref, r[0], r[1]); err != nil || !bytes.Equal(got, w.data[100+r[0]:][:r[1]]) {
					t.Errorf("range %v: wrong data or %v", r, err)
				}
			}
			w.wantKind("one byte more", errs.Invalid, g, ref, 0, 70_001)
			w.wantKind("behind the end", errs.Invalid, g, ref, 70_000, 1)
			w.wantKind("an offset that wraps", errs.Invalid, g, ref, 1<<32-100, 100)
			w.wantKind("the real id", errs.Refused, g, meta.BlockRef{ID: w.block.ID}, 0, 100)
			w.wantKind("the real id with the proof", errs.Invalid, g, meta.BlockRef{ID: w.block.ID, Proof: ref.Proof}, 0, 70_001)
			w.wantKind("another block with the proof", errs.Refused, g, meta.BlockRef{ID: w.blocks[0].ID, Proof: ref.Proof}, 0, 1)
			for i := range ref.Proof {
				changed := meta.BlockRef{ID: w.block.ID, Proof: bytes.Clone(ref.Proof)}
				changed.Proof[i] ^= 1
				w.wantKind("a changed proof", errs.Refused, g, changed, 0, 1)
			}
			beta := w.mustOpen(w.demo, "/beta", w.claims(w.demo, nil))
			w.wantKind("another subtree", errs.NotExist, beta.welcome.Grant, ref, 0, 1)
		})
	}
}

func TestSlicesOfListingsAndWholeBlocks(t *testing.T) {
	w := newSharedBlock(t)
	w.confine()
	se := w.openAlpha()
	maps := se.do(&meta.ListDir{Dir: se.welcome.Root.Ino, Limit: 10, Maps: true}).(*meta.ListResult).Maps
	if len(maps) != 2 || maps[0].Blocks[0].ID != maps[1].Blocks[0].ID || maps[0].Blocks[0].Len != 70_100 {
		t.Fatalf("want one slice for the two neighbours: %+v", maps)
	}
	for _, m := range maps {
		e, at := m.Extents[0], map[meta.Ino]int{w.a: 100, w.b: 70_100}[m.Attr.Ino]
		got, err := w.get(se.welcome.Grant, m.Blocks[0], e.BlockOff, e.Len)
		if err != nil || e.Block != m.Blocks[0].ID || !bytes.Equal(got, w.data[at:][:m.Attr.Size]) {
			t.Errorf("inode %d: wrong data or %v", m.Attr.Ino, err)
		}
	}

	w.se.do(&meta.Write{Ino: w.a, Extents: []meta.Extent{{Off: 10, Len: 3, Kind: meta.ExtentInline, Inline: []byte("new")}}})
	if b := mapOf(se, w.a).Blocks; len(b) != 2 || b[0].Len != 10 || b[1].Len != 70_000-13 {
		t.Errorf("overwritten bytes are still in reach: %+v", b)
	}

	w.se.do(naming(w.b, w.block.ID, 0, w.block.Len))
	whole := mapOf(se, w.b).Blocks[0]
	if got, err := w.get(se.welcome.Grant, whole, 0, whole.Len); whole.ID != w.block.ID || !bytes.Equal(got, w.data) {
		t.Errorf("a whole block has id %v: %v", whole.ID, err)
	}
}

func TestSliceErrorsHideTheBlock(t *testing.T) {
	w := newSharedBlock(t)
	w.confine()
	se := w.openAlpha()
	ref := mapOf(se, w.a).Blocks[0]
	w.lose(w.block.ID, w.block.Acked[0])
	_, err := w.get(se.welcome.Grant, ref, 0, 1)
	if !errs.Is(err, errs.NotExist) || strings.Contains(err.Error(), w.block.ID.String()[:2*chunk.PiecePrefix]) {
		t.Error(err)
	}
}

func TestSubtreeWritesNameOnlyItsOwnBlocks(t *testing.T) {
	w := newSharedBlock(t)
	w.confine()
	se, other := w.openAlpha(), w.openAlpha()
	file := se.file("c")
	again := naming(file, w.block.ID, 0, 100)
	again.Blocks = []meta.NewBlock{w.block}
	for _, write := range []*meta.Write{naming(file, w.block.ID, 0, 100), again} {
		if err := se.try(write); !errs.Is(err, errs.Access) {
			t.Errorf("naming another session's block: %v", err)
		}
	}
	own := se.publish(file, chunk.BlockID{2}, 1, 2, 3)
	se.do(naming(se.file("d"), own.ID, 3, 4))
	if err := other.try(naming(file, own.ID, 0, 4)); !errs.Is(err, errs.Access) {
		t.Errorf("naming a block of another session of the subtree: %v", err)
	}

	// A session may publish any id that its group does not know, but cannot read it.
	foreign := w.open(w.drive("other"))
	unknown := meta.NewBlock{ID: chunk.BlockID{3}, PG: w.block.PG, Epoch: w.block.Epoch, Len: 5, Acked: w.block.Acked}
	foreign.put(unknown.ID, unknown.Acked...)
	stolen := se.file("e")
	se.write(stolen, unknown)
	w.wantKind("a block of another drive", errs.Refused, se.welcome.Grant, mapOf(se, stolen).Blocks[0], 0, 5)

	c, err := w.srv.chunks.Client(1)
	w.must(err)
	g, data := se.welcome.Grant, []byte("for the caches")
	err = c.Put(w.ctx, g, chunk.Block{ID: mapOf(se, w.a).Blocks[0].ID, Owner: g.Owner, Data: data, Sums: chunk.Sums(data)})
	if !errs.Is(err, errs.Invalid) {
		t.Errorf("storing a block under the id of a slice: %v", err)
	}
}

// Proofs cover whole blocks until every chunk server has confirmed that it serves
// slices. Then they are void, and sessions that were open go on working.
func TestSwitchToSlices(t *testing.T) {
	w := newSharedBlock(t)
	w.down(w.block.Acked[1], true)
	w.pass(w.maintainer)
	old := mapOf(w.early, w.a).Blocks[0]
	if _, err := w.get(w.early.welcome.Grant, old, 100, 10); err != nil || old.ID != w.block.ID {
		t.Fatalf("with a chunk server of unknown version: block %v, %v", old.ID, err)
	}
	own := w.early.publish(w.early.file("c"), chunk.BlockID{2}, 1, 2, 3)

	w.down(w.block.Acked[1], false)
	w.confine()
	w.early.do(naming(w.early.file("d"), own.ID, 3, 4))
	w.early.send(&meta.Renew{Seq: 1})
	g := recv[*meta.Renewed](w.early).Grant
	w.wantKind("an old proof", errs.NotExist, g, old, 0, 10)
	if got, err := w.get(g, mapOf(w.early, w.a).Blocks[0], 0, 10); !bytes.Equal(got, w.data[100:110]) {
		t.Errorf("with a new map: %v", err)
	}
	g.Rights &^= chunk.SlicesOnly
	w.wantKind("a grant without the restriction", errs.Refused, g, old, 0, 10)
}

// A session's grant ends with the session, long before it expires.
func TestEndedSessionReadsNoBlocks(t *testing.T) {
	w := newSharedBlock(t)
	w.confine()
	ended, ref := w.early.welcome.Grant, mapOf(w.early, w.a).Blocks[0]
	_, err := w.get(ended, ref, 0, 10)
	w.must(err)
	w.call(1, meta.CallEndSession, &meta.EndSessionCall{Group: 1, Session: w.early.welcome.Session}, &meta.Empty{})
	for deadline := time.Now().Add(30 * time.Second); err == nil && time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		_, err = w.get(ended, ref, 0, 10) // the cluster's clock stands still
	}
	if !errs.Is(err, errs.Refused) || !strings.Contains(err.Error(), "has ended") {
		t.Fatalf("a read of an ended session: %v", err)
	}
	for _, se := range []*session{w.se, w.openAlpha()} { // one in the roster, and one that is newer
		_, err = w.get(se.welcome.Grant, mapOf(se, w.a).Blocks[0], 0, 10)
		w.must(err)
	}
}
