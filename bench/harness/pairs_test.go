package harness

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/metaserver/meta"
)

// BenchmarkPairs resolves small differences between two clusters, which both stay mounted. A shared
// machine's speed drifts by more than a tenth in the minute between two runs of "agentdrive bench".
func BenchmarkPairs(b *testing.B) {
	b.Run("history/untar", func(b *testing.B) {
		with, without := newPair(b, historyTarget, "drive3")
		must(b, with.sources.makeLargeArchive(b.Context()))
		comparePairs(b, inTurns(untarRate(with), untarRate(without)))
	})
	for _, authors := range []int{1, 64} {
		b.Run(fmt.Sprint("history/authors=", authors), func(b *testing.B) {
			with, without := newPair(b, historyTarget, "drive3")
			comparePairs(b, stepsPerProcessorSecond(mountFleet(b, with, 64, authors > 1), mountFleet(b, without, 64, authors > 1)))
		})
	}
}

func newPair(b *testing.B, first, second string) (_, _ *trial) {
	cfg := &Config{Targets: []string{first, second}, Files: 4000, Duration: time.Second}
	env := newBenchEnvironment(b, cfg)
	targets, err := env.setUp(b.Context())
	must(b, err)
	r := &runner{cfg: cfg, sources: &sources{dir: env.dir + "/sources", cfg: cfg, files: cfg.Files}}
	return &trial{runner: r, ctx: b.Context(), target: targets[0], dir: targets[0].dir}, &trial{runner: r, ctx: b.Context(), target: targets[1], dir: targets[1].dir}
}

// pair measures two speeds.
type pair func() ([2]float64, error)

// comparePairs reports the geometric mean of the ratios, and its standard error.
func comparePairs(b *testing.B, measure pair) {
	var n, sum, squares float64
	for b.Loop() {
		speeds, err := measure()
		must(b, err)
		fmt.Fprintf(os.Stderr, "%.1f / %.1f\n", speeds[0], speeds[1])
		ratio := math.Log(speeds[0] / speeds[1])
		n, sum, squares = n+1, sum+ratio, squares+ratio*ratio
	}
	mean := math.Exp(sum / n)
	b.ReportMetric(mean, "ratio")
	b.ReportMetric(mean*math.Sqrt((squares-sum*sum/n)/(n*max(n-1, 1))), "error")
}

func inTurns(measures ...func() (float64, error)) pair {
	order := []int{0, 1}
	return func() (speeds [2]float64, err error) {
		for _, i := range order {
			if speeds[i], err = measures[i](); err != nil {
				break
			}
		}
		slices.Reverse(order)
		return speeds, err
	}
}

// untarRate counts the files in a second, until they have reached the servers.
func untarRate(t *trial) func() (float64, error) {
	return func() (float64, error) {
		dir, err := os.MkdirTemp(t.dir, "")
		if err != nil {
			return 0, err
		}
		t.settle()
		start := time.Now()
		t.do(t.command("tar", "-xf", t.sources.large().path(archiveName), "-C", dir))
		t.do(t.target.flush)
		return float64(t.cfg.Files) / time.Since(start).Seconds(), t.err
	}
}

type mountedFleet struct {
	*trial
	agents []*agent
}

// mountFleet makes each mount untrusted and another author if ownTokens is set.
func mountFleet(b *testing.B, t *trial, mounts int, ownTokens bool) mountedFleet {
	var roots []string
	var mounting errgroup.Group
	mounting.SetLimit(16)
	for i := range mounts {
		c, dir := *t.target.cluster, fmt.Sprint(t.dir, "-agent", i)
		roots = append(roots, dir+"/fleet")
		mounting.Go(func() error {
			if ownTokens {
				if err := c.useUntrustedToken(dir+".token", fmt.Sprint(meta.LabelAuthor, "=agent", i)); err != nil {
					return err
				}
			}
			return c.mount(dir)
		})
	}
	must(b, mounting.Wait())
	agents, err := newFleet(taskRoutine, roots)
	must(b, err)
	return mountedFleet{t, agents}
}

func workUntil(ctx context.Context, agents []*agent, end time.Time) error {
	return runAgents(ctx, agents, func(ctx context.Context) error {
		pause(ctx, time.Until(end))
		return nil
	})
}

// progress returns the steps so far, and the processor time of the servers and mounts.
func (f mountedFleet) progress() (steps, seconds float64, err error) {
	for _, a := range f.agents {
		steps += float64(len(a.steps))
	}
	for _, p := range markedProcesses(f.target.processMark) {
		stat, statErr := p.Stat()
		seconds, err = seconds+stat.CPUTime(), errors.Join(err, statErr)
	}
	return steps, seconds, err
}

// stepsPerProcessorSecond runs both fleets at once, so that they meet the same machine.
func stepsPerProcessorSecond(fleets ...mountedFleet) pair {
	return func() (speeds [2]float64, err error) {
		var steps, seconds [2]float64
		for i := 0; i < len(fleets) && err == nil; i++ {
			steps[i], seconds[i], err = fleets[i].progress()
		}
		if err == nil {
			err = workUntil(fleets[0].ctx, slices.Concat(fleets[0].agents, fleets[1].agents), time.Now().Add(15*time.Second))
		}
		for i := 0; i < len(fleets) && err == nil; i++ {
			var stepsAfter, secondsAfter float64
			stepsAfter, secondsAfter, err = fleets[i].progress()
			speeds[i] = (stepsAfter - steps[i]) / (secondsAfter - seconds[i])
		}
		return speeds, err
	}
}
