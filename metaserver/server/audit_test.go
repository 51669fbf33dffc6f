package server

import (
	"strings"
	"sync"
	"testing"

	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestGroupReportIsPaged(t *testing.T) {
	need.Time(t)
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
