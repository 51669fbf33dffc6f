package core

import (
	"fmt"
	"testing"

	"agentdrive/metaserver/meta"
)

func TestFullLogWindowDelaysLocalOperations(t *testing.T) {
	for _, relief := range []meta.Frame{&meta.LogAck{Seq: 1}, &meta.LogWindow{}} {
		h := sharing(t, meta.ClusterV3)
		h.frame(&meta.LogWindow{Records: 4})
		for i := range 4 {
			h.wantResult(h.request(createIn(sharedDir, fmt.Sprint(i))))
			if got, want := len(h.records()), i%2*2; got != want {
				t.Fatalf("operation %d sent %d records, want %d", i, got, want)
			}
		}
		id := h.request(createIn(sharedDir, "late"))
		if answers := take[Answer](h); len(answers) > 0 {
			t.Fatalf("answered with a full window: %+v", answers)
		}
		h.frame(relief)
		h.wantResult(id)
	}
}

func TestClosedFileCountsAgainstLogWindow(t *testing.T) {
	for window, want := range map[uint32]int{0: 1, 16: 2} {
		h := sharing(t, meta.ClusterV3)
		h.frame(&meta.LogWindow{Records: window})
		ino := h.wantResult(h.request(createIn(sharedDir, "file"))).(*meta.EntryResult).Attr.Ino
		h.step(OpenFile{Ino: ino})
		h.wantResult(h.request(WriteFile{Ino: ino, Data: []byte("data")}))
		h.step(CloseFile{Ino: ino})
		if got := len(h.c.log.recs); got != want {
			t.Errorf("window %d: %d records, want %d", window, got, want)
		}
	}
}
