package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

// Only the upload of a new name is local, and only if the servers accept its records.
func TestDraftsAreLocal(t *testing.T) {
	draft := meta.Make{Parent: sharedDir, Mode: meta.ModeRegular | meta.MakeUnnamed | 0o644, Excl: true}
	start := func(version meta.ClusterVersion) *harness {
		h := withLeases(t)
		h.step(ClusterVersion{Version: version})
		h.ownDir(sharedDir)
		return h
	}
	create := func(h *harness) meta.Ino { return h.wantResult(h.request(new(draft))).(*meta.EntryResult).Attr.Ino }

	h := start(meta.ClusterV7)
	first, second := create(h), create(h)
	if size := h.attr(sharedDir).Size; size != 0 {
		t.Errorf("the directory has %d entries before a link", size)
	}
	h.wantResult(h.request(&meta.Link{Ino: first, Parent: sharedDir, Name: "f", Replace: true}))
	if found := h.wantResult(h.request(&meta.Lookup{Parent: sharedDir, Name: "f"})).(*meta.EntryResult).Attr; found.Ino != first || found.Nlink != 1 {
		t.Errorf("the name has %+v", found)
	}
	h.request(&meta.Link{Ino: second, Parent: sharedDir, Name: "f", Replace: true})
	h.completeInval()
	if len(sentOps(h)) == 0 {
		t.Error("a replacement was local")
	}

	tmpfile := draft
	tmpfile.Excl = false
	if !start(meta.ClusterV6).asksServers(new(draft)) || !start(meta.ClusterV7).asksServers(&tmpfile) {
		t.Error("a file without a name was local before version 7, or for O_TMPFILE")
	}
}

// A long-lived session, such as the S3 gateway's, must not keep the space of an upload that failed.
func TestAbandonedDraftIsReleased(t *testing.T) {
	h := withLeases(t)
	h.step(ClusterVersion{Version: meta.ClusterV7})
	h.ownDir(sharedDir)
	draft := &meta.Make{Parent: sharedDir, Mode: meta.ModeRegular | meta.MakeUnnamed | 0o644, Excl: true}
	ino := h.wantResult(h.request(draft)).(*meta.EntryResult).Attr.Ino
	h.step(Forget{Ino: ino, N: 1})
	h.advance(unpinDelay)
	h.log()
	h.frame(&meta.LogAck{Seq: 1})
	h.advance(unpinDelay)
	if u := one(h, frames[*meta.Unpin](h), "unpins"); u.Pins[0] != (meta.Pin{Ino: ino, Count: 1}) {
		t.Errorf("unpin %+v", u)
	}
}
