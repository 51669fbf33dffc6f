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
