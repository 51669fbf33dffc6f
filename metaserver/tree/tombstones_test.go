package tree

import (
	"testing"

	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// A fork has a tombstone for each inherited extent that it has removed. No entry passes them all.
func TestTombstonesOfATruncatedFile(t *testing.T) {
	const extents, stride, mostKeys = 12_000, 1 << 20, 8_000
	const size = extents * stride
	w := newWorld(t)
	w.space.Version, w.st.Version = meta.MaxClusterVersion, meta.MaxClusterVersion
	ino := w.make(meta.RootIno, "f", meta.ModeRegular|0o644).Ino
	other := w.make(meta.RootIno, "g", meta.ModeRegular|0o644).Ino
	byteAt := func(off uint64) *meta.Write {
		return &meta.Write{Ino: ino, Extents: []meta.Extent{{Off: off, Len: 1, Kind: meta.ExtentInline, Inline: []byte{1}}}}
	}
	truncate := func(to uint64) *meta.SetAttr { return &meta.SetAttr{Ino: ino, Set: meta.SetSize, Size: to} }
	for i := range uint64(extents) {
		w.do(byteAt(i * stride))
	}
	base, err := layers.AddPin(w.tx, w.space.Layer, layers.Origin{Drive: 1})
	if err == nil {
		w.space.Drive, w.space.Layer = 2, w.space.Layer+1
		err = layers.Fork(w.tx, base, w.space.Layer, layers.Origin{Drive: 2})
	}
	if err != nil {
		t.Fatal(err)
	}
	w.do(truncate(stride + 1))
	w.reclaim(100)

	// step applies an operation, works off the queue, and checks the number of bytes that are left.
	step := func(what string, op meta.Op, bytes uint64) meta.Result {
		t.Helper()
		res := w.do(op)
		most := w.tx.keys
		for done := false; !done; most = max(most, w.tx.keys) {
			w.tx.keys = 0
			if done, err = w.space.ReclaimStep(w.tx, w.st, 100); err != nil {
				t.Fatal(err)
			}
		}
		if got := w.attr(ino).Bytes; most > mostKeys || got != bytes {
			t.Errorf("%s: an entry touched %d keys, and %d bytes are left instead of %d", what, most, got, bytes)
		}
		return res
	}
	step("a second truncation", truncate(stride), 1)
	for _, space := range []Space{w.space.Unbounded(), w.space} {
		w.space = space
		step("a write beyond the tombstones", byteAt(size), 2)
		step("a truncation across them", truncate(1), 1)
	}
	w.do(byteAt(size))
	for off := uint64(1); off < size; {
		off = step("a hole across them", &meta.Fallocate{Ino: ino, Off: off, Len: size - off, Punch: true, KeepSize: true}, 2).(*meta.AttrResult).Off
	}
	for off := uint64(0); off <= size; {
		off = step("a copy across them", &meta.Clone{Source: ino, SourceOff: off, Ino: other, Off: off, Len: size + 1 - off}, 2).(*meta.AttrResult).Off
	}
	if got := w.attr(other); got.Bytes != 2 || got.Size != size+1 {
		t.Errorf("the copy: %+v", got)
	}
	step("emptying", truncate(0), 0)
	w.check()
}
