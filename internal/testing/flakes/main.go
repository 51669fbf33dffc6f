// Command flakes repeats the tests of `make test` to find those that fail only sometimes.
// `make test-flakes` runs it through scripts/test, with the packages as arguments.
//
// It builds each package's tests once, and surveys them in one run, which shows how long each test
// takes. Execution traces show which quick tests start goroutines. It then repeats the tests in new
// processes, first on an otherwise idle machine and then beside busy loops.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

type options struct {
	runs, quickRuns int
	tests           *regexp.Regexp
	work, logs      string
}

func main() {
	o, part := options{tests: regexp.MustCompile("")}, flag.String("part", "1/1", "take only this share of the packages")
	flag.IntVar(&o.runs, "runs", 50, "how often every test runs")
	flag.IntVar(&o.quickRuns, "quick-runs", 5000, "how often the quickest tests that start goroutines run")
	flag.TextVar(o.tests, "tests", o.tests, "a regular expression that selects tests")
	flag.StringVar(&o.work, "work", os.TempDir(), "the directory for the test programs")
	flag.StringVar(&o.logs, "logs", "bin/flakes", "the directory for the output of failed runs")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	dirs, err := share(flag.Args(), *part)
	if err == nil {
		err = run(ctx, o, dirs)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "test-flakes:", err)
		os.Exit(1)
	}
}

// share returns the packages of a part such as "2/3".
func share(dirs []string, part string) (own []string, _ error) {
	var n, of int
	if _, err := fmt.Sscanf(part, "%d/%d", &n, &of); err != nil || n < 1 || n > of {
		return nil, fmt.Errorf("PART is %q, but must be like 2/3", part)
	}
	for i := n - 1; i < len(dirs); i += of {
		own = append(own, dirs[i])
	}
	return own, nil
}

func run(ctx context.Context, o options, dirs []string) error {
	if o.runs < 0 || o.quickRuns < 0 {
		return errors.New("RUNS and QUICK_RUNS must not be negative")
	}
	results := &results{logs: o.logs, failures: map[failedTest]*failure{}}
	suites, err := prepare(ctx, o, dirs, results)
	if err != nil {
		return err
	}
	idle, busy := plan(suites, o.runs, o.quickRuns)
	processors := runtime.NumCPU()
	err = runAll(ctx, "idle", idle, newPool(processors, 0), results)
	// Twice as many tests leave the loops a third of the processors instead of half, and are interrupted no less.
	if err == nil {
		besideBusyLoops(ctx, processors, func() { err = runAll(ctx, "beside busy loops", busy, newPool(2*processors, processors), results) })
	}
	err = errors.Join(err, results.report(os.Stdout))
	if ctx.Err() != nil {
		return errors.New("interrupted before all runs were done")
	}
	return err
}

// prepare builds and surveys the packages that have selected tests.
func prepare(ctx context.Context, o options, dirs []string, results *results) (suites []*suite, _ error) {
	fmt.Printf("test-flakes: building and surveying %d packages\n", len(dirs))
	var mu sync.Mutex // guards suites
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(runtime.NumCPU())
	for _, dir := range dirs {
		group.Go(func() error {
			s, err := build(ctx, dir, o.work)
			if s == nil || !s.survey(ctx, o.tests, results) {
				return err
			}
			if o.quickRuns > 0 {
				err = s.findConcurrent(ctx, results)
			}
			mu.Lock()
			defer mu.Unlock()
			suites = append(suites, s)
			return err
		})
	}
	if err := group.Wait(); err != nil || len(suites) > 0 {
		return suites, err
	}
	return nil, errors.New("no test of `make test` on this host matches PACKAGES, TESTS and PART")
}

// runAll runs the jobs of a phase, and prints its progress every minute.
func runAll(ctx context.Context, phase string, jobs []job, processes *pool, results *results) error {
	defer processes.wait()
	began, reported := time.Now(), time.Time{}
	for i, j := range jobs {
		if err := processes.start(ctx, func() { j.run(ctx, results) }); err != nil {
			return err
		}
		if time.Since(reported) > time.Minute {
			fmt.Printf("test-flakes: %s: process %d of %d, after %v\n", phase, i+1, len(jobs), time.Since(began).Round(time.Second))
			reported = time.Now()
		}
	}
	return nil
}

// besideBusyLoops calls work while n threads spin. They belong to this process, so none can outlive it.
func besideBusyLoops(ctx context.Context, n int, work func()) {
	runtime.GOMAXPROCS(n + 2)
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	for range n {
		go func() {
			for ctx.Err() == nil {
			}
		}()
	}
	work()
}
