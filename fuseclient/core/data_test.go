package core

import (
	"bytes"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func writeOf(h *harness, o *meta.OpFrame) *meta.Write {
	h.t.Helper()
	w, ok := o.Op.(*meta.Write)
	if !ok {
		h.t.Fatalf("sent %T, want a Write", o.Op)
	}
	return w
}

func withoutLeases(c *Config) { c.NoLeases = true }

// withWriteLeases returns a client with write leases on the empty files 10 to
// 13.
func withWriteLeases(t *testing.T, change ...func(*Config)) *harness {
	h := withCredit(t, change...)
	for ino := range meta.Ino(4) {
		h.hold(meta.LeaseWrite, regular(10+ino, 0, 1))
	}
	return h
}

// loggedWrite returns the only Write that is sent within logDelay.
func (h *harness) loggedWrite() *meta.Write {
	h.t.Helper()
	h.advance(logDelay)
	return h.record().Op.(*meta.Write)
}

func TestWindowAppliesToDataThatWasBufferedBefore(t *testing.T) {
	const blocks, atOnce = 12, 4
	h := withWriteLeases(t, func(c *Config) { c.MaxPuts = atOnce })
	for i := range uint64(blocks) {
		h.write(10, i*testBlock, testBlock)
	}
	h.frame(&meta.LogWindow{Bytes: testBlock})
	for _, p := range take[PutBlock](h) {
		h.stored(p)
	}
	for range blocks - atOnce {
		h.advance(logDelay)
		if early := take[PutBlock](h); len(early) > 0 {
			t.Fatalf("%d uploads have started while the window is full", len(early))
		}
		h.ackLog()
		h.stored(h.put())
	}
}

func TestFsyncDoesNotWaitForLaterData(t *testing.T) {
	for _, op := range []any{Fsync{Ino: 10}, SyncAll{}} {
		h := withWriteLeases(t)
		h.write(10, 0, 10)
		id := h.request(op)
		h.record()
		h.write(10, 0, 20)
		h.ackLog()
		h.wantResult(id)
		if h.c.Stats().Dirty == 0 {
			t.Fatal("later data is gone")
		}
	}
}

func TestSyncWrite(t *testing.T) {
	h := withWriteLeases(t)
	id := h.request(WriteFile{Ino: 10, Off: 5, Data: []byte("abc"), Sync: true, KillPriv: true, Cred: meta.Cred{UID: 7}})
	if w := h.loggedWrite(); !w.KillPriv || w.Cred.UID != 7 {
		t.Fatalf("%+v", w)
	}
	h.wantQuiet("not durable yet")
	h.ackLog()
	if r := h.wantResult(id).(*meta.AttrResult); r.Off != 5 || r.Attr.Size != 8 {
		t.Fatalf("%+v", r)
	}
}

func TestSetAttrIsLoggedAfterData(t *testing.T) {
	for _, op := range []meta.Op{
		&meta.SetAttr{Ino: 10, Set: meta.SetSize, Size: 20}, &meta.SetAttr{Ino: 10, Set: meta.SetMtime},
		&meta.SetAttr{Ino: 10, Set: meta.SetMode},
	} {
		h := withWriteLeases(t)
		h.write(10, 0, 10)
		h.wantResult(h.request(op))
		h.advance(logDelay)
		if recs := h.records(); len(recs) != 2 || recs[0].Op.Kind() != meta.KindWrite || recs[1].Op.Kind() != op.Kind() {
			t.Fatalf("logged %+v", recs)
		}
	}
}

// A file must not appear under its new name without its content.
func TestRenameOfAnUnknownNameFollowsAllData(t *testing.T) {
	h := withWriteLeases(t)
	h.write(10, 0, 10)
	h.write(11, 0, 10)
	h.request(&meta.Rename{OldParent: 1, OldName: "a", NewParent: 1, NewName: "b", Flags: meta.RenameExchange})
	if h.c.log.last != 2 {
		t.Fatalf("%d records", h.c.log.last)
	}
}

func TestLateCopyAfterPublication(t *testing.T) {
	h := withWriteLeases(t)
	h.write(10, 0, 5000)
	id := h.request(Fsync{Ino: 10})
	p := h.put()
	h.stored(p, 3)
	h.record()
	h.ackLog()
	h.wantResult(id)
	h.step(BlockLate{Token: p.Token, Server: 3})
	h.step(BlockLate{Token: p.Token, Server: 3})
	h.advance(lateAckDelay)
	if l := h.op().Op.(*meta.LateAck); len(l.Copies) != 1 || len(h.c.wb.uploads.byToken) != 0 {
		t.Fatalf("sent %+v; %d blocks are still tracked", l, len(h.c.wb.uploads.byToken))
	}
}

func TestFullChunkIsUploadedAtOnce(t *testing.T) {
	h := withWriteLeases(t)
	h.write(10, 0, 1000) // older than the chunk, so published before or with it
	for off := uint64(testBlock); off < 2*testBlock; off += 4096 {
		h.write(10, off, 4096)
	}
	p := h.put()
	if len(p.Data) != testBlock || !bytes.Equal(p.Data, pattern(testBlock, testBlock)) ||
		p.Owner != (chunk.Owner{Group: 1, Drive: 5, Session: 77, Epoch: 4}) {
		t.Fatalf("put %+v", p.Owner)
	}
	h.wantQuiet("not durable yet")
	h.stored(p, 3)
	w := h.loggedWrite()
	if len(w.Extents) != 2 || len(w.Extents[0].Inline) != 1000 || w.Extents[1].Block != p.ID || w.Extents[1].Len != testBlock {
		t.Fatalf("write %+v", w.Extents)
	}
	b := w.Blocks[0]
	if b.ID != p.ID || b.PG != 3 || b.Epoch != 2 || b.Len != testBlock || len(b.Acked) != 2 || len(b.Missing) != 1 {
		t.Fatalf("facts %+v", b)
	}
}

func TestRangesShareABlock(t *testing.T) {
	h := withWriteLeases(t)
	h.write(10, 0, 5000)
	h.write(10, 20<<10, 6000)
	h.write(10, 60<<10, 100)
	h.request(Fsync{Ino: 10})
	p := h.put()
	if len(p.Data) != 11000 {
		t.Fatalf("block of %d bytes", len(p.Data))
	}
	h.stored(p)
	w := h.loggedWrite()
	if len(w.Extents) != 3 || len(w.Blocks) != 1 {
		t.Fatalf("write %+v", w)
	}
	for _, e := range w.Extents {
		got := e.Inline
		if e.Kind == meta.ExtentBlock {
			got = p.Data[e.BlockOff : e.BlockOff+e.Len]
		}
		if !bytes.Equal(got, pattern(e.Off, int(e.Len))) {
			t.Fatalf("extent %d+%d has wrong bytes", e.Off, e.Len)
		}
	}
}

func TestManyShortRangesGoIntoBlocks(t *testing.T) {
	h := withWriteLeases(t)
	for i := range uint64(200) {
		h.write(10, i*8192, 1000)
	}
	h.request(Fsync{Ino: 10})
	total := 0
	for _, p := range take[PutBlock](h) {
		total += len(p.Data)
		h.stored(p)
	}
	if total != 200*1000 {
		t.Fatalf("%d bytes in blocks", total)
	}
}

func TestBackPressure(t *testing.T) {
	h := withWriteLeases(t, func(c *Config) { c.MaxDirty = 10000 })
	h.write(10, 0, 4000)
	h.wantQuiet("below half")
	a := h.request(WriteFile{Ino: 11, Data: make([]byte, 3000)})
	h.wantResult(a)
	first := h.loggedWrite() // above half: the oldest data is published
	if first.Ino != 10 {
		t.Fatalf("published %d", first.Ino)
	}
	b := h.request(WriteFile{Ino: 12, Data: make([]byte, 3500)})
	c := h.request(WriteFile{Ino: 13, Data: make([]byte, 1)})
	h.wantQuiet("no room, and none overtakes")
	h.ackLog()
	as := take[Answer](h)
	if len(as) != 2 || as[0].ID != b || as[1].ID != c {
		t.Fatalf("answers %+v", as)
	}
	// A write larger than the limit is accepted into an empty buffer.
	h = withWriteLeases(t, func(c *Config) { c.MaxDirty = 1000 })
	h.wantResult(h.request(WriteFile{Ino: 10, Data: make([]byte, 3000)}))
}

// TestGroups: a Write holds whole groups where it can.
func TestGroups(t *testing.T) {
	parts := func(spec ...string) *file {
		f := &file{}
		off := uint64(0)
		for i, s := range spec {
			p := &part{f: f, number: uint64(i + 1), ready: s[0] == 'r', endsGroup: s[1] == '.'}
			for range map[byte]int{'1': 1, 'm': 100, 'M': partExtents}[s[2]] {
				p.spans = append(p.spans, span{off: off, data: []byte{1}})
				off += 2
			}
			p.bytes = len(p.spans)
			f.parts = append(f.parts, p)
		}
		return f
	}
	for _, c := range []struct {
		what string
		f    *file
		want int
	}{
		{"one group", parts("r-1", "r.1"), 2},
		{"two groups", parts("r.1", "r-1", "r.1"), 3},
		{"second not ready", parts("r.1", "r-1", "w.1"), 1},
		{"first not ready", parts("r-1", "w.1", "r.1"), 0},
		{"second does not fit", parts("r.m", "r-m", "r.m"), 1},
		{"too large for one Write", parts("r-M", "r-M", "r.M"), 2},
		{"too large, its end not ready", parts("r-M", "r-M", "w.M"), 2},
	} {
		if got := c.f.partsForNextWrite(true); got != c.want {
			t.Errorf("%s: %d parts, want %d", c.what, got, c.want)
		}
	}
}

// Without a lease, the server executes appends one at a time and chooses their
// offsets.
func TestAppend(t *testing.T) {
	h := ready(t, withoutLeases)
	a := h.request(WriteFile{Ino: 10, Data: []byte("x"), Append: true})
	b := h.request(WriteFile{Ino: 10, Data: pattern(0, 40000), Append: true})
	o := h.op()
	if w := writeOf(h, o); !w.Append || string(w.Extents[0].Inline) != "x" {
		t.Fatalf("sent %+v", w)
	}
	r := attrOf(10, 31, 3) // another mount appended 20 bytes
	r.Off = 30
	h.reply(o.ID, r)
	if got := h.wantResult(a).(*meta.AttrResult); got.Off != 30 {
		t.Fatalf("%+v", got)
	}
	var data []byte
	for _, p := range take[PutBlock](h) {
		data = append(data, p.Data...)
		h.stored(p)
	}
	o = h.op()
	w := writeOf(h, o)
	if len(w.Blocks) != 3 || w.Extents[2].Off != 32<<10 || !bytes.Equal(data, pattern(0, 40000)) {
		t.Fatalf("sent %+v", w)
	}
	r = attrOf(10, 40031, 4)
	r.Off = 31
	h.reply(o.ID, r)
	if got := h.wantResult(b).(*meta.AttrResult); got.Off != 31 || got.Attr.Size != 40031 {
		t.Fatalf("%+v", got)
	}
}

// An unsent append uploads its blocks again, because they belonged to the old
// session.
func TestAppendStartsOverInTheNextSession(t *testing.T) {
	h := ready(t, withoutLeases)
	id := h.request(WriteFile{Ino: 10, Data: pattern(0, 8000), Append: true})
	old := h.put()
	h.evict()
	h.streamUp()
	h.welcome(78)
	p := h.put()
	if p.ID == old.ID || p.Owner.Session != 78 {
		t.Fatalf("put %+v", p.Owner)
	}
	h.stored(old)
	h.wantQuiet("the old block is ignored")
	h.stored(p)
	h.op()
	h.evict() // now it may have been executed
	h.wantErr(id, errs.IO)
}

func TestWriteLimits(t *testing.T) {
	h := withWriteLeases(t)
	h.wantErr(h.request(WriteFile{Ino: 10, Off: meta.MaxSize, Data: []byte("x")}), errs.FileTooLarge)
	h.wantResult(h.request(WriteFile{Ino: 10}))
	h.wantErr(h.request(&meta.Write{Ino: 10}), errs.Invalid)
	h = ready(t, func(c *Config) { c.Open.Capability.Mode = meta.ReadOnly })
	h.wantErr(h.request(WriteFile{Ino: 10, Data: []byte("x")}), errs.ReadOnly)
}

func TestAdjacentWritesAreNotCopied(t *testing.T) {
	const block = 4 * mergeMax
	for _, overwritten := range []bool{false, true} {
		h := withWriteLeases(t, func(c *Config) { c.BlockSize = block })
		memory := pattern(0, block)
		want := bytes.Clone(memory)
		h.wantResult(h.request(WriteFile{Ino: 10, Data: memory[:block/2]}))
		if overwritten {
			want[100] = 0
			h.wantResult(h.request(WriteFile{Ino: 10, Off: 100, Data: []byte{0}}))
		}
		h.wantResult(h.request(WriteFile{Ino: 10, Off: block / 2, Data: memory[block/2:]}))
		if got := h.put().Data; !bytes.Equal(got, want) || (&got[0] == &memory[0]) == overwritten {
			t.Errorf("overwritten %t: the block is wrong, or was copied when it need not be", overwritten)
		}
	}
}
