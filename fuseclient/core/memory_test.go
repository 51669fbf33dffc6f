package core

import (
	"fmt"
	"runtime"
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

// liveHeap returns the size of the reachable heap, in bytes.
func liveHeap() int {
	runtime.GC()
	runtime.GC() // pools are emptied by the second
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// manyFiles is a client whose kernel has listed many files.
type manyFiles struct {
	*harness
	empty int // the heap before
}

const (
	manyDirs, filesPerDir = 40, 500
	totalFiles            = manyDirs * filesPerDir
	firstFileIno          = meta.Ino(1000) // the files' numbers follow
)

func newManyFiles(t *testing.T, kind meta.LeaseKind) manyFiles {
	h := manyFiles{withLeases(t), liveHeap()}
	ino := firstFileIno
	for dir := meta.Ino(2); dir < 2+manyDirs; dir++ {
		page := &meta.DirResult{EOF: true, Plus: true}
		grants := []meta.Grant{{Ino: dir, Kind: kind}}
		for range filesPerDir {
			page.Entries = append(page.Entries, entryOf(fmt.Sprintf("file-%07d", ino), ino))
			grants = append(grants, meta.Grant{Ino: ino, Kind: kind})
			ino++
		}
		id := h.request(&meta.ReadDir{Dir: dir, Limit: filesPerDir, Plus: true})
		h.replyWithGrants(h.op().ID, page, grants)
		h.wantResult(id)
	}
	return h
}

// idle lets time pass while the session is renewed. It does not check the
// invariants, which takes time proportional to the table; wantBytesPerFile
// does.
func (h manyFiles) idle(d Time) {
	for end := h.now + d; h.now < end; h.now += 50e6 {
		h.out = slices.Clone(h.c.Step(h.now, Tick{}))
		for _, v := range take[Invalidate](h.harness) {
			h.c.Step(h.now, Invalidated{Token: v.Token})
		}
		for _, r := range frames[*meta.Renew](h.harness) {
			h.c.Step(h.now, FrameIn{Stream: h.c.ses.stream, Frame: &meta.Renewed{Seq: r.Seq}})
		}
	}
	h.out = nil
}

// forget drops the kernel's references. Stats shows that at once, even under
// leases.
func (h manyFiles) forget() {
	h.t.Helper()
	before := h.c.Stats().Referenced
	for i := range meta.Ino(totalFiles) {
		h.c.Step(h.now, Forget{Ino: firstFileIno + i, N: 1})
	}
	if after := h.c.Stats().Referenced; before != totalFiles || after != 0 {
		h.t.Errorf("%d inodes referenced before, %d after", before, after)
	}
}

// wantBytesPerFile fails the test if more than limit bytes live for each file.
func (h manyFiles) wantBytesPerFile(what string, limit int) {
	h.t.Helper()
	h.out = nil
	each := (liveHeap() - h.empty) / totalFiles
	h.step(Tick{}) // after the measurement, to keep the client alive
	h.t.Logf("%s: %d bytes for each inode", what, each)
	if each > limit {
		h.t.Errorf("%s: want at most %d; %+v", what, limit, h.c.Stats())
	}
}

// The limits leave room for the adapter and the collector within 1 KiB of RSS
// (docs/operations/capacity.md, "Unit costs").
func TestMemoryOfCachedInodes(t *testing.T) {
	const leased, referenced, forgotten = 450, 64, 4
	t.Run("leases end first", func(t *testing.T) {
		h := newManyFiles(t, meta.LeaseRead)
		h.wantBytesPerFile("under a lease", leased)
		h.c.cfg.MaxNodes = 1
		h.idle(2 * maxCacheTimeout)
		h.wantBytesPerFile("only referenced", referenced)
		h.forget()
		h.idle(2 * unpinDelay)
		h.wantBytesPerFile("forgotten", forgotten)
	})
	t.Run("the kernel forgets first", func(t *testing.T) {
		h := newManyFiles(t, meta.LeaseWrite)
		h.wantBytesPerFile("under a lease", leased)
		h.forget()
		h.c.cfg.MaxNodes = 0
		h.idle(2 * maxCacheTimeout)
		h.wantBytesPerFile("forgotten", forgotten)
		if s := h.c.Stats(); s.Pins+s.Nodes != 0 {
			t.Errorf("something is left: %+v", s)
		}
	})
}
