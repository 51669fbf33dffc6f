package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

// C16: a recall waits for all pieces of an append, but not for ever.
func TestLongAppendHoldsBackRecalls(t *testing.T) {
	piece := func(h *harness, file meta.Ino, following uint64) {
		h.wantResult(h.request(WriteFile{Ino: file, Data: []byte("x"), Append: true, Following: following}))
	}
	for name, end := range map[string]func(h *harness, file meta.Ino){
		"done":    func(h *harness, file meta.Ino) { piece(h, file, 0) },
		"killed":  func(h *harness, file meta.Ino) { h.step(CloseFile{Ino: file}) },
		"stopped": func(h *harness, _ meta.Ino) { h.idleFor(pieceTimeout) },
	} {
		t.Run(name, func(t *testing.T) {
			h := withLeases(t)
			h.ownDir(sharedDir)
			file := h.wantResult(h.request(createIn(sharedDir, "log"))).(*meta.EntryResult).Attr.Ino
			h.step(OpenFile{Ino: file})
			piece(h, file, 2)
			h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: file, Mode: meta.RecallRelease}}})
			h.advance(2 * maxHold)
			piece(h, file, 1)
			if h.c.stats.Recalls != 0 {
				t.Fatal("the recall has started between two pieces")
			}
			end(h, file)
			if h.c.stats.Recalls != 1 {
				t.Fatal("the recall has not started")
			}
		})
	}
}

// C16: the leader of a group to which the drive has moved must know that a repeated write is a first piece.
func TestLongAppendIsAnnouncedOnANewStream(t *testing.T) {
	h := withLeases(t)
	h.step(ClusterVersion{Version: meta.ClusterV6})
	h.c.cfg.Strict = true
	h.step(OpenFile{Ino: 7})
	h.request(WriteFile{Ino: 7, Data: []byte("x"), Append: true, Following: 1})
	h.out = nil
	h.reconnect()
	sent := frames[meta.Frame](h)
	announced := slices.IndexFunc(sent, func(f meta.Frame) bool { return f.FrameKind() == meta.FrameLongAppend })
	repeated := slices.IndexFunc(sent, func(f meta.Frame) bool { return f.FrameKind() == meta.FrameOp })
	if announced < 0 || announced > repeated {
		t.Fatalf("the announcement is frame %d, and the piece frame %d", announced, repeated)
	}
}
