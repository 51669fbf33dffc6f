package core

import (
	"bytes"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// withCredit returns a ready client with unlimited credit.
func withCredit(t *testing.T, change ...func(*Config)) *harness {
	h := ready(t, change...)
	h.frame(&meta.Credited{FirstGroup: 50, Groups: 100, Unlimited: true})
	h.out = nil
	return h
}

// hold gives the client a lease with these attributes.
func (h *harness) hold(kind meta.LeaseKind, a meta.Attr) {
	h.t.Helper()
	id := h.request(&meta.GetAttr{Ino: a.Ino})
	h.frame(&meta.Reply{ID: h.op().ID, Outcome: succeed(&meta.AttrResult{Attr: a}), Grants: []meta.Grant{{Ino: a.Ino, Kind: kind}}})
	h.wantResult(id)
	h.out = nil
}

// records removes all pending Send effects and returns the log records.
func (h *harness) records() (recs []meta.LogRecord) {
	for _, f := range frames[*meta.Log](h) {
		recs = append(recs, f.Records...)
	}
	return recs
}

func (h *harness) record() meta.LogRecord {
	h.t.Helper()
	return one(h, h.records(), "records")
}

func (h *harness) ackLog() { h.t.Helper(); h.frame(&meta.LogAck{Seq: h.c.log.sent}) }

func (h *harness) attr(ino meta.Ino) meta.Attr { return h.c.leases.nodeOf(ino).attr }

// read reads and expects the answer at once.
func (h *harness) read(ino meta.Ino, off uint64, n uint32) *FilePlan {
	h.t.Helper()
	return h.wantResult(h.request(ReadFile{Ino: ino, Off: off, Len: n})).(*FilePlan)
}

func (h *harness) wantData(p *FilePlan, want []byte, blocks map[chunk.BlockID]fakeBlock) {
	h.t.Helper()
	if got := assemble(p, blocks); !bytes.Equal(got, want) {
		h.t.Fatalf("read %d bytes, want %d, or wrong ones", len(got), len(want))
	}
}

func TestLeasedWriteGoesThroughTheLog(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseWrite, regular(10, 50, 7))
	a := h.write(10, 50, 20)
	b := h.write(10, 0, 10)
	if a.Size != 70 || b.Size != 70 || b.Mtime <= a.Mtime || b.Ctime != b.Mtime || a.Mtime <= 1000 {
		t.Fatalf("attributes %+v, %+v", a, b)
	}
	h.wantResult(h.request(Flush{Ino: 10}))
	if recs := h.records(); len(recs) != 0 {
		t.Fatalf("sent %+v before the data's age", recs)
	}
	h.advance(5e8)
	h.advance(logDelay)
	r := h.record()
	w := r.Op.(*meta.Write)
	if r.Now != b.Mtime || len(w.Extents) != 2 || w.Extents[1].Off != 50 {
		t.Fatalf("record %+v %+v, want time %d", r, w, b.Mtime)
	}
	if got := h.attr(10); got.DataVersion != 8 || got.Mtime != b.Mtime {
		t.Fatalf("attributes %+v", got)
	}
	h.ackLog()
	if s := h.c.Stats(); s.Dirty != 0 || s.Files != 0 {
		t.Fatalf("%+v", s)
	}
}

func TestLeasedFsync(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.write(10, 0, 10)
	for _, op := range []any{Fsync{Ino: 10}, SyncAll{}, WriteFile{Ino: 10, Data: []byte("x"), Sync: true}} {
		h.write(10, 0, 10)
		id := h.request(op)
		h.record()
		h.wantQuiet("not durable")
		h.ackLog()
		h.wantResult(id)
	}
	h.wantResult(h.request(Fsync{Ino: 10}))
}

