package harness

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// trial is one run of one workload on one target. After the first error its
// methods do nothing, so a workload reads as a list of steps.
type trial struct {
	*runner
	ctx    context.Context
	target *target
	table  *Table
	column string
	round  int      // how many runs of the workload came before
	dir    string   // empty at the start
	mounts []string // dir through each mount that the workload uses
	own    []string // mount points that the trial has mounted
	err    error
}

// run runs w in a new directory and removes the directory afterwards.
func (t *trial) run(w workload) (err error) {
	if t.target.floor != nil {
		return t.target.floor.run(t, w)
	}
	if t.dir, err = os.MkdirTemp(t.target.dir, "agentdrive-bench-"); err != nil {
		return err
	}
	defer func() {
		err = errors.Join(err, t.dropMounts())
		if t.ctx.Err() == nil || !t.target.temporary {
			err = errors.Join(err, os.RemoveAll(t.dir), t.target.flush())
		}
	}()
	t.mounts = []string{t.dir}
	if !w.grows {
		t.useMounts(1 + w.peers)
		t.settle()
	}
	if t.err == nil {
		w.run(t)
	}
	return t.err
}

// dropMounts undoes useMounts.
func (t *trial) dropMounts() error {
	own := t.own
	t.mounts, t.own = []string{t.dir}, nil
	return inParallel(own, func(dir string) error { return t.target.cluster.unmount(dir) })
}

// useMounts adds mounts until the trial has n.
func (t *trial) useMounts(n int) {
	added := t.target.peers[len(t.mounts)-1 : n-1]
	for _, peer := range added {
		t.mounts = append(t.mounts, filepath.Join(peer, filepath.Base(t.dir)))
	}
	if t.target.cluster == nil {
		return
	}
	var mu sync.Mutex // guards t.own
	mount := func(peer string) error {
		if err := t.ctx.Err(); err != nil {
			return err
		}
		if err := t.target.cluster.mount(peer); err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		t.own = append(t.own, peer)
		return nil
	}
	t.do(func() error { return inParallel(added, mount) })
}

// inParallel calls f for every mount, even after an error, and returns the first error.
func inParallel(mounts []string, f func(dir string) error) error {
	var g errgroup.Group
	g.SetLimit(8 * runtime.NumCPU())
	for _, dir := range mounts {
		g.Go(func() error { return f(dir) })
	}
	return g.Wait()
}

const maxSettle = 15 * time.Second

// settle lets the clean-up after earlier work finish.
func (t *trial) settle() {
	t.do(func() error { return awaitIdle(t.ctx, min(8*t.cfg.Duration, maxSettle)) })
}

func (t *trial) path(name string) string { return filepath.Join(t.dir, name) }

// do runs a step that is not measured.
func (t *trial) do(step func() error) {
	if t.err = cmp.Or(t.err, t.ctx.Err()); t.err == nil {
		t.err = step()
	}
}

// command returns a step that runs a program in the trial's directory.
func (t *trial) command(args ...string) func() error {
	return func() error {
		_, err := output(t.ctx, t.dir, nil, args...)
		return err
	}
}

// repeat returns a step that calls op with 0 to n-1.
func (t *trial) repeat(n int, op func(i int) error) func() error {
	return func() error {
		for i := range n {
			if err := t.ctx.Err(); err != nil {
				return err
			}
			if err := op(i); err != nil {
				return err
			}
		}
		return nil
	}
}

// remount empties the target's caches, and reports whether the target allows that.
func (t *trial) remount() bool {
	if t.target.caveat != "" {
		t.report.note(t.target.caveat)
	}
	if t.target.remount == nil {
		return false
	}
	t.do(t.target.remount)
	return true
}

// record adds a sample to the report.
func (t *trial) record(m Metric, s Sample) {
	if t.err == nil && !(m.durable && t.target.volatile) {
		t.table.add(m, t.column, s)
	}
}

// observe runs step and returns its duration in seconds, with its use of CPU
// and memory. It flushes first, so that step does not pay for earlier writes.
func (t *trial) observe(step func() error) (s Sample) {
	t.do(t.target.flush)
	t.do(func() error {
		before, err := cpuSeconds()
		if err != nil {
			return err
		}
		start := time.Now()
		if err := step(); err != nil {
			return err
		}
		s.Value = time.Since(start).Seconds()
		after, err := cpuSeconds()
		s.CPU, s.Memory = after-before, residentMiB(t.target.processMark)
		return err
	})
	return s
}

// elapsed records how long step takes.
func (t *trial) elapsed(name string, step func() error) {
	t.record(seconds(name), t.observe(step))
}

// repeatedly runs a step that changes nothing for a quarter of the configured
// duration, because once may be too short to time. It returns the mean of the runs.
func (t *trial) repeatedly(step func() error) Sample {
	runs := 0.0
	s := t.observe(func() error {
		for end := time.Now().Add(t.cfg.Duration / 4); runs == 0 || time.Now().Before(end); runs++ {
			if err := step(); err != nil {
				return err
			}
		}
		return nil
	})
	s.Value, s.CPU = s.Value/runs, s.CPU/runs
	return s
}

// rate records the rate of a step that performs n operations.
func (t *trial) rate(m Metric, n int, step func() error) {
	t.record(m, perSecond(n, t.observe(step)))
}

// perSecond converts the duration of n operations into their rate.
func perSecond(n int, s Sample) Sample {
	s.Value = float64(n) / s.Value
	return s
}

func seconds(name string) Metric    { return Metric{Name: name, Unit: "s", LowerIsBetter: true} }
func ops(name string) Metric        { return Metric{Name: name, Unit: "ops/s"} }
func durableOps(name string) Metric { return Metric{Name: name, Unit: "ops/s", durable: true} }
