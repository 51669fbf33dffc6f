package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

// A page of the index that arrived after the release would overwrite the next holder's commits.
func TestInheritedDatabaseLeaseIsReleasedAfterItsPages(t *testing.T) {
	const index = 12
	for name, database := range map[string]*Database{"open": {Main: 10, Log: 11, Index: index}, "closed": nil} {
		t.Run(name, func(t *testing.T) {
			h := newHarness(t)
			h.c, h.out = New(h.c.cfg), nil
			h.step(Inherit{
				Session: meta.Resume{Session: 77, Epoch: 4}, Root: 1, Generation: 1,
				Locks:  []meta.FileLock{meta.TurnLock(index, meta.LockExcl)},
				Kernel: []KernelInode{{Ino: index, Lookups: 1, Handles: 1, Paged: true, Database: database}},
			})
			h.streamUp()
			h.welcome(77)
			h.wantQuiet("while the kernel has pages")
			drained := false
			for _, v := range take[Invalidate](h) {
				drained = drained || slices.Contains(v.Items, Inval{Ino: index, Drain: true})
				h.step(Invalidated{Token: v.Token})
			}
			if !drained {
				t.Error("the adapter was allowed to postpone pages of the index")
			}
			sent := h.op().Op
			if x, ok := sent.(*meta.SetLock); !ok || x.Lock != meta.TurnLock(index, meta.Unlocked) {
				t.Fatalf("sent %+v, want the release of the database lease", sent)
			}
		})
	}
}