func TestRefusedLeaseMeansSynchronous(t *testing.T) {
	for _, app := range []bool{false, true} {
		h := withCredit(t)
		id := h.request(WriteFile{Ino: 10, Off: 100, Data: []byte("abc"), Append: app})
		o := h.op()
		if a, ok := o.Op.(*meta.Acquire); !ok || len(a.Wants) != 1 || a.Wants[0] != (meta.Grant{Ino: 10, Kind: meta.LeaseWrite}) {
			t.Fatalf("sent %+v", o.Op)
		}
		h.reply(o.ID, &meta.AcquireResult{Attrs: []meta.Attr{regular(10, 0, 1)}})
		o = h.op()
		w := writeOf(h, o)
		if w.Append != app || !app && w.Extents[0].Off != 100 {
			t.Fatalf("sent %+v", w)
		}
		h.wantQuiet("not executed")
		r := attrOf(10, 103, 2)
		r.Off = 100
		h.reply(o.ID, r)
		if got := h.wantResult(id).(*meta.AttrResult); got.Off != 100 || got.Attr.Size != 103 {
			t.Fatalf("%+v", got)
		}
		if h.c.KeepPages(10) {
			t.Fatal("the kernel would keep pages that no lease covers")
		}
	}
}

func TestAcquiredLeaseMeansLocal(t *testing.T) {
	h := withCredit(t)
	id := h.request(WriteFile{Ino: 10, Data: []byte("abc"), Append: true})
	h.frame(&meta.Reply{ID: h.op().ID, Outcome: succeed(&meta.AcquireResult{Attrs: []meta.Attr{regular(10, 5, 1)}}),
		Grants: []meta.Grant{{Ino: 10, Kind: meta.LeaseWrite}}})
	if got := h.wantResult(id).(*meta.AttrResult); got.Off != 5 || got.Attr.Size != 8 {
		t.Fatalf("%+v", got)
	}
	if id = h.request(WriteFile{Ino: 10, Off: 77, Data: []byte("d"), Append: true}); h.wantResult(id).(*meta.AttrResult).Off != 8 {
		t.Fatal("second append")
	}
	h.request(Fsync{Ino: 10})
	if w := h.record().Op.(*meta.Write); w.Append || len(w.Extents) != 1 || w.Extents[0].Off != 5 || string(w.Extents[0].Inline) != "abcd" {
		t.Fatalf("%+v", w)
	}
}

// Records stay in order, so a later one also waits for an earlier one's block.
func TestLoggedDataKeepsItsOrder(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.write(10, 0, 5000)
	h.write(10, 100<<10, 10)
	if seq := h.c.wb.logBufferedData(10); seq != 1 {
		t.Fatalf("place %d", seq)
	}
	h.write(10, 200<<10, 10)
	if seq := h.c.wb.logBufferedData(10); seq != 2 {
		t.Fatalf("place %d", seq)
	}
	h.advance(logDelay)
	p := h.put()
	if recs := h.records(); len(recs) != 0 {
		t.Fatalf("sent %+v before the block is durable", recs)
	}
	h.stored(p)
	h.advance(logDelay)
	recs := h.records()
	if len(recs) != 2 || recs[0].Now >= recs[1].Now {
		t.Fatalf("records %+v", recs)
	}
	w := recs[0].Op.(*meta.Write)
	if len(w.Blocks) != 1 || w.Blocks[0].ID != p.ID || len(w.Extents) != 2 {
		t.Fatalf("%+v", w)
	}
	h.ackLog()
	if h.c.Stats().Dirty != 0 {
		t.Fatal("data stays")
	}
}

func TestBackgroundStoresBlocksFirst(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.write(10, 0, testBlock) // a full chunk
	p := h.put()
	h.write(10, testBlock, 10)
	if h.c.log.last != 0 {
		t.Fatal("record before the block is durable")
	}
	h.stored(p)
	h.advance(logDelay)
	if r := h.record(); r.Now != int64(h.attr(10).Mtime)-1 && r.Now >= h.attr(10).Mtime {
		t.Fatalf("time %d, newest %d", r.Now, h.attr(10).Mtime)
	}
	h.ackLog()
	h.request(Fsync{Ino: 10})
	if r := h.record(); r.Now != h.attr(10).Mtime {
		t.Fatalf("time %d, want %d", r.Now, h.attr(10).Mtime)
	}
}

