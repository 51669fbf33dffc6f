package core

import (
	"bytes"
	"fmt"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// extract creates a file of n bytes and sets its mode, as tar does.
func (h *harness) extract(name string, n int) meta.Ino {
	h.t.Helper()
	ino := h.createFile(name)
	h.wantResult(h.request(WriteFile{Ino: ino, Data: extracted(ino, n)}))
	h.wantResult(h.request(&meta.SetAttr{Ino: ino, Set: meta.SetMode, Mode: 0o600}))
	return ino
}

func extracted(ino meta.Ino, n int) []byte { return pattern(uint64(ino), n) }

func largeBlocks(c *Config) { c.BlockSize = 64 << 10 }

func TestOpenBlockKeepsTheOrderOfTheLog(t *testing.T) {
	h := withCredit(t, largeBlocks)
	sizes := []int{5000, 100, 7000, 6000}
	var inos []meta.Ino
	for i, n := range sizes {
		inos = append(inos, h.extract(fmt.Sprint(i), n))
	}
	if n := len(take[PutBlock](h)); n != 0 {
		t.Fatalf("%d uploads while the block is open", n)
	}
	if h.c.timerAt > h.now+openBlockAge {
		t.Fatal("no timer closes the block")
	}
	h.advance(openBlockAge)
	p := h.put()
	h.stored(p)
	h.advance(logDelay)
	recs := h.records()
	if len(recs) != 3*len(sizes) {
		t.Fatalf("%d records", len(recs))
	}
	for i, ino := range inos {
		w := recs[3*i+1].Op.(*meta.Write)
		if recs[3*i].Op.(*meta.Make).Ino != ino || w.Ino != ino || recs[3*i+2].Op.(*meta.SetAttr).Ino != ino {
			t.Fatalf("the records of file %d are out of order", i)
		}
		if (len(w.Blocks) == 1) != (i == 0) {
			t.Fatalf("file %d lists %d blocks", i, len(w.Blocks))
		}
		e := one(h, w.Extents, "extents")
		data := e.Inline
		if e.Block == p.ID {
			data = p.Data[e.BlockOff:][:e.Len]
		}
		if !bytes.Equal(data, extracted(ino, sizes[i])) {
			t.Fatalf("file %d has wrong bytes", i)
		}
	}
}

// No file joins a block after something that may free it, or that waits for it.
func TestOpenBlockCloses(t *testing.T) {
	chmod := func(h *harness, ino meta.Ino) { h.request(&meta.SetAttr{Ino: ino, Set: meta.SetMode}) }
	for name, event := range map[string]func(*harness, meta.Ino){
		"unlink":   func(h *harness, _ meta.Ino) { h.request(&meta.Unlink{Parent: 1, Name: "a"}) },
		"truncate": func(h *harness, a meta.Ino) { h.request(&meta.SetAttr{Ino: a, Set: meta.SetSize}) },
		"fsync":    func(h *harness, a meta.Ino) { h.request(Fsync{Ino: a}) },
		"sync":     func(h *harness, _ meta.Ino) { h.request(SyncAll{}) },
		"overwrite": func(h *harness, a meta.Ino) {
			h.write(a, 0, 10)
			chmod(h, a)
		},
		"rename over": func(h *harness, _ meta.Ino) {
			h.createFile("b")
			h.request(&meta.Rename{OldParent: 1, OldName: "b", NewParent: 1, NewName: "a"})
		},
		"another block": func(h *harness, _ meta.Ino) { h.extract("b", h.c.cfg.BlockSize/2) },
		"recall": func(h *harness, a meta.Ino) {
			h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: a, Mode: meta.RecallRelease}}})
			for _, v := range take[Invalidate](h) {
				h.step(Invalidated{Token: v.Token})
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := withCredit(t, largeBlocks)
			a := h.extract("a", 5000)
			event(h, a)
			for _, p := range take[PutBlock](h) {
				if bytes.Equal(p.Data, extracted(a, 5000)) {
					return
				}
			}
			t.Fatal("the block is still open")
		})
	}
}

func TestOpenBlockIsBounded(t *testing.T) {
	for blockSize, files := range map[int]int{64 << 10: 13, 4 << 20: openBlockFiles} {
		h := withCredit(t, func(c *Config) { c.BlockSize = blockSize })
		var puts []PutBlock
		for i := range files + 1 {
			h.extract(fmt.Sprint(i), 5000)
			puts = append(puts, take[PutBlock](h)...)
		}
		if p := one(h, puts, "uploads"); len(p.Data) != files*5000 {
			t.Fatalf("block of %d bytes, want %d files", len(p.Data), files)
		}
	}
}

// The next holder of the first file could delete it, and the block with it.
func TestRecallWaitsForAllOfAnOpenBlock(t *testing.T) {
	h := withCredit(t, largeBlocks)
	a, b := h.extract("a", 5000), h.extract("b", 5000)
	if last := h.c.log.lastSeq(a); last != h.c.log.lastSeq(b)-1 {
		t.Fatalf("the first file waits for record %d, not for the Write of the second", last)
	}
}

func TestFailedOpenBlockFailsAllItsFiles(t *testing.T) {
	h := withCredit(t, largeBlocks)
	inos := []meta.Ino{h.extract("a", 5000), h.extract("b", 5000)}
	for _, ino := range inos {
		h.step(OpenFile{Ino: ino})
	}
	h.advance(openBlockAge)
	h.step(BlockFailed{Token: h.put().Token, Err: errs.E("put", errs.NoSpace, "", nil)})
	h.advance(logDelay)
	for _, r := range h.records() {
		if r.Op.Kind() == meta.KindWrite {
			t.Fatalf("sent %+v", r.Op)
		}
	}
	if h.c.log.sent != h.c.log.last {
		t.Fatal("the log is stuck")
	}
	h.ackLog()
	for _, ino := range inos {
		h.wantErr(h.request(Fsync{Ino: ino}), errs.NoSpace)
	}
}

func TestOpenBlockEndsWithItsSession(t *testing.T) {
	h := withCredit(t, largeBlocks)
	h.extract("a", 5000)
	h.evict()
	if h.c.wb.open.block != nil || h.c.Lost() == nil {
		t.Fatalf("open block %v, loss %v", h.c.wb.open.block, h.c.Lost())
	}
}
