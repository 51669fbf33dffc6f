package server

import (
	"io"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/fakeclock"
	"agentdrive/metaserver/internal/snapshot"
)

func TestHoldsKeepTheirOldestStart(t *testing.T) {
	now := fakeclock.New(time.Now())
	s, began := &backupService{cfg: &Config{Clock: now}, holds: new(holds)}, now.Now()
	for _, step := range []struct {
		call snapshot.HoldCall
		want time.Duration // after began
	}{
		{snapshot.HoldCall{ID: "a"}, 0},
		{snapshot.HoldCall{ID: "a"}, 0},
		{snapshot.HoldCall{ID: "b", Age: time.Second}, 0},
		{snapshot.HoldCall{ID: "a", Release: true}, time.Second},
		{snapshot.HoldCall{ID: "b", Release: true}, 4 * time.Second},
	} {
		must(s.holdBlocks(t.Context(), &step.call))
		if got := s.holds.horizon(now.Now()).Sub(began); got != step.want {
			t.Errorf("after %+v: %v", step.call, got)
		}
		now.Advance(time.Second)
	}
}

func TestExportEndsWithItsHoldOrItsSuccessor(t *testing.T) {
	s, ref := &backupService{holds: new(holds)}, snapshot.Ref{Hold: "a", Group: 1}
	var writers []*io.PipeWriter
	for range 2 {
		r, w := io.Pipe()
		s.holds.setExport(ref, time.Now(), r)
		writers = append(writers, w)
	}
	s.holds.release(ref.Hold)
	for _, w := range writers {
		if _, err := w.Write([]byte{1}); err != io.ErrClosedPipe {
			t.Errorf("an export goes on: %v", err)
		}
	}
	_, err := s.readSnapshot(t.Context(), &ref)
	wantError(t, err, errs.Again, "expired")
}
