package main

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/internal/testing/need"
)

func TestPlanRepeatsUnderAllConditions(t *testing.T) {
	seconds := map[string]float64{"Quick": 0, "Medium": 0.05, "Slow": 3}
	all := []string{"Quick", "Medium", "Slow", "Skipped"}
	idle, busy := plan([]*suite{{dir: "go", all: all, seconds: seconds, concurrent: map[string]bool{"Quick": true, "Medium": true, "Slow": true}}, {dir: "pure", all: all, seconds: seconds}}, 50, 4050)
	runs, conditions := map[string]int{}, map[string]bool{}
	for _, j := range slices.Concat(idle, busy) {
		for _, name := range j.tests {
			runs[j.suite.dir+name] += j.count
			if j.procs == 1 || j.procs == 8 {
				conditions[fmt.Sprint(j.suite.dir, name, j.procs, j.busy)] = true
			}
		}
	}
	if got, want := fmt.Sprint(runs), "map[goMedium:455 goQuick:4100 goSlow:50 pureMedium:50 pureQuick:50 pureSlow:50]"; got != want || len(conditions) != 4*len(runs) {
		t.Errorf("got %s, want %s; conditions: %v", got, want, conditions)
	}
}

func TestPoolGrowsWhileProcessesWait(t *testing.T) {
	for hasRoom, want := range map[bool]int32{false: 2, true: 5} {
		synctest.Test(t, func(t *testing.T) {
			p := &pool{least: 2, most: 5, hasRoom: func() (bool, error) { return hasRoom, nil }, ended: make(chan struct{})}
			var started atomic.Int32
			time.AfterFunc(time.Minute, func() {
				if got := started.Load(); got != want {
					t.Errorf("with room %v, %d processes run at once, want %d", hasRoom, got, want)
				}
			})
			for range 7 {
				err := p.start(t.Context(), func() {
					started.Add(1)
					time.Sleep(time.Hour)
				})
				if err != nil {
					t.Fatal(err)
				}
			}
			p.wait()
			if got := started.Load(); got != 7 {
				t.Errorf("%d of 7 processes have run", got)
			}
		})
	}
}

func TestPartsHaveEachPackageOnce(t *testing.T) {
	dirs := strings.Fields("a b c d e")
	first, _ := share(dirs, "1/2")
	second, _ := share(dirs, "2/2")
	if got := fmt.Sprint(first, second); got != "[a c e] [b d]" {
		t.Error(got)
	}
	for _, part := range []string{"", "2", "0/2", "3/2"} {
		if _, err := share(dirs, part); err == nil {
			t.Errorf("%q is accepted", part)
		}
	}
}

func TestReportNamesFailuresAndCrashes(t *testing.T) {
	r := &results{logs: t.TempDir(), failures: map[failedTest]*failure{}}
	j := job{suite: &suite{dir: "a/b"}, tests: []string{"TestX"}, count: 10, condition: condition{8, true}}
	var summary strings.Builder
	r.add(j, 1, "PASS\n", nil)
	if r.report(&summary) != nil {
		t.Error("a clean run fails")
	}
	r.add(j, 2, strings.Repeat("--- FAIL: TestX (0.00s)\n    --- FAIL: TestX/sub (0.00s)\n", 2), errors.New("exit status 1"))
	r.add(j, 3, "panic: in a goroutine\n", errors.New("exit status 2"))
	if r.report(&summary) == nil {
		t.Error("the failures pass")
	}
	for _, want := range []string{"30 runs", "a/b TestX, failures: 2", "PACKAGES='^a/b$' TESTS='^TestX$'", "GOMAXPROCS=8 go test -count=1 -shuffle=3 ./a/b", "a crash"} {
		if !strings.Contains(summary.String(), want) {
			t.Errorf("want %q in:\n%s", want, &summary)
		}
	}
	if log, err := os.ReadFile(r.logs + "/a-b-3.log"); err != nil || !strings.Contains(string(log), "panic") {
		t.Errorf("%q, %v", log, err)
	}
}

func TestParallelSubtestsCountForTheirTest(t *testing.T) {
	s := &suite{seconds: map[string]float64{"TestA": unknown, "TestB": unknown, "TestC": unknown}}
	s.noteTimes("--- PASS: TestA (0.00s)\n    --- PASS: TestA/x (3.50s)\n    --- SKIP: TestA/y (0.00s)\n--- SKIP: TestB (0.00s)\n--- PASS: TestC (0.01s)\n")
	if want := map[string]float64{"TestA": 3.5, "TestC": 0.01}; !maps.Equal(s.seconds, want) {
		t.Errorf("got %v, want %v", s.seconds, want)
	}
}

func TestTracesShowWhichTestsStartGoroutines(t *testing.T) {
	need.Programs(t, "go")
	s, err := build(t.Context(), "testdata/sample", t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	s.seconds = map[string]float64{}
	for _, name := range s.all {
		s.seconds[name] = 0
	}
	err = s.findConcurrent(t.Context(), &results{logs: t.TempDir(), failures: map[failedTest]*failure{}})
	want := map[string]bool{"TestSubtests": false, "TestCollection": false, "TestGoroutine": true, "TestTimer": true}
	if err != nil || !maps.Equal(s.concurrent, want) {
		t.Errorf("got %v, %v; want %v", s.concurrent, err, want)
	}
}
