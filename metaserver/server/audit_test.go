package server

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestAuditCoversEveryPage(t *testing.T) {
	w := newWorld(t)
	se := w.open(w.drive("demo"))
	const files, blocksEach = 20, 60 // more than one page
	for f := range files {
		write := &meta.Write{Ino: se.file(fmt.Sprint(f))}
		for b := range blocksEach {
			id := chunk.BlockID{1, byte(f), byte(b)}
			se.put(id, 1, 3)
			write.Extents = append(write.Extents, meta.Extent{Off: uint64(b), Len: 1, Kind: meta.ExtentBlock, Block: id})
			write.Blocks = append(write.Blocks, meta.NewBlock{ID: id, Epoch: 3, Len: 1, Acked: []chunk.ServerID{1, 2, 3}})
		}
		se.do(write)
	}
	if err := maintenance.NewAuditor(w.env(1).Env).Pass(w.ctx); err != nil {
		t.Fatal(err)
	}
	if g := w.group(); g.Repair.Blocks != files*blocksEach || !slices.Equal(g.RepairTargets, []chunk.ServerID{2}) {
		t.Fatalf("repair list %+v for servers %v", g.Repair, g.RepairTargets)
	}
	w.passUntil("refill", func() bool { return w.group().Repair.Blocks == 0 })
	w.want("last block", chunk.BlockID{1, files - 1, blocksEach - 1}, "123")
}

// A mount may publish a block long after a disk that is now gone acknowledged it.
func TestAuditFindsLatePublication(t *testing.T) {
	w := newWorld(t)
	se := w.open(w.drive("demo"))
	env := w.env(1)
	a := maintenance.NewAuditor(env.Env)
	if err := a.Pass(w.ctx); err != nil {
		t.Fatal(err)
	}
	w.lose(se.publish(se.file("f"), chunk.BlockID{1}, 1, 2, 3).ID, 2)
	env.skip(time.Minute)
	if err := a.Pass(w.ctx); err != nil {
		t.Fatal(err)
	}
	if r := w.group().Repair; r.Blocks != 1 {
		t.Errorf("repair list %+v, want one copy", r)
	}
}

func TestGroupReportIsPaged(t *testing.T) {
	w := newWorld(t)
	const drives, nameBytes = 300, 40 << 10 // more than a gRPC message holds
	var wg sync.WaitGroup
	for worker := range 10 {
		wg.Go(func() {
			for id := worker + 1; id <= drives; id += 10 {
				if _, err := w.srv.replicas.get(1).submit(w.ctx, &state.InitDrive{Drive: meta.DriveID(id), Name: strings.Repeat("x", nameBytes)}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	g, err := w.mc.Group(w.ctx, meta.GroupCall{Group: 1})
	if err != nil {
		t.Fatal(err)
	}
	if len(g.Drives) != drives || g.Drives[drives-1].ID != drives {
		t.Errorf("got %d drives, want %d", len(g.Drives), drives)
	}
}
