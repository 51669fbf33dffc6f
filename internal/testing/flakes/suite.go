package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// suite is the test program of one package.
type suite struct {
	dir, program string
	all          []string           // the names of its tests
	seconds      map[string]float64 // of each selected test that this host does not skip
	concurrent   map[string]bool    // the quick tests that start goroutines
}

// build returns nil for a package without tests.
func build(ctx context.Context, dir, work string) (*suite, error) {
	s := &suite{dir: dir, program: filepath.Join(work, strings.ReplaceAll(dir, "/", "-")+".test")}
	if out, err := exec.CommandContext(ctx, "go", "test", "-vet=off", "-c", "-ldflags=-s -w", "-o", s.program, "./"+dir).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%s does not build: %w\n%s", dir, err, out)
	}
	if _, err := os.Stat(s.program); os.IsNotExist(err) {
		return nil, nil
	}
	list := exec.CommandContext(ctx, s.program, "-test.list", "^(Test|Fuzz|Example)")
	list.Dir = dir
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("listing the tests of %s: %w", dir, err)
	}
	s.all = strings.Fields(string(out))
	return s, nil
}

// unknown is the time of a test that the survey has not reached, because another test has crashed.
const unknown = math.MaxFloat64

var resultLine = regexp.MustCompile(`(?m)^ *--- (PASS|FAIL|SKIP): (\S+) \(([\d.]+)s\)`)

// survey runs the selected tests once, and reports whether there is one to repeat.
func (s *suite) survey(ctx context.Context, selected *regexp.Regexp, results *results) bool {
	s.seconds = map[string]float64{}
	tests := slices.DeleteFunc(slices.Clone(s.all), func(name string) bool { return !selected.MatchString(name) })
	if len(tests) == 0 {
		return false
	}
	for _, name := range tests {
		s.seconds[name] = unknown
	}
	outcome := job{suite: s, tests: tests, count: 1, procs: runtime.NumCPU(), verbose: true}.run(ctx, results)
	s.noteTimes(outcome.output)
	return len(s.seconds) > 0
}

// noteTimes reads the output of a verbose run. The time of a test there leaves out its parallel subtests, which follow it.
func (s *suite) noteTimes(output string) {
	for _, m := range resultLine.FindAllStringSubmatch(output, -1) {
		seconds, _ := strconv.ParseFloat(m[3], 64) // resultLine has matched a number
		name, _, isSubtest := strings.Cut(m[2], "/")
		switch earlier, selected := s.seconds[name]; {
		case !selected:
		case isSubtest:
			s.seconds[name] = max(earlier, seconds)
		case m[1] == "SKIP":
			delete(s.seconds, name)
		default:
			s.seconds[name] = seconds
		}
	}
}

// taking returns the tests that took from least to most seconds, which go test gives in hundredths.
func (s *suite) taking(least, most float64) []string {
	return slices.DeleteFunc(slices.Clone(s.all), func(name string) bool {
		seconds, runs := s.seconds[name]
		return !runs || seconds < least || seconds > most
	})
}

// The tests that start goroutines run far more often if they take at most this long.
const (
	quickSeconds  = 0.01
	mediumSeconds = 0.1 // a tenth as often as the quick tests
)

// concurrentTaking is taking for the tests that start goroutines.
func (s *suite) concurrentTaking(least, most float64) []string {
	return slices.DeleteFunc(s.taking(least, most), func(name string) bool { return !s.concurrent[name] })
}

// job is one process, which runs each of its tests count times.
type job struct {
	condition
	suite   *suite
	tests   []string
	count   int
	verbose bool
	trace   string // the file for an execution trace, if any
}

// batch is how often one process repeats quick tests.
const batch = 100

// condition is how a job runs.
type condition struct {
	procs int // GOMAXPROCS
	busy  bool
}

// Rounds take turns at these. A rare order of goroutines needs a thread that the kernel holds up. With
// only two threads, no third takes over the work, so most quick runs have that condition.
var (
	conditions      = []condition{{1, false}, {8, false}, {1, true}, {8, true}}
	quickConditions = slices.Concat(conditions, slices.Repeat([]condition{{2, true}}, 6))
)

// plan returns the jobs in rounds, so that an interrupted phase has covered all packages alike.
func plan(suites []*suite, runs, quickRuns int) (idle, busy []job) {
	add := func(j job) {
		switch {
		case len(j.tests) == 0 || j.count <= 0:
		case j.busy:
			busy = append(busy, j)
		default:
			idle = append(idle, j)
		}
	}
	for round := range max(runs, (quickRuns+batch-1)/batch) {
		usual, quick := conditions[round%len(conditions)], quickConditions[round%len(quickConditions)]
		for _, s := range suites {
			add(job{suite: s, tests: s.taking(0, unknown), count: min(1, runs-round), condition: usual})
			count := min(batch, quickRuns-round*batch)
			add(job{suite: s, tests: s.concurrentTaking(0, quickSeconds), count: count, condition: quick})
			add(job{suite: s, tests: s.concurrentTaking(2*quickSeconds, mediumSeconds), count: count / 10, condition: quick})
		}
	}
	return idle, busy
}

// outcome is how a job has ended.
type outcome struct {
	output string
	failed bool
}

func (j job) run(ctx context.Context, results *results) outcome {
	seed := rand.Int64()
	// -test.run would also start the tests that call need.Time.
	others := slices.DeleteFunc(slices.Clone(j.suite.all), func(name string) bool { return slices.Contains(j.tests, name) })
	cmd := exec.CommandContext(ctx, j.suite.program, "-test.paniconexit0", "-test.timeout=10m", "-test.skip=^("+strings.Join(others, "|")+")$",
		fmt.Sprint("-test.shuffle=", seed), fmt.Sprint("-test.count=", j.count), fmt.Sprint("-test.v=", j.verbose), fmt.Sprint("-test.parallel=", runtime.NumCPU()))
	if j.trace != "" {
		cmd.Args = append(cmd.Args, "-test.trace="+j.trace)
	}
	cmd.Dir, cmd.WaitDelay = j.suite.dir, time.Minute
	cmd.Env = append(cmd.Environ(), fmt.Sprint("GOMAXPROCS=", j.procs))
	// In a group of its own, the process is interrupted only after ctx has ended, so that does not count as a crash.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	out, err := cmd.CombinedOutput()
	if ctx.Err() == nil {
		results.add(j, seed, string(out), err)
	}
	return outcome{output: string(out), failed: err != nil}
}
