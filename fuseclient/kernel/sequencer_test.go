package kernel

import (
	"bytes"
	"encoding/binary"
	"reflect"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

func sameIno(node uint64) meta.Ino { return meta.Ino(node) }

// answeredCall is a call of l with a fresh answer.
func answeredCall(l *sequencer, op any) *Call {
	c := &Call{sequencer: l}
	c.begin(op)
	c.Answered(&core.Answer{Result: &meta.AttrResult{}}, true)
	return c
}

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// An invalidation waits for the replies answered before it, in whatever order
// they are written, and for no others.
func TestInvalidationOrder(t *testing.T) {
	l := newSequencer()
	if !isClosed(l.addInval(nil).ready) || l.barrier() != nil {
		t.Error("nothing to wait for")
	}
	a, b, read := answeredCall(l, nil), answeredCall(l, nil), &Call{sequencer: l, unordered: true}
	read.Answered(&core.Answer{}, true)
	first := l.addInval([]core.Inval{{Epoch: true}})
	c := answeredCall(l, nil)
	second := l.barrier()
	l.onWritten(b)
	l.onWritten(c)
	if isClosed(first.ready) || isClosed(second) {
		t.Error("passed a reply that is not written")
	}
	a.begin(nil) // asks again: its first answer is never written
	if !isClosed(first.ready) || !isClosed(second) {
		t.Error("waits for a call that is unanswered again")
	}
	a.Answered(&core.Answer{}, true)
	if third := l.barrier(); third == nil || isClosed(third) {
		t.Error("the second answer is not waited for")
	}
	l.onWritten(a)
	l.onWritten(read)
	if l.busy.Load() != 0 || l.first != nil || l.last != nil || len(l.invals) != 0 {
		t.Errorf("left: %+v", l)
	}
}

// entryWithTimeouts returns an entry reply with timeouts of an hour.
func entryWithTimeouts(node uint64) []byte {
	b := entryOut(node)
	binary.NativeEndian.PutUint64(b[16:], 3600)
	binary.NativeEndian.PutUint64(b[24:], 3600)
	return b
}

// timeoutsOf returns the timeouts of a reply in seconds: entry, attributes, and
// so on. They are rounded up, because the time since the answer has been
// subtracted.
func timeoutsOf(h header, in, reply []byte) (out []uint64) {
	eachCacheItem(h, in, reply, func(v cacheItem) {
		for _, x := range []*timeoutField{v.entry, v.attr} {
			if x != nil {
				up := (uint64(binary.NativeEndian.Uint32(x.nsec)) + 1e9 - 1) / 1e9
				out = append(out, binary.NativeEndian.Uint64(x.sec)+up)
			}
		}
	})
	return out
}

func named(at int, name string) []byte { return append(make([]byte, at), name+"\x00more"...) }

// A reply loses the timeouts of the items that a later invalidation names (C1).
func TestTrimTimeouts(t *testing.T) {
	attr := make([]byte, 104)
	binary.NativeEndian.PutUint64(attr, 3600)
	page := append(direntPlus(7, "x"), direntPlus(8, "other")...)
	copy(page, entryWithTimeouts(7))
	copy(page[entryOutBytes+entryBytes("x", false):], entryWithTimeouts(8))
	const dir, ino = 3, 7
	for _, c := range []struct {
		name string
		op   uint32
		in   []byte
		body []byte
		item core.Inval
		want []uint64
	}{
		{"lookup, name", opLookup, named(40, "x"), entryWithTimeouts(ino), core.Inval{Dir: dir, Name: "x"}, []uint64{0, 3600}},
		{"lookup, other name", opLookup, named(40, "x"), entryWithTimeouts(ino), core.Inval{Dir: dir, Name: "y"}, []uint64{3600, 3600}},
		{"lookup, other directory", opLookup, named(40, "x"), entryWithTimeouts(ino), core.Inval{Dir: 4, Name: "x"}, []uint64{3600, 3600}},
		{"lookup, inode", opLookup, named(40, "x"), entryWithTimeouts(ino), core.Inval{Ino: ino}, []uint64{3600, 0}},
		{"lookup, epoch", opLookup, named(40, "x"), entryWithTimeouts(ino), core.Inval{Epoch: true}, []uint64{0, 3600}},
		{"absent, name", opLookup, named(40, "x"), entryWithTimeouts(0), core.Inval{Dir: dir, Name: "x"}, []uint64{0, 3600}},
		{"create, name", opCreate, named(56, "x"), entryWithTimeouts(ino), core.Inval{Dir: dir, Name: "x"}, []uint64{0, 3600}},
		{"link, name", opLink, named(48, "x"), entryWithTimeouts(ino), core.Inval{Dir: dir, Name: "x"}, []uint64{0, 3600}},
		{"mkdir, name", opMkdir, named(48, "x"), entryWithTimeouts(ino), core.Inval{Dir: dir, Name: "x"}, []uint64{0, 3600}},
		{"attributes", opGetAttr, named(40, ""), attr, core.Inval{Ino: dir, Attr: true}, []uint64{0}},
		{"attributes of another", opSetAttr, named(40, ""), attr, core.Inval{Ino: ino}, []uint64{3600}},
		{"listing, name", opReadDirPlus, nil, page, core.Inval{Dir: dir, Name: "x"}, []uint64{0, 3600, 3600, 3600}},
		{"listing, inode", opReadDirPlus, nil, page, core.Inval{Ino: 8}, []uint64{3600, 3600, 3600, 0}},
	} {
		l := newSequencer()
		h := header{op: c.op, node: dir}
		reply := reply(0, bytes.Clone(c.body))
		before := l.addInval([]core.Inval{c.item}) // precedes the answer
		call := answeredCall(l, nil)
		l.trimTimeouts(call, h, c.in, reply, sameIno)
		if got := timeoutsOf(h, c.in, reply); !isClosed(before.ready) || got[0] != 3600 {
			t.Errorf("%s: an invalidation before the answer took %v", c.name, got)
		}
		l.addInval([]core.Inval{c.item})
		l.trimTimeouts(call, h, c.in, reply, sameIno)
		if got := timeoutsOf(h, c.in, reply); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: timeouts %v, want %v", c.name, got, c.want)
		}
	}
}

