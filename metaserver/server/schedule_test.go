package server

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestScheduleAtTheLimitOfSnapshots(t *testing.T) {
	need.Time(t)
	g, failures := newMemGroup(t), new(maintenance.Failures)
	for i := range meta.MaxSnapshots - 2 {
		g.commit(&state.CreateSnapshot{Drive: memDrive, Name: fmt.Sprint("named", i)})
	}
	c, run := &scheduler{group: g, background: g.background(), failures: failures, log: slog.New(slog.DiscardHandler)}, &scheduleRun{job: maintenance.Job{Name: "the snapshot schedule", Drive: "demo"}}
	tick := func(keep uint32) (names []string) {
		g.clock.Advance(maintenance.FailurePatience / 4)
		run.began = g.clock.Now()
		c.run(state.SetSchedule{Drive: memDrive, Schedule: meta.Schedule{Every: time.Second, Keep: keep}}, run)
		for _, s := range must(c.scheduled(memDrive)) {
			names = append(names, s.Name)
		}
		return names
	}
	var kept []string
	for i := range 3 {
		g.file(fmt.Sprint("f", i))
		if kept = tick(2); len(kept) != min(i+1, 2) || !strings.HasSuffix(kept[len(kept)-1], run.began.UTC().Format("150405")) {
			t.Fatalf("after change %d: %v", i, kept)
		}
	}
	if now := tick(2); !slices.Equal(now, kept) || len(failures.Report()) > 0 {
		t.Errorf("without a change, %v became %v; failing: %v", kept, now, failures.Report())
	}
	for range 5 {
		tick(3)
	}
	if got := failures.Report(); len(got) != 1 || got[0].Drive != "demo" || !strings.Contains(got[0].Cause, "room for only 2 of 3") {
		t.Errorf("failing: %+v", got)
	}
	tick(2)
	if len(failures.Report()) > 0 {
		t.Errorf("still failing: %+v", failures.Report())
	}
}