func (h *harness) createFile(name string) meta.Ino {
	h.t.Helper()
	dir := meta.Attr{Ino: 1, Mode: meta.ModeDir | 0o755, Nlink: 2}
	if h.c.leases.nodeOf(1) == nil {
		h.hold(meta.LeaseWrite, dir)
		id := h.request(&meta.ReadDir{Dir: 1, Limit: 10})
		h.frame(&meta.Reply{ID: h.op().ID, Outcome: succeed(&meta.DirResult{EOF: true}), Grants: []meta.Grant{{Ino: 1, Kind: meta.LeaseWrite}}})
		h.wantResult(id)
	}
	id := h.request(&meta.Make{Parent: 1, Name: name, Mode: meta.ModeRegular | 0o644, Excl: true})
	return h.wantResult(id).(*meta.EntryResult).Attr.Ino
}

// Reading a locally created file needs no server, before or after its records
// are durable.
func TestNewFileNeedsNoServer(t *testing.T) {
	h := withCredit(t)
	ino := h.createFile("f")
	if p := h.read(ino, 0, 100); len(p.Pieces) != 0 || !p.Keep {
		t.Fatalf("%+v", p)
	}
	want := pattern(0, 9000)
	h.wantResult(h.request(WriteFile{Ino: ino, Data: bytes.Clone(want)}))
	h.wantData(h.read(ino, 0, 10000), want, nil)
	id := h.request(Fsync{Ino: ino})
	p := h.put()
	blocks := map[chunk.BlockID]fakeBlock{p.ID: {data: p.Data}}
	h.wantData(h.read(ino, 0, 10000), want, nil)
	h.stored(p)
	recs := h.records()
	if len(recs) != 2 || recs[0].Op.Kind() != meta.KindMake {
		t.Fatalf("records %+v", recs)
	}
	h.wantData(h.read(ino, 0, 10000), want, nil)
	h.ackLog()
	h.wantResult(id)
	if h.c.Stats().Files != 0 {
		t.Fatal("file record stays")
	}
	plan := h.read(ino, 100, 10000)
	h.wantData(plan, want[100:], blocks)
	if len(plan.Pieces) != 1 || plan.Pieces[0].Block == nil || plan.Pieces[0].Block.PG != 3 || !plan.Keep {
		t.Fatalf("%+v", plan)
	}
	// Overwritten in the middle.
	h.write(ino, 1000, 10)
	copy(want[1000:], pattern(1000, 10))
	h.request(Fsync{Ino: ino})
	h.ackLog()
	h.out = nil
	h.wantData(h.read(ino, 0, 10000), want, blocks)
}

// Writes and truncations in the log are overlaid on older maps.
func TestReadOverlaysLogRecords(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseWrite, regular(10, 100, 3))
	old := func() *meta.MapResult { return mapOf(regular(10, 100, 3), pattern(0, 100)) }
	h.write(10, 50, 100)
	id := h.request(&meta.SetAttr{Ino: 10, Set: meta.SetSize, Size: 60})
	h.wantResult(id)
	h.wantResult(h.request(WriteFile{Ino: 10, Off: 80, Data: []byte("abc")}))
	if a := h.attr(10); a.Size != 83 || a.DataVersion != 5 {
		t.Fatalf("%+v", a)
	}
	want := append(pattern(0, 60), make([]byte, 20)...)
	want = append(want, "abc"...)
	h.wantData(h.readVia(10, old()), want, nil)
	h.wantData(h.read(10, 0, 100), want, nil) // cached
	// A map that was requested before the records became durable, and arrives
	// afterwards, is requested again.
	h.c.reads.dropMap(10)
	id = h.request(ReadFile{Ino: 10, Len: 200})
	o := h.op()
	h.request(Fsync{Ino: 10})
	h.ackLog()
	h.out = nil
	h.reply(o.ID, old())
	o = h.op()
	h.reply(o.ID, &meta.MapResult{Attr: regular(10, 83, 6), Covered: meta.MaxSize, Extents: []meta.Extent{
		{Len: 60, Kind: meta.ExtentInline, Inline: pattern(0, 60)}, {Off: 80, Len: 3, Kind: meta.ExtentInline, Inline: []byte("abc")},
	}})
	h.wantData(h.wantResult(id).(*FilePlan), want, nil)
}

