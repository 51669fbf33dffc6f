package pace

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const ms = time.Millisecond

// shares runs a task for each size of piece, beside a commit every 10 ms. It returns the part of the time that each task has worked.
func shares(t *testing.T, commit time.Duration, rest func(*Task, context.Context) error, pieces ...time.Duration) []float64 {
	const length = 2 * time.Minute
	out := make([]float64, len(pieces))
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), length)
		defer cancel()
		var b Budget
		var tasks sync.WaitGroup
		for i, piece := range pieces {
			tasks.Go(func() {
				for task := b.Begin(nil); rest(task, ctx) == nil; {
					time.Sleep(piece)
					out[i] += piece.Seconds() / length.Seconds()
				}
			})
		}
		for ctx.Err() == nil {
			b.NoteCommit(commit)
			time.Sleep(10 * ms)
		}
		tasks.Wait()
	})
	return out
}

func TestBudgetBoundsAnyNumberOfTasks(t *testing.T) {
	for _, c := range []struct {
		name   string
		tasks  int
		commit time.Duration
		rest   func(*Task, context.Context) error
		want   float64
	}{
		{"one task", 1, 0, (*Task).Rest, 0.5},
		{"one task, quick commits", 1, 2 * ms, (*Task).Rest, 0.5},
		{"one task, slow commits", 1, 8 * ms, (*Task).Rest, 0.2},
		{"many tasks", 64, 0, (*Task).Rest, 1},
		{"many tasks, slow commits", 64, 8 * ms, (*Task).Rest, 0.25},
		{"one scan", 1, 0, (*Task).RestInScan, 0.05},
		{"four scans, slow commits", 4, 8 * ms, (*Task).RestInScan, 0.2},
		{"many scans", 64, 0, (*Task).RestInScan, 1},
	} {
		var sum float64
		for _, share := range shares(t, c.commit, c.rest, slices.Repeat([]time.Duration{20 * ms}, c.tasks)...) {
			sum += share
		}
		if sum < 0.9*c.want || sum > 1.1*c.want {
			t.Errorf("%s: worked %.3f of the time, want %.2f", c.name, sum, c.want)
		}
	}
}

func TestLargePiecesStarveNoTask(t *testing.T) {
	got := shares(t, 8*ms, (*Task).Rest, minPiece/4, 50*ms, maxPiece)
	if slices.Min(got) < 0.07 || slices.Max(got) > 0.11 {
		t.Errorf("the tasks worked %.3f of the time, want a twelfth each", got)
	}
}

func TestRestEndsWhenUrgentOrCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Budget
		var urgent atomic.Bool
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		expect := func(want time.Duration, wantErr error) {
			t.Helper()
			start := time.Now()
			if err := b.Spend(ctx, time.Hour, urgent.Load); !errors.Is(err, wantErr) || time.Since(start) != want {
				t.Errorf("rested for %v, want %v: %v", time.Since(start), want, err)
			}
		}
		expect(maxPiece, nil)
		time.AfterFunc(ms, func() { urgent.Store(true) })
		expect(recheck, nil)
		expect(0, nil)
		urgent.Store(false)
		time.AfterFunc(ms, cancel)
		expect(ms, context.Canceled)
		if b.Worked() != 4*time.Hour {
			t.Errorf("counted %v of work", b.Worked())
		}
	})
}

func TestBusyEndsSoonAfterAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Budget
		b.NoteCommit(time.Hour)
		if !b.isBusy() {
			t.Error("not busy after a slow commit")
		}
		time.Sleep(busyMemory)
		if b.isBusy() {
			t.Error("still busy")
		}
	})
}
