package job

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"agentdrive/internal/errs"
)

// run is the pool of workers of an unfinished execution.
type run struct {
	svc       *Service
	execution execution
	wanted    context.Context // ends on cancellation and on shutdown
	cancel    context.CancelFunc
	fetched   []atomic.Bool

	mu      sync.Mutex
	states  []taskState // as stored
	workers int
}

func (s *Service) loadTasks(ctx context.Context, e *execution) ([]taskState, error) {
	states := slices.Repeat([]taskState{{Phase: pending}}, len(e.Spec.Inputs))
	return states, s.tasks.Each(ctx, e.UID, func(t *task) error {
		i, err := strconv.Atoi(t.Name)
		if err != nil || i < 0 || i >= len(states) {
			return errs.E("", errs.Corrupt, "execution "+e.Name+" has no task "+t.Name, err)
		}
		states[i] = t.Status
		return nil
	})
}

func (s *Service) startRun(ctx context.Context, e *execution) (*run, error) {
	states, err := s.loadTasks(ctx, e)
	if err != nil {
		return nil, err
	}
	workers := min(e.Spec.Template.Concurrency, len(states))
	r := &run{svc: s, execution: *e, states: states, workers: workers, fetched: make([]atomic.Bool, len(states))}
	r.wanted, r.cancel = context.WithCancel(ctx)
	if cancelRequested(e) {
		r.cancel()
	}
	s.mu.Lock()
	s.runs[e.UID] = r
	s.mu.Unlock()
	// Workers take tasks in order and keep them through retries, so after a
	// restart they first reach those that have an instance.
	queue := make(chan *supervisor, len(states))
	for i, state := range states {
		queue <- &supervisor{run: r, index: i, taskState: state}
	}
	close(queue)
	for range workers {
		s.workers.Go(func() {
			for t := range queue {
				t.supervise(ctx)
				if ctx.Err() != nil {
					return // still counted, so that shutdown is not taken for completion
				}
			}
			r.mu.Lock()
			defer r.mu.Unlock()
			r.workers--
		})
	}
	return r, nil
}

func (r *run) summary() (phase string, stats ExecutionStats) {
	r.mu.Lock()
	defer r.mu.Unlock()
	count := map[string]int{}
	for _, t := range r.states {
		count[t.Phase]++
		stats.Retried += t.Retries
	}
	stats.Running, stats.Success, stats.Failure, stats.Cancelled = count[running], count[succeeded], count[failed], count[cancelled]
	switch {
	case r.workers > 0 && stats == ExecutionStats{}:
		return pending, stats
	case r.workers > 0:
		return running, stats
	case count[cancelled]+count[pending] > 0:
		stats.Cancelled += count[pending]
		return cancelled, stats
	case stats.Failure > 0:
		return failed, stats
	}
	return succeeded, stats
}
