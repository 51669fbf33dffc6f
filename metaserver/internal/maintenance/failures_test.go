package maintenance

import (
	"context"
	"errors"
	"testing"
)

func TestLastingFailuresAreReported(t *testing.T) {
	for name, c := range map[string]struct {
		err   error
		cause string
	}{
		"success":                 {nil, ""},
		"away":                    {errAway, ""},
		"away and deposed":        {errors.Join(errAway, errDeposed), ""},
		"bad disk":                {errDisk, "bad disk"},
		"bad disk behind another": {errors.Join(errAway, errors.Join(errDeposed, errDisk)), "bad disk"},
	} {
		var f Failures
		job := Job{Name: name}
		f.Note(job, 0, errDisk)
		if r := f.Report(); len(r) > 0 {
			t.Errorf("reported at once: %+v", r)
		}
		f.Note(job, int64(FailurePatience), c.err)
		if r := f.Report(); (len(r) == 0) != (c.cause == "") || len(r) > 0 && r[0].Cause != errDisk.Error() {
			t.Errorf("%s: got %+v, want the cause %q", name, r, c.cause)
		}
	}
}

func TestLoopRetriesOnlyWhileLeading(t *testing.T) {
	w := newWorld(t, 0)
	ctx, cancel := context.WithCancel(w.ctx)
	passes, ended := 0, make(chan struct{})
	go func() {
		defer close(ended)
		NewWorker(w.Env).runWhileLeading(ctx, "job", nil, func(context.Context) error {
			passes++
			return errDisk
		})
	}()
	want := func(wantPasses, wantFailing int) {
		t.Helper()
		w.clock.Advance(FailurePatience)
		w.clock.AwaitWaiters(1)
		if r := w.Failures.Report(); passes != wantPasses || len(r) != wantFailing {
			t.Errorf("%d passes and the report %+v, want %d and %d jobs", passes, r, wantPasses, wantFailing)
		}
	}
	w.clock.AwaitWaiters(1)
	want(1, 0)
	want(2, 1)
	w.group.term = 0
	want(2, 0)
	cancel()
	<-ended
}