// If a request asked the Backend twice, any invalidation since its first answer
// zeroes all timeouts.
func TestTrimTimeoutsAfterTwoAnswers(t *testing.T) {
	l := newSequencer()
	call := answeredCall(l, nil)
	call.begin(nil)
	l.addInval([]core.Inval{{Ino: 99}})
	call.Answered(&core.Answer{}, true)
	h, r := header{op: opCreate, node: 3}, reply(0, entryWithTimeouts(7))
	l.trimTimeouts(call, h, named(56, "x"), r, sameIno)
	if got := timeoutsOf(h, named(56, "x"), r); got[0] != 0 || got[1] != 0 {
		t.Errorf("timeouts %v", got)
	}
}

// Attributes get no timeout while the inode has pending drops, because a read
// could then reach the stale pages.
func TestTrimTimeoutsWithPendingDrop(t *testing.T) {
	l := newSequencer()
	d := l.addDrop(7, span{Off: 0, End: 4096})
	call := answeredCall(l, nil)
	h, r := header{op: opLookup, node: 3}, reply(0, entryWithTimeouts(7))
	l.trimTimeouts(call, h, named(40, "x"), r, sameIno)
	if got := timeoutsOf(h, named(40, "x"), r); got[0] != 3600 || got[1] != 0 {
		t.Errorf("timeouts %v", got)
	}
	l.finishDrops([]*pageDrop{d})
}

// A thread that applies its reply late must not cache the reply beyond the Backend's timeout.
func TestTimeoutsLeaveAMargin(t *testing.T) {
	f := &fileSystem{conn: new(conn)}
	got := f.cacheTimeouts(answerEntry, core.Cache{Entry: core.Time(10 * time.Second), Attr: core.Time(100 * time.Millisecond)})
	if want := (core.Cache{Entry: core.Time(9750 * time.Millisecond)}); got != want {
		t.Errorf("timeouts %+v, want %+v", got, want)
	}
}

// A timeout counts from the answer.
func TestLateReply(t *testing.T) {
	l := newSequencer()
	call := answeredCall(l, nil)
	call.answeredAt = call.answeredAt.Add(-600 * time.Second)
	h, r := header{op: opLookup, node: 3}, reply(0, entryWithTimeouts(7))
	l.trimTimeouts(call, h, named(40, "x"), r, sameIno)
	for _, got := range timeoutsOf(h, named(40, "x"), r) {
		if got < 2900 || got > 3000 {
			t.Errorf("timeout %d after 600 of 3600 s", got)
		}
	}
	call.answeredAt = call.answeredAt.Add(-4000 * time.Second)
	l.trimTimeouts(call, h, named(40, "x"), r, sameIno)
	if got := timeoutsOf(h, named(40, "x"), r); got[0] != 0 || got[1] != 0 {
		t.Errorf("timeouts %v after they expired", got)
	}
}

