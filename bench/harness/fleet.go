package harness

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/bench/internal/benchtext"
	"agentdrive/fuseclient/mountd"
)

// warmUpSteps is how many steps each agent makes before the measurement starts.
const warmUpSteps = 3

// fleetMounts returns the sizes of the fleets in ascending order.
func (c *Config) fleetMounts() []int {
	if len(c.FleetMounts) == 0 {
		return []int{4, 16, 64, 128}
	}
	return slices.Compact(slices.Sorted(slices.Values(c.FleetMounts)))
}

// measure runs one agent on each of several numbers of mounts. Each fleet gets new mounts, and every
// second run starts with the largest, because a later fleet also pays for the work that an earlier one has left.
func (r *routine) measure(t *trial) {
	sizes := t.cfg.fleetMounts()
	if t.round%2 == 1 {
		slices.Reverse(sizes)
	}
	for _, n := range sizes {
		t.useMounts(n)
		t.do(func() error {
			t.cfg.Progress(fmt.Sprint(r.name, " of ", n))
			if err := t.measureFleet(r); err != nil {
				return fmt.Errorf("%d mounts: %w", n, err)
			}
			return t.dropMounts()
		})
	}
}

// measureFleet runs an agent on each of the trial's mounts, in a new directory.
func (t *trial) measureFleet(r *routine) error {
	var roots []string
	for _, mount := range t.mounts {
		roots = append(roots, fmt.Sprint(mount, "/", len(t.mounts)))
	}
	agents, err := newFleet(r, roots)
	if err != nil {
		return err
	}
	t.settle()
	if t.err != nil {
		return t.err
	}
	var before, after counters
	err = runAgents(t.ctx, agents, func(ctx context.Context) (err error) {
		for _, a := range agents {
			select {
			case <-a.warm:
			case <-ctx.Done():
			}
		}
		if before, err = t.readCounters(); err != nil {
			return err
		}
		pause(ctx, time.Until(before.done.Add((t.cfg.Duration + stepPeriod - 1).Truncate(stepPeriod))))
		after, err = t.readCounters()
		return err
	})
	if err != nil {
		return err
	}
	if err := errors.Join(checkFleetLog(agents), r.check(agents)); err != nil {
		return err
	}
	return t.recordFleet(agents, before, after)
}

// runAgents lets the agents work until measure returns.
func runAgents(parent context.Context, agents []*agent, measure func(context.Context) error) error {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(runtime.NumCPU() + len(agents))) // as in concurrently
	ctx, stop := context.WithCancel(parent)
	defer stop()
	g, ctx := errgroup.WithContext(ctx)
	for _, a := range agents {
		g.Go(func() error { return a.work(ctx) })
	}
	g.Go(func() error {
		defer stop()
		return measure(ctx)
	})
	return errors.Join(g.Wait(), parent.Err())
}

// counters are the totals of the machine and of a trial's mounts. Reading them from a hundred daemons
// takes a second of processor time, so times and rates are measured between two readings.
type counters struct {
	begun, done       time.Time
	cpuBegun, cpuDone float64
	waits, recalls    float64
}

func (c *counters) middle() time.Time { return c.begun.Add(c.done.Sub(c.begun) / 2) }

func (t *trial) readCounters() (c counters, err error) {
	c.begun = time.Now()
	if c.cpuBegun, err = cpuSeconds(); err == nil && t.target.cluster != nil {
		c.waits, c.recalls, err = t.readMountCounters()
	}
	if err == nil {
		c.cpuDone, err = cpuSeconds()
	}
	c.done = time.Now()
	return c, err
}

// readMountCounters asks the daemons directly, which costs less than running "agentdrive stats" for each.
func (t *trial) readMountCounters() (totalWaits, totalRecalls float64, err error) {
	var waits, recalls atomic.Int64
	totals := map[string]*atomic.Int64{"agentdrive_client_waits_total": &waits, "agentdrive_client_recalls_total": &recalls}
	add := func(metrics []mountd.Metric) error {
		for name, total := range totals {
			i := slices.IndexFunc(metrics, func(m mountd.Metric) bool { return m.Name == name })
			if i < 0 {
				return fmt.Errorf("a mount has no metric %s", name)
			}
			total.Add(int64(metrics[i].Value))
		}
		return nil
	}
	c, withOwnDaemon := t.target.cluster, t.mounts
	if c.containers != nil && len(t.mounts) > 1 {
		metrics, err := c.containers.metrics(t.ctx)
		if err == nil {
			err = add(metrics)
		}
		if err != nil {
			return 0, 0, err
		}
		withOwnDaemon = t.mounts[:1]
	}
	err = inParallel(withOwnDaemon, func(dir string) error {
		metrics, err := mountd.Registry(filepath.Join(c.data, "mounts")).Stats(t.ctx, filepath.Dir(dir))
		if err != nil {
			return err
		}
		return add(metrics)
	})
	return float64(waits.Load()), float64(recalls.Load()), err
}

// stepsWithin returns the times of the steps that ended in window, and how many steps were made in it.
// That count includes parts of steps, because overloaded agents finish theirs in waves.
func stepsWithin(agents []*agent, window span) (times latencies, count float64) {
	for _, a := range agents {
		for _, s := range a.steps {
			length := s.to.Sub(s.from)
			inside := length - max(window.from.Sub(s.from), 0) - max(s.to.Sub(window.to), 0)
			if inside <= 0 {
				continue
			}
			count += inside.Seconds() / length.Seconds()
			if !s.to.After(window.to) {
				times = append(times, length.Seconds()*1000)
			}
		}
	}
	return times, count
}

func (t *trial) recordFleet(agents []*agent, before, after counters) error {
	times, steps := stepsWithin(agents, span{before.done, after.begun})
	if len(times) == 0 {
		return usage("increase --duration", "no step ended during the measurement")
	}
	s := Sample{CPU: after.cpuBegun - before.cpuDone, Memory: residentMiB(t.target.processMark)}
	record := func(m Metric, value float64) {
		m.Name, s.Value = fmt.Sprintf("%s of %d: %s", agents[0].routine.name, len(agents), m.Name), value
		t.record(m, s)
	}
	record(Metric{Name: "median step", Unit: "ms", LowerIsBetter: true, mounts: len(agents)}, benchtext.Median(times))
	record(Metric{Name: "steps done", Unit: "steps/s"}, steps/after.begun.Sub(before.done).Seconds())
	record(Metric{Name: "steps planned", Unit: "steps/s"}, float64(len(agents))/stepPeriod.Seconds())
	if t.target.cluster != nil {
		_, steps := stepsWithin(agents, span{before.middle(), after.middle()})
		record(Metric{Name: "round trips for each step", Unit: "count", LowerIsBetter: true}, (after.waits-before.waits)/steps)
		record(Metric{Name: "recalls for each step", Unit: "count", LowerIsBetter: true}, (after.recalls-before.recalls)/steps)
	}
	record(Metric{Name: "CPU for each step", Unit: "ms", LowerIsBetter: true}, 1000*s.CPU/steps)
	return nil
}
