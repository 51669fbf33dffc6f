package pace

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/internal/retry"
)

const (
	// busyFactor divides the budget while commits take more than 1/busyFactor of the time.
	busyFactor = 4
	// busyMemory is how long a process stays busy after its last commit, at most.
	busyMemory = 500 * time.Millisecond
	// minPiece is the least work that is worth a timer.
	minPiece = 2 * time.Millisecond
	// maxPiece is the most that one piece of work counts for. A longer piece has mostly waited for a server or a disk.
	maxPiece = 2 * time.Second
	// recheck is how soon a rest adapts to other tasks, to commits and to urgency.
	recheck = 100 * time.Millisecond
)

// ScanRest is how many times longer an endlessly repeated scan pauses than it works, even if the budget
// has time left. Otherwise such scans would use the whole budget of an idle server.
const ScanRest = 19

// Background is the budget of this process.
var Background Budget

// Budget bounds background work. After each piece of work, a task rests until the budget has repaid the
// time of that piece. The budget repays one second per second, or a quarter of that while the process is busy,
// in equal parts to all resting tasks.
//
// So any number of tasks use about one processor together, and a single task works half of the time.
// No task starves, however large the pieces of the others are. The zero value is ready, and safe for concurrent use.
type Budget struct {
	resting atomic.Int64 // tasks
	worked  atomic.Int64 // nanoseconds

	mu      sync.Mutex // guards drained; leaf
	drained time.Time  // when a leaky bucket of the commits' durations is empty
}

// NoteCommit records the duration of a write for which clients wait.
func (b *Budget) NoteCommit(took time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	level := max(b.drained.Sub(now), 0) + busyFactor*took
	b.drained = now.Add(min(level, 2*busyMemory))
}

// isBusy reports whether recent commits were so slow, or so many, that they took over a quarter of the time.
func (b *Budget) isBusy() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return time.Until(b.drained) > busyMemory
}

// Worked returns the duration of all work so far, including urgent work.
func (b *Budget) Worked() time.Duration { return time.Duration(b.worked.Load()) }

// Spend rests after a piece of work, and returns the error of ctx. The rest ends as soon as urgent, which
// may be nil, reports true. Work is urgent if it frees space that is short, or if clients wait for it.
func (b *Budget) Spend(ctx context.Context, worked time.Duration, urgent func() bool) error {
	b.worked.Add(int64(worked))
	b.resting.Add(1)
	defer b.resting.Add(-1)
	for debt := min(worked, maxPiece); debt > 0 && (urgent == nil || !urgent()); {
		factor := time.Duration(b.resting.Load())
		if b.isBusy() {
			factor *= busyFactor
		}
		repaid := min(debt, recheck/factor)
		if retry.Sleep(ctx, repaid*factor) != nil {
			break
		}
		debt -= repaid
	}
	return ctx.Err()
}

// Task times the pieces of work of one goroutine.
type Task struct {
	budget  *Budget
	urgent  func() bool
	resumed time.Time
}

// Begin starts the first piece of a task. See Spend for urgent.
func (b *Budget) Begin(urgent func() bool) *Task { return &Task{b, urgent, time.Now()} }

// Rest spends the time since the last rest.
func (t *Task) Rest(ctx context.Context) error { return t.rest(ctx, 0) }

// RestInScan is Rest for a scan that is repeated endlessly: see ScanRest.
func (t *Task) RestInScan(ctx context.Context) error { return t.rest(ctx, ScanRest) }

func (t *Task) rest(ctx context.Context, minFactor time.Duration) error {
	worked := time.Since(t.resumed)
	if worked < minPiece {
		return ctx.Err()
	}
	earliest := time.Now().Add(min(minFactor*worked, maxPiece))
	err := t.budget.Spend(ctx, worked, t.urgent)
	if left := time.Until(earliest); err == nil && left > 0 {
		err = retry.Sleep(ctx, left)
	}
	t.resumed = time.Now()
	return err
}
