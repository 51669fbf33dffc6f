package core

import (
	"fmt"
	"runtime"
	"testing"

	"agentdrive/metaserver/meta"
)

// liveHeap is the size of all that is reachable, bytes.
func liveHeap() int {
	runtime.GC()
	runtime.GC() // pools are emptied by the second
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// crowd is a client whose kernel has listed many files.
type crowd struct {
	*hand
	empty int // the heap before
}

const (
	crowdDirs, crowdPerDir = 40, 500
	crowdFiles             = crowdDirs * crowdPerDir
	crowdFirst             = meta.Ino(1000) // the files' numbers follow
)

func newCrowd(t *testing.T, kind meta.LeaseKind) crowd {
	h := crowd{holding(t), liveHeap()}
	ino := crowdFirst
	for dir := meta.Ino(2); dir < 2+crowdDirs; dir++ {
		page := &meta.DirResult{EOF: true, Plus: true}
		grants := []meta.Grant{{Ino: dir, Kind: kind}}
		for range crowdPerDir {
			page.Entries = append(page.Entries, entryOf(fmt.Sprintf("file-%07d", ino), ino))
			grants = append(grants, meta.Grant{Ino: ino, Kind: kind})
			ino++
		}
		id := h.request(&meta.ReadDir{Dir: dir, Limit: crowdPerDir, Plus: true})
		h.granted(h.op().ID, page, grants)
		h.answered(id)
	}
	return h
}

// idle lets time pass with a session that is renewed. Invariants are left to costs:
// to check them takes as long as the table is large.
func (h crowd) idle(d Time) {
	for end := h.now + d; h.now < end; h.now += 50e6 {
		h.out = h.c.Step(h.now, Tick{})
		for _, r := range frames[*meta.Renew](h.hand) {
			h.c.Step(h.now, FrameIn{Stream: h.c.ses.stream, Frame: &meta.Renewed{Seq: r.Seq}})
		}
	}
	h.out = nil
}

// forget drops the kernel's references, which counts at once whatever is held.
func (h crowd) forget() {
	h.t.Helper()
	before := h.c.Stats().Referenced
	for i := range meta.Ino(crowdFiles) {
		h.c.Step(h.now, Forget{Ino: crowdFirst + i, N: 1})
	}
	if after := h.c.Stats().Referenced; before != crowdFiles || after != 0 {
		h.t.Errorf("%d inodes referenced before, %d after", before, after)
	}
}

// costs fails the test if more than limit bytes live for each file.
func (h crowd) costs(what string, limit int) {
	h.t.Helper()
	h.out = nil
	each := (liveHeap() - h.empty) / crowdFiles
	h.step(Tick{}) // behind it, so that the client lives
	h.t.Logf("%s: %d bytes for each inode", what, each)
	if each > limit {
		h.t.Errorf("%s: want at most %d; %+v", what, limit, h.c.Stats())
	}
}

// The limits leave room for the adapter and the collector within 1 KiB of RSS
// (docs/reference/performance.md, "Size").
func TestMemoryOfCachedInodes(t *testing.T) {
	const leased, referenced, forgotten = 450, 64, 4
	t.Run("leases end first", func(t *testing.T) {
		h := newCrowd(t, meta.LeaseRead)
		h.costs("under a lease", leased)
		h.idle(3 * idleTime)
		h.costs("only referenced", referenced)
		h.forget()
		h.idle(2 * unpinDelay)
		h.costs("forgotten", forgotten)
	})
	t.Run("the kernel forgets first", func(t *testing.T) {
		h := newCrowd(t, meta.LeaseWrite)
		h.costs("under a lease", leased)
		h.forget()
		h.idle((idleWrite + 3) * idleTime)
		h.costs("forgotten", forgotten)
		if s := h.c.Stats(); s.Pins+s.Nodes != 0 {
			t.Errorf("something is left: %+v", s)
		}
	})
}
