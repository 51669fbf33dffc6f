package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// failedTest has no name if a process has failed without a failed test, as by a panic in a goroutine or a timeout.
type failedTest struct{ dir, name string }

// failure counts the failures of a test, and describes the first.
type failure struct {
	count      int
	conditions string
	seed       int64
	procs      int
	log        string
}

// results collects the outcomes of jobs. Safe for concurrent use.
type results struct {
	logs string

	mu        sync.Mutex // guards the fields below; leaf
	processes int
	runs      int
	failures  map[failedTest]*failure
}

// add takes the output and the error of a process.
func (r *results) add(j job, seed int64, output string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.processes, r.runs = r.processes+1, r.runs+j.count*len(j.tests)
	if err == nil {
		return
	}
	var names []string
	for _, m := range resultLine.FindAllStringSubmatch(output, -1) {
		if m[1] == "FAIL" && !strings.Contains(m[2], "/") {
			names = append(names, m[2])
		}
	}
	if names == nil {
		names, output = []string{""}, output+err.Error()+"\n"
	}
	for _, name := range names {
		test := failedTest{j.suite.dir, name}
		if r.failures[test] == nil {
			f := &failure{seed: seed, procs: j.procs, conditions: map[bool]string{false: "idle", true: "beside busy loops"}[j.busy]}
			f.log = filepath.Join(r.logs, fmt.Sprintf("%s-%d.log", strings.ReplaceAll(test.dir, "/", "-"), seed))
			if err := errors.Join(os.MkdirAll(r.logs, 0o755), os.WriteFile(f.log, []byte(output), 0o644)); err != nil {
				f.log = fmt.Sprintf("not saved (%v):\n%s", err, output)
			}
			r.failures[test] = f
			fmt.Printf("test-flakes: FAIL %s %s; output: %s\n", test.dir, name, f.log)
		}
		r.failures[test].count++
	}
}

// report prints the summary once all jobs have ended. It returns an error if a test has failed.
func (r *results) report(w io.Writer) error {
	fmt.Fprintf(w, "\ntest-flakes: %d runs of tests in %d processes\n", r.runs, r.processes)
	byName := func(a, b failedTest) int { return cmp.Or(cmp.Compare(a.dir, b.dir), cmp.Compare(a.name, b.name)) }
	for _, test := range slices.SortedFunc(maps.Keys(r.failures), byName) {
		f, repeat := r.failures[test], fmt.Sprintf("make test-flakes PACKAGES='^%s$'", test.dir)
		if test.name != "" {
			repeat += fmt.Sprintf(" TESTS='^%s$'", test.name)
		}
		fmt.Fprintf(w, "\nFAIL %s %s, failures: %d\n", test.dir, cmp.Or(test.name, "(a crash or a timeout)"), f.count)
		fmt.Fprintf(w, "  first:      GOMAXPROCS=%d, %s\n  output:     %s\n  repeat:     %s\n", f.procs, f.conditions, f.log, repeat)
		fmt.Fprintf(w, "  same order: GOMAXPROCS=%d go test -count=1 -shuffle=%d ./%s\n", f.procs, f.seed, test.dir)
	}
	if len(r.failures) > 0 {
		return fmt.Errorf("failed tests: %d", len(r.failures))
	}
	fmt.Fprintln(w, "test-flakes: no test failed")
	return nil
}
