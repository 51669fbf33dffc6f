package core

import (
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