// Data that a truncation removes is not sent to the servers.
func TestTruncateDropsWhatItCuts(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.write(10, 0, 5000)
	h.c.wb.beforeTruncate(10, 0)
	if h.c.log.last != 0 || h.c.Stats().Dirty != 0 {
		t.Fatal("data of a file truncated to 0 was logged")
	}
	h.write(10, 0, 100)
	h.write(10, 8000, 100)
	h.c.wb.beforeTruncate(10, 50)
	h.advance(logDelay)
	if w := h.record().Op.(*meta.Write); len(w.Extents) != 1 || w.Extents[0].Len != 50 {
		t.Fatalf("%+v", w)
	}
}

// Data that is fsynced or recalled is sent inline, which avoids syncing a
// block. Data that only ages out goes to the chunk servers.
func TestUrgentDataIsInline(t *testing.T) {
	h := withCredit(t, func(c *Config) { c.Inline = meta.MaxInline })
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	inline := func() {
		t.Helper()
		if w := h.record().Op.(*meta.Write); len(w.Blocks) != 0 || len(w.Extents[0].Inline) != 9000 {
			t.Fatalf("%d blocks, %d bytes inline", len(w.Blocks), len(w.Extents[0].Inline))
		}
	}
	h.write(10, 0, 9000)
	h.request(Fsync{Ino: 10})
	inline()
	h.write(10, 0, 9000)
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
	for _, i := range take[Invalidate](h) {
		h.step(Invalidated{Token: i.Token})
	}
	inline()
	h.hold(meta.LeaseWrite, regular(11, 0, 1))
	h.write(11, 0, 9000)
	h.advance(5e8)
	if p := h.put(); len(p.Data) != 9000 {
		t.Fatalf("block of %d bytes", len(p.Data))
	}
}

// Small files share a block, and the records that refer to it are consecutive.
func TestSmallFilesShareABlock(t *testing.T) {
	h := withCredit(t, func(c *Config) { c.BlockSize = 64 << 10 })
	var want [][]byte
	for i := range meta.Ino(5) {
		h.hold(meta.LeaseWrite, regular(10+i, 0, 1))
		data := bytes.Repeat([]byte{byte('a' + i)}, 5000+int(i))
		want = append(want, data)
		h.wantResult(h.request(WriteFile{Ino: 10 + i, Data: bytes.Clone(data)}))
		h.write(10+i, 100<<10, 10)
		h.advance(1e6)
	}
	h.advance(5e8)
	p := h.put()
	if len(p.Data) != 5*5000+10 {
		t.Fatalf("block of %d bytes", len(p.Data))
	}
	for i := range meta.Ino(5) {
		h.readVia(10+i, mapOf(regular(10+i, 0, 1), nil))
	}
	// Logging one of the files logs them all.
	h.c.wb.logBufferedData(12)
	if h.c.log.last != 5 || h.c.wb.logBufferedData(12) != 5 || h.c.log.lastSeq(10) != 5 {
		t.Fatalf("%d records, the file waits for %d", h.c.log.last, h.c.log.lastSeq(12))
	}
	h.stored(p)
	h.advance(logDelay)
	recs := h.records()
	if len(recs) != 5 {
		t.Fatalf("%d records", len(recs))
	}
	blocks := map[chunk.BlockID]fakeBlock{p.ID: {data: p.Data}}
	for i, r := range recs {
		w := r.Op.(*meta.Write)
		if (len(w.Blocks) == 1) != (i == 0) {
			t.Fatalf("record %d brings %d blocks", i, len(w.Blocks))
		}
		e := w.Extents[len(w.Extents)-1]
		if e.Kind != meta.ExtentBlock {
			e = w.Extents[0]
		}
		if got := p.Data[e.BlockOff : e.BlockOff+e.Len]; !bytes.Equal(got, want[w.Ino-10]) {
			t.Fatalf("file %d has wrong bytes", w.Ino)
		}
	}
	h.ackLog()
	for i := range meta.Ino(5) {
		plan := h.read(10+i, 0, 6000)
		plan.Pieces = plan.Pieces[:1]
		h.wantData(plan, want[i], blocks)
	}
	if h.c.Stats().Dirty != 0 {
		t.Fatal("data stays")
	}
}

