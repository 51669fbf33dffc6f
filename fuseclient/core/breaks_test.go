package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

// Applications would notice a violation of these rules only within a window of
// microseconds between the kernel and the adapter, so they are checked
// directly. bench/sim names these tests in its table.

// C2: the kernel applies the attributes in a CREATE reply even if they are
// stale.
func TestCreateGivesNoAttributes(t *testing.T) {
	for _, brk := range []string{"", "C2-attr-in-create"} {
		h := withLeases(t, func(c *Config) { c.Break = brk })
		h.ownDir(1)
		local := h.answer(h.request(&meta.Make{Parent: 1, Name: "f", Mode: meta.ModeRegular, Excl: true}))
		id := h.request(&meta.Make{Parent: 2, Name: "g", Mode: meta.ModeRegular, Excl: true})
		h.replyWithGrants(h.op().ID, &meta.AcquireResult{}, nil) // refused: the servers execute it
		h.replyWithGrants(h.op().ID, &meta.EntryResult{Attr: regular(20, 0, 1), Created: true}, writeGrants(20))
		for _, a := range []Answer{local, h.answer(id)} {
			if a.Err != nil || (a.Cache.Attr == 0) != (brk == "") {
				t.Errorf("break %q: %+v", brk, a)
			}
		}
	}
}

// C9: operations under leases are answered without waiting for the servers.
func TestLocalOperationsDoNotWait(t *testing.T) {
	for _, brk := range []string{"", "C9-wait-for-log"} {
		h := withLeases(t, func(c *Config) { c.Break = brk })
		h.ownDir(1)
		for _, name := range []string{"a", "b"} {
			h.request(&meta.Make{Parent: 1, Name: name, Mode: meta.ModeRegular, Excl: true})
		}
		if n := len(take[Answer](h)); (n == 2) != (brk == "") {
			t.Errorf("break %q: %d of 2 are answered", brk, n)
		}
	}
}

// C6: pages that are read during a recall are not kept.
func TestPagesReadDuringRecall(t *testing.T) {
	for _, brk := range []string{"", "keep-after-recall"} {
		h := withCredit(t, func(c *Config) { c.Break = brk })
		h.step(OpenFile{Ino: 10})
		id := h.request(ReadFile{Ino: 10, Len: 100})
		h.replyWithGrants(h.op().ID, mapOf(regular(10, 100, 3), pattern(0, 100)), readGrants(10))
		if p := h.wantResult(id).(*FilePlan); !p.Keep {
			t.Fatal("not kept under a lease")
		}
		h.frame(&meta.Recall{ID: 5, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
		if p := h.wantResult(h.request(ReadFile{Ino: 10, Len: 100})).(*FilePlan); p.Keep != (brk != "") {
			t.Errorf("break %q: kept %v", brk, p.Keep)
		}
	}
}
