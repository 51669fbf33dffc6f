package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

// A history needs the data of a file that is removed or emptied soon after it was written.
func TestFirstShortLivedVersionsAreLogged(t *testing.T) {
	h := withCredit(t, func(c *Config) { c.PromptCloses = 2 })
	for i, want := range []uint64{1, 2, 2} {
		ino := meta.Ino(10 + i)
		h.hold(meta.LeaseWrite, regular(ino, 0, 1))
		h.write(ino, 0, 100)
		if i == 0 {
			h.c.wb.beforeTruncate(ino, 0)
		} else {
			n := h.c.leases.nodeOf(ino)
			n.private = true
			h.c.wb.beforeUnlink(n)
		}
		if h.c.log.last != want {
			t.Fatalf("after file %d the log has %d records, want %d", i, h.c.log.last, want)
		}
	}
}

// Data of an unlinked, closed file is not published.
func TestUnlinkedFileIsForgotten(t *testing.T) {
	h := withCredit(t)
	ino := h.createFile("f")
	h.write(ino, 0, 5000)
	h.wantResult(h.request(&meta.Unlink{Parent: 1, Name: "f"}))
	h.advance(6e8)
	h.advance(logDelay)
	if n := len(take[PutBlock](h)); n != 0 {
		t.Fatal("published")
	}
	h.wantData(h.read(ino, 0, 10), pattern(0, 10), nil)
	h.step(Forget{Ino: ino, N: 1})
	if h.c.Stats().Dirty != 0 {
		t.Fatal("data stays")
	}
}

// Another mount may have opened the file before this one wrote to it.
func TestUnlinkedFileThatOthersKnowIsPublished(t *testing.T) {
	h := withCredit(t)
	ino := h.createFile("f")
	h.advance(logDelay)
	h.ackLog()
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: ino, Mode: meta.RecallQuery}}})
	h.write(ino, 0, 5000)
	h.wantResult(h.request(&meta.Unlink{Parent: 1, Name: "f"}))
	h.step(Forget{Ino: ino, N: 1})
	h.advance(6e8)
	h.stored(h.put())
	h.advance(logDelay)
	if r := h.records(); len(r) != 3 || r[1].Op.Kind() != meta.KindWrite {
		t.Fatalf("the records are %+v, want the creation, the data and the unlink", r)
	}
}
