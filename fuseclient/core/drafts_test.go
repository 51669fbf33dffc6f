package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// openDraft writes a draft as cp does.
func (h *harness) openDraft(size int) meta.Ino {
	h.t.Helper()
	create := &meta.Make{Parent: sharedDir, Mode: meta.ModeRegular | meta.MakeUnnamed | 0o644, Excl: true}
	ino := h.wantResult(h.request(create)).(*meta.EntryResult).Attr.Ino
	h.step(OpenFile{Ino: ino})
	h.write(ino, 0, size)
	h.wantResult(h.request(&meta.SetAttr{Ino: ino, Set: meta.SetMtime}))
	return ino
}

func TestDraftWithLostDataGetsNoName(t *testing.T) {
	for _, size := range []int{10, 2 * InlineFile} {
		h := withLeases(t)
		h.step(ClusterVersion{Version: meta.ClusterV7})
		h.ownDir(sharedDir)
		link := &meta.Link{Ino: h.openDraft(size), Parent: sharedDir, Name: "f", Replace: true}
		var id ReqID
		if size > InlineFile { // it waits for its block
			id = h.request(link)
		}
		h.evict()
		if size <= InlineFile {
			id = h.request(link)
		}
		h.wantErr(id, errs.IO)
	}
}

// An upload is local, but only if the servers accept its records.
func TestDraftsAreLocal(t *testing.T) {
	draft := meta.Make{Parent: sharedDir, Mode: meta.ModeRegular | meta.MakeUnnamed | 0o644, Excl: true}
	start := func(version meta.ClusterVersion) *harness {
		h := withLeases(t)
		h.step(ClusterVersion{Version: version})
		h.ownDir(sharedDir)
		return h
	}

	h := start(meta.ClusterV7)
	first, second := h.openDraft(10), h.openDraft(10)
	if size := h.attr(sharedDir).Size; size != 0 {
		t.Errorf("the directory has %d entries before a link", size)
	}
	h.wantResult(h.request(&meta.Link{Ino: first, Parent: sharedDir, Name: "f", Replace: true}))
	if found := h.wantResult(h.request(&meta.Lookup{Parent: sharedDir, Name: "f"})).(*meta.EntryResult).Attr; found.Ino != first || found.Nlink != 1 {
		t.Errorf("the name has %+v", found)
	}
	h.wantResult(h.request(&meta.Link{Ino: second, Parent: sharedDir, Name: "f", Replace: true}))
	if old, dir := h.attr(first), h.attr(sharedDir); old.Nlink != 0 || dir.Size != 1 || len(sentOps(h)) > 0 {
		t.Errorf("after a replacement the old file has %d links, and the directory %d entries", old.Nlink, dir.Size)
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
