package sim

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/meta"
)

// What a step of an agent may cost, with any number of mounts.
const (
	maxRoundTrips = 20
	maxRecalls    = 4
)

const (
	stepPeriod  = 500 * ms
	fleetPause  = 2 * s // after the directories have been created
	fleetWarmUp = 2 * stepPeriod
	fleetSample = 128 // steps to count, but at least one of each agent
)

// TestFleetCounts runs the fleet workload of `agentdrive bench`.
func TestFleetCounts(t *testing.T) {
	need.Time(t)
	fleets := []fleetConfig{{mounts: 16}, {mounts: 128}, {mounts: 16, guests: true}, {mounts: 128, guests: true}, {mounts: 1000}}
	for _, cfg := range fleets[:testsize.Of(3, len(fleets))] {
		t.Run(fmt.Sprintf("mounts=%d,guests=%v", cfg.mounts, cfg.guests), func(t *testing.T) {
			if err := runFleet(t, cfg).check(); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestFleetCountsNeedContentionRule(t *testing.T) {
	need.Time(t)
	cfg := fleetConfig{mounts: 16, broken: "S4-grant-contended"}
	if runFleet(t, cfg).check() == nil {
		t.Error("a step stays within the limits although contended inodes get leases")
	}
}

func TestFleetIsDeterministic(t *testing.T) {
	need.Time(t)
	cfg := fleetConfig{mounts: 16}
	if a, b := runFleet(t, cfg), runFleet(t, cfg); a != b {
		t.Errorf("two runs count %+v and %+v", a, b)
	}
}

// fleetCounts are totals, or averages for a step. Round trips and recalls are the counters behind
// agentdrive_client_waits_total and agentdrive_client_recalls_total.
type fleetCounts struct{ steps, roundTrips, recalls float64 }

func (c fleetCounts) check() error {
	if c.roundTrips > maxRoundTrips || c.recalls > maxRecalls {
		return fmt.Errorf("a step takes %.2f round trips and %.2f recalls, but may take only %v and %v", c.roundTrips, c.recalls, maxRoundTrips, maxRecalls)
	}
	return nil
}

func (f *fleet) totals() (c fleetCounts) {
	for _, m := range f.mounts {
		stats := m.core.Stats()
		c.steps += float64(m.steps)
		c.roundTrips += float64(stats.Waits)
		c.recalls += float64(stats.Recalls)
	}
	return c
}

func runFleet(t *testing.T, cfg fleetConfig) fleetCounts {
	f := newFleet(t, cfg)
	f.mounts[0].start(func(m *fleetMount) error {
		return errors.Join(m.mkdir("fleet"), m.mkdir("fleet/status"), m.mkdir("fleet/queue"), m.mkdir("fleet/done"),
			m.mkdir("fleet/work"), m.writeText("fleet/log", "", false))
	})
	f.awaitPrograms()
	for _, m := range f.mounts {
		m.start(func(m *fleetMount) error { return m.mkdir(fmt.Sprint("fleet/work/", m.id)) })
		f.awaitPrograms()
	}
	f.runFor(fleetPause)

	rounds := max(1, fleetSample/cfg.mounts)
	window := int64(rounds) * stepPeriod
	end := f.w.now + fleetWarmUp + window
	for _, m := range f.mounts {
		m.start(func(m *fleetMount) error { return m.work(end) })
	}
	f.runFor(fleetWarmUp)
	before := f.totals()
	clear(f.requests)
	f.runFor(window)
	after := f.totals()
	steps := after.steps - before.steps
	got := fleetCounts{steps, (after.roundTrips - before.roundTrips) / steps, (after.recalls - before.recalls) / steps}
	t.Logf("%v steps, each with %.2f round trips and %.2f recalls", steps, got.roundTrips, got.recalls)
	t.Logf("requests for each step: %s", f.requestsPer(steps))
	if planned := float64(rounds * cfg.mounts); steps < 0.9*planned {
		t.Fatalf("%v of %v steps were made", steps, planned)
	}
	f.awaitPrograms()
	f.mounts[0].start(f.checkResults)
	f.awaitPrograms()
	return got
}

// checkResults fails unless the log has the bytes of all lines, and each task is queued or was claimed once.
func (f *fleet) checkResults(m *fleetMount) error {
	log, logErr := m.resolve("fleet/log")
	queued, queueErr := m.listDir("fleet/queue")
	done, doneErr := m.listDir("fleet/done")
	if err := errors.Join(logErr, queueErr, doneErr); err != nil {
		return err
	}
	if err := m.stat(log); err != nil {
		return err
	}
	steps := int(f.totals().steps)
	if log.size != uint64(steps*len(logLine)) || len(done) != f.claims || len(queued)+len(done) != steps {
		return fmt.Errorf("after %d steps and %d claims, the log has %d bytes, and %d tasks are queued and %d done",
			steps, f.claims, log.size, len(queued), len(done))
	}
	return nil
}

// start runs a program as a coroutine, which the event queue resumes.
func (m *fleetMount) start(program func(*fleetMount) error) {
	next, stop := iter.Pull(func(yield func(struct{}) bool) {
		m.suspend = func() { yield(struct{}{}) }
		if err := program(m); err != nil {
			m.f.w.fail("mount %d: %v", m.id, err)
		}
	})
	m.f.programs++
	m.resume = func() {
		if _, running := next(); !running {
			stop()
			m.f.programs--
		}
	}
	m.f.w.after(0, m.resume)
}

func (m *fleetMount) work(end int64) error {
	w := m.f.w
	for at := w.now + m.rng.Int64N(stepPeriod); at < end; at = max(at+stepPeriod, w.now) {
		w.at(at, m.resume)
		m.suspend()
		for _, part := range []func() error{m.writeOwnFiles, m.appendToLog, m.saveStatus, m.readPeers, m.addTask, m.claimTask} {
			if err := part(); err != nil {
				return err
			}
		}
		m.steps++
	}
	return nil
}

// The parts of a step are those of bench/harness/agent.go.

var logLine = strings.Repeat("x", 105) + "\n"

func (m *fleetMount) writeOwnFiles() error {
	for i := range 3 {
		if err := m.writeText(fmt.Sprintf("fleet/work/%d/%d-%d", m.id, m.steps, i), strings.Repeat("y", 2000), false); err != nil {
			return err
		}
	}
	return nil
}

func (m *fleetMount) appendToLog() error { return m.writeText("fleet/log", logLine, true) }

func (m *fleetMount) saveStatus() error {
	temporary := fmt.Sprint("fleet/status/.", m.id)
	if err := m.writeText(temporary, fmt.Sprint(m.steps), false); err != nil {
		return err
	}
	return m.rename(temporary, fmt.Sprint("fleet/status/", m.id))
}

func (m *fleetMount) shuffled(dir string) ([]string, error) {
	names, err := m.listDir(dir)
	m.rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	return names, err
}

func (m *fleetMount) readPeers() error {
	names, err := m.shuffled("fleet/status")
	if err != nil {
		return err
	}
	if !slices.Contains(names, fmt.Sprint(m.id)) {
		return errors.New("its own status file is missing from the listing")
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name[0] == '.' })
	for _, name := range names[:min(2, len(names))] {
		if err := m.readText("fleet/status/" + name); err != nil {
			return err
		}
	}
	return nil
}

func (m *fleetMount) addTask() error {
	return m.writeText(fmt.Sprintf("fleet/queue/%d-%d", m.id, m.steps), "task", false)
}

func (m *fleetMount) claimTask() error {
	names, err := m.shuffled("fleet/queue")
	if err != nil {
		return err
	}
	for _, name := range names {
		err := m.rename("fleet/queue/"+name, "fleet/done/"+name)
		if err == nil {
			m.f.claims++
		}
		if !errs.Is(err, errs.NotExist) { // otherwise another agent was faster
			return err
		}
	}
	return nil
}

// pollForFiles has half of 16 mounts change a directory, and the others poll for one file after another in it.
// It returns how many polls missed a file that had been created, and the round trips for each poll.
func pollForFiles(t *testing.T, broken string) (stale int, roundTrips float64) {
	f := newFleet(t, fleetConfig{mounts: 16, broken: broken})
	f.mounts[0].start(func(m *fleetMount) error { return m.mkdir("d") })
	f.awaitPrograms()
	end, created, polls := f.w.now+4*s, 0, 0.0
	repeat := func(m *fleetMount, longestPause int64, step func(n int) error) {
		m.start(func(m *fleetMount) (err error) {
			for n := 0; err == nil && f.w.now < end; n++ {
				f.w.after(m.rng.Int64N(longestPause), m.resume)
				m.suspend()
				err = step(n)
			}
			return err
		})
	}
	repeat(f.mounts[0], 100*ms, func(n int) error {
		_, err := f.mounts[0].create(fmt.Sprint("d/flag", n), meta.ModeRegular|0o644)
		created = n + 1
		return err
	})
	for _, m := range f.mounts[1:8] {
		repeat(m, 200*ms, func(n int) error { return m.writeText(fmt.Sprint("d/", m.id, "-", n), "", false) })
	}
	for _, m := range f.mounts[8:] {
		next := 0
		repeat(m, 2*ms, func(int) error {
			polls++
			exists := next < created
			_, err := m.resolve(fmt.Sprint("d/flag", next))
			if !errs.Is(err, errs.NotExist) {
				next++
				return err
			} else if exists {
				stale++
			}
			return nil
		})
	}
	f.awaitPrograms()
	for _, m := range f.mounts[8:] {
		roundTrips += float64(m.core.Stats().Waits) / polls
	}
	return stale, roundTrips
}

func TestPollingInAContendedDirectory(t *testing.T) {
	need.Time(t)
	if stale, roundTrips := pollForFiles(t, ""); stale > 0 || roundTrips > 0.25 {
		t.Errorf("%d polls missed a file, and each took %.2f round trips", stale, roundTrips)
	}
	for _, broken := range []string{"A-stale-absence", "A-keep-absence"} {
		if stale, _ := pollForFiles(t, broken); stale == 0 {
			t.Errorf("no poll misses a file although %s is broken", broken)
		}
	}
}
