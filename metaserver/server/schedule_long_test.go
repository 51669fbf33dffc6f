//go:build long

package server

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestScheduleAtTheLimitOfSnapshots(t *testing.T) {
	w, se := newFamilyWorld(t)
	h := w.srv.replicas.get(1)
	for i := range meta.MaxSnapshots - 2 {
		_, err := h.submit(w.ctx, &state.CreateSnapshot{Drive: w.demo.ID, Name: fmt.Sprint("named", i)})
		w.must(err)
	}
	c, run := &scheduler{group: h, background: w.srv.background, failures: h.env.Failures, log: h.log}, &scheduleRun{job: maintenance.Job{Name: "the snapshot schedule", Drive: "demo"}}
	tick := func(keep uint32) (names []string) {
		w.clock.Advance(maintenance.FailurePatience / 4)
		run.began = w.clock.Now()
		c.run(state.SetSchedule{Drive: w.demo.ID, Schedule: meta.Schedule{Every: time.Second, Keep: keep}}, run)
		list, err := c.scheduled(w.demo.ID)
		w.must(err)
		for _, s := range list {
			names = append(names, s.Name)
		}
		return names
	}
	failing := func() []meta.FailingJob {
		r := new(meta.GroupReply)
		w.call(1, meta.CallGroup, &meta.GroupCall{Group: 1, Audit: true}, r)
		return r.Failing
	}
	var kept []string
	for i := range 3 {
		se.file(fmt.Sprint("f", i))
		if kept = tick(2); len(kept) != min(i+1, 2) || !strings.HasSuffix(kept[len(kept)-1], run.began.UTC().Format("150405")) {
			t.Fatalf("after change %d: %v", i, kept)
		}
	}
	if now := tick(2); !slices.Equal(now, kept) || len(failing()) > 0 {
		t.Errorf("without a change, %v became %v; failing: %v", kept, now, failing())
	}
	for range 5 {
		tick(3)
	}
	if got := failing(); len(got) != 1 || got[0].Drive != "demo" || !strings.Contains(got[0].Cause, "room for only 2 of 3") {
		t.Errorf("failing: %+v", got)
	}
	tick(2)
	if len(failing()) > 0 {
		t.Errorf("still failing: %+v", failing())
	}
}