// Pages that the kernel writes back during a recall's invalidation are part of
// the recall's flush.
func TestRecallTakesDirtyPages(t *testing.T) {
	h := withCredit(t)
	h.step(OpenFile{Ino: 10})
	h.c.pins.pinFromReply(&meta.Attr{Ino: 10}, true)
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.write(10, 0, 10)
	h.frame(&meta.Recall{ID: 5, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
	v := one(h, take[Invalidate](h), "invalidations")
	h.wantResult(h.request(WriteFile{Ino: 10, Off: 4096, Data: pattern(0, 4096), Writeback: true, Append: true}))
	h.step(Invalidated{Token: v.Token})
	recs := h.records()
	if len(recs) != 1 || len(recs[0].Op.(*meta.Write).Extents) != 2 {
		t.Fatalf("records %+v", recs)
	}
	if id := h.request(WriteFile{Ino: 10, Data: []byte("x")}); id != 0 {
		if o := h.op(); o.Op.Kind() != meta.KindAcquire {
			t.Fatalf("sent %T after the flush", o.Op)
		}
	}
}

// Dirty pages of a file without a write lease must not wait for the servers,
// which wait for the recall.
func TestRecallUnderReadLease(t *testing.T) {
	h := withCredit(t)
	h.step(OpenFile{Ino: 10})
	h.c.pins.pinFromReply(&meta.Attr{Ino: 10}, true)
	h.hold(meta.LeaseRead, regular(10, 0, 1))
	h.frame(&meta.Recall{ID: 5, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
	v := one(h, take[Invalidate](h), "invalidations")
	h.wantResult(h.request(WriteFile{Ino: 10, Data: pattern(0, 100), Writeback: true}))
	for _, v := range take[Invalidate](h) { // attributes only, which no page blocks
		h.step(Invalidated{Token: v.Token})
	}
	w := writeOf(h, h.op())
	if len(w.Extents) != 1 || w.Append {
		t.Fatalf("%+v", w)
	}
	h.step(Invalidated{Token: v.Token})
	h.replyErr(h.c.ops.lastID, errs.NoSpace)
	if len(take[Answer](h)) != 0 {
		t.Fatal("answered twice")
	}
	h.wantErr(h.request(Fsync{Ino: 10}), errs.NoSpace)
}

func TestSessionLossUnderLease(t *testing.T) {
	h := withCredit(t)
	ino := h.createFile("f")
	h.step(OpenFile{Ino: ino})
	h.write(ino, 0, 5000)
	h.c.wb.logBufferedData(ino)
	h.write(ino, 0, 10)
	h.evict()
	h.wantErr(h.request(WriteFile{Ino: ino, Data: []byte("x")}), errs.IO)
	h.wantErr(h.request(Flush{Ino: ino}), errs.IO)
	h.step(CloseFile{Ino: ino})
	if s := h.c.Stats(); s.Dirty != 0 || s.Files != 0 {
		t.Fatalf("%+v", s)
	}
	if h.c.reads.maps.Has(ino) {
		t.Fatal("the map of a file that never was stays")
	}
}

// The age of the data that a crash can lose is bounded.
func TestStalledDataStopsWrites(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.hold(meta.LeaseWrite, regular(11, 0, 1))
	h.write(10, 0, 5000)
	h.advance(5e8)
	p := h.put()
	h.write(11, 0, 10)
	h.advance(stallAge + 1)
	id := h.request(WriteFile{Ino: 11, Off: 10, Data: []byte("x")})
	h.wantQuiet("the oldest data has been in flight for too long")
	h.stored(p)
	h.advance(logDelay)
	h.ackLog()
	h.wantResult(id)
}

// A copy that becomes durable while the block's record is in flight does not
// change the record, and is reported afterwards.
func TestLateCopyOfARecord(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.write(10, 0, testBlock)
	id := h.request(Fsync{Ino: 10})
	p := h.put()
	h.stored(p, 3)
	b := &h.record().Op.(*meta.Write).Blocks[0]
	h.step(BlockLate{Token: p.Token, Server: 3})
	if len(b.Missing) != 1 || b.Missing[0] != 3 || len(b.Acked) != 2 {
		t.Fatalf("the record that was sent changed: %+v", b)
	}
	h.advance(lateAckDelay)
	h.wantQuiet("nothing is published yet")
	h.ackLog()
	h.wantResult(id)
	h.advance(lateAckDelay)
	l, ok := h.op().Op.(*meta.LateAck)
	if !ok || len(l.Copies) != 1 || l.Copies[0] != (meta.BlockCopy{ID: p.ID, Server: 3}) {
		t.Fatalf("sent %+v", l)
	}
}

// A read far into a large file caches the extents that follow it, and the holes
// between them.
func TestMapOfALargeFileIsCachedInParts(t *testing.T) {
	const stride, start = 8 << 10, 100 << 30
	h := withCredit(t)
	attr := regular(10, 2*start, 3)
	h.hold(meta.LeaseRead, attr)
	m := &meta.MapResult{Attr: attr, Covered: start + mapMinExtents*stride}
	for i := range uint64(mapMinExtents) {
		id := chunk.BlockID{byte(i), 1}
		m.Extents = append(m.Extents, meta.Extent{Off: start + i*stride, Len: 4096, Kind: meta.ExtentBlock, Block: id})
		m.Blocks = append(m.Blocks, meta.BlockRef{ID: id, Len: 4096})
	}
	id := h.request(ReadFile{Ino: 10, Off: start, Len: 100})
	o := h.op()
	if ask := o.Op.(*meta.ReadMap); ask.Off != start || ask.Off+ask.Len != meta.MaxSize || ask.Limit != mapMinExtents {
		t.Fatalf("asked for %+v", ask)
	}
	h.reply(o.ID, m)
	h.wantResult(id)
	p := h.read(10, start+9*stride+4000, 100)
	if len(p.Pieces) != 2 || p.Pieces[0].Block.ID != (chunk.BlockID{9, 1}) || p.Pieces[0].BlockOff != 4000 || p.Pieces[1].Block != nil {
		t.Errorf("planned %+v", p.Pieces)
	}
	for _, off := range []uint64{start - 1, m.Covered - 1} {
		h.request(ReadFile{Ino: 10, Off: off, Len: 2})
		if ask := h.op().Op.(*meta.ReadMap); ask.Off != off {
			t.Errorf("a read at %d asked for %+v", off, ask)
		}
	}
}

func TestMapsExpire(t *testing.T) {
	for name, expire := range map[string]func(*harness){
		"a new stream": func(h *harness) {
			h.streamDown()
			h.streamUp()
			h.welcome(h.c.ses.id)
		},
		"its lifetime": func(h *harness) {
			h.c.reads.mapsExpiredAt -= Time(meta.MapLifetime)
			h.frame(&meta.Renewed{})
		},
	} {
		h, attr := withCredit(t), regular(10, 100, 3)
		h.hold(meta.LeaseRead, attr)
		h.readVia(10, &meta.MapResult{Attr: attr, Covered: meta.MaxSize}, readGrants(10)...)
		h.frame(&meta.Renewed{})
		if !h.c.reads.maps.Has(10) {
			t.Fatal("the map is not cached")
		}
		expire(h)
		if h.c.reads.maps.Has(10) {
			t.Errorf("the map outlasts %s", name)
		}
	}
}

// A map may arrive with two overwrites in it before either is acknowledged. The
// first acknowledgement must not bring back the older data.
func TestMapNewerThanTheAcknowledgedWrite(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	for _, data := range []string{"old", "new"} {
		h.wantResult(h.request(WriteFile{Ino: 10, Data: []byte(data)}))
		h.request(Fsync{Ino: 10})
	}
	h.records()
	h.readVia(10, mapOf(regular(10, 3, 3), []byte("new")))
	h.frame(&meta.LogAck{Seq: 1})
	h.out = nil
	h.wantData(h.read(10, 0, 3), []byte("new"), nil)
}