func TestSpans(t *testing.T) {
	for unit, want := range map[uint64]span{4 << 10: {Off: 68 << 10, End: 72 << 10}, 16 << 10: {Off: 64 << 10, End: 80 << 10}, 64 << 10: {Off: 64 << 10, End: 128 << 10}} {
		if got := alignSpan(70000, 1, unit); got != want {
			t.Errorf("pages of %d bytes: %v", unit, got)
		}
	}
	if got := pageSpan(1, 1); got != (span{Off: 0, End: uint64(unix.Getpagesize())}) {
		t.Errorf("the first page is %v", got)
	}
	if got := pageSpan(0, ^uint64(0)); got.End != endOfFile {
		t.Errorf("%v", got)
	}
}

// Only the pages that a request may have locked wait for its end.
func TestDeferLockedSpans(t *testing.T) {
	l := newSequencer()
	first, second, apart := &pageLocker{ino: 7, span: span{Off: 10, End: 20}}, &pageLocker{ino: 7, span: span{Off: 15, End: 30}}, &pageLocker{ino: 7, span: span{Off: 90, End: 99}}
	for _, locker := range []*pageLocker{first, second, apart} {
		l.addLocker(locker)
	}
	free, deferred := l.deferLockedSpans(7, []span{{Off: 40, End: 50}, {Off: 0, End: 12}, {Off: 12, End: 35}, {Off: 5, End: 8}}, false, nil)
	if !deferred || !reflect.DeepEqual(free, []span{{Off: 0, End: 10}, {Off: 30, End: 35}, {Off: 40, End: 50}}) {
		t.Fatalf("free: %v, deferred: %v", free, deferred)
	}
	if len(first.drops) != 1 || !reflect.DeepEqual(first.drops, second.drops) || len(apart.drops) != 0 {
		t.Fatalf("the requests have the drops %v, %v and %v", first.drops, second.drops, apart.drops)
	}
	if got := first.drops[0].spans; !reflect.DeepEqual(got, []span{{Off: 10, End: 20}, {Off: 20, End: 30}}) {
		t.Errorf("deferred: %v", got)
	}
	if free, deferred := l.deferLockedSpans(7, []span{{Off: 40, End: 50}}, true, nil); !deferred || len(free) != 0 {
		t.Errorf("with all set, free: %v, deferred: %v", free, deferred)
	}
}

// Entries are invalidated without flags.
func TestNotificationMessages(t *testing.T) {
	e := binary.NativeEndian
	m := invalEntryMessage(3, "nm")
	if e.Uint32(m) != uint32(len(m)) || int32(e.Uint32(m[4:])) != 3 || e.Uint64(m[8:]) != 0 ||
		e.Uint64(m[16:]) != 3 || e.Uint32(m[24:]) != 2 || e.Uint32(m[28:]) != 0 || string(m[32:]) != "nm\x00" {
		t.Errorf("% x", m)
	}
	for _, c := range []struct {
		pages  *span
		off, n int64
	}{{nil, -1, 0}, {&span{Off: 0, End: endOfFile}, 0, 0}, {&span{Off: 4096, End: 12288}, 4096, 8192}} {
		m := invalInodeMessage(9, c.pages)
		if len(m) != 40 || e.Uint32(m[4:]) != 2 || e.Uint64(m[16:]) != 9 || int64(e.Uint64(m[24:])) != c.off || int64(e.Uint64(m[32:])) != c.n {
			t.Errorf("%v: % x", c, m)
		}
	}
}

func TestReleaseAtLeast(t *testing.T) {
	for release, want := range map[string]bool{
		"6.16.0": true, "6.18.44-generic": true, "7.0": true, "10.1.2": true, "6.15.9": false, "6.1.0-13-amd64": false,
		"5.19": false, "6": false, "": false, "x.y": false,
	} {
		if releaseAtLeast(release, 6, 16) != want {
			t.Errorf("%q", release)
		}
	}
}

func FuzzEachCacheItem(f *testing.F) {
	f.Add(uint32(opReadDirPlus), []byte{}, reply(0, append(direntPlus(7, "name"), direntPlus(8, "")...)))
	f.Add(uint32(opCreate), named(56, "x"), reply(0, entryWithTimeouts(1)))
	f.Add(uint32(opStatx), []byte{}, reply(0, make([]byte, 300)))
	f.Fuzz(func(t *testing.T, op uint32, in, b []byte) {
		h := header{op: op, node: 3}
		eachCacheItem(h, in, b, func(v cacheItem) {
			v.entry.clear()
			v.attr.shorten(time.Second)
		})
		for _, x := range timeoutsOf(h, in, b) {
			_ = x
		}
	})
}
