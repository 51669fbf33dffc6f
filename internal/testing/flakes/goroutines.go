package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"runtime"

	"golang.org/x/exp/trace"
)

// findConcurrent traces each quick test to see whether it starts goroutines. Every test has a process
// of its own, so that it also starts the fixtures that it would share with other tests.
func (s *suite) findConcurrent(ctx context.Context, results *results) error {
	s.concurrent = map[string]bool{}
	file := s.program + ".trace"
	for _, name := range s.taking(0, mediumSeconds) {
		j := job{suite: s, tests: []string{name}, count: 1, procs: runtime.NumCPU(), trace: file}
		if outcome := j.run(ctx, results); outcome.failed {
			s.concurrent[name] = true // its trace may be incomplete
			continue
		}
		starts, err := startsGoroutines(file)
		if err != nil {
			return fmt.Errorf("reading the trace of %s in %s: %w", name, s.dir, err)
		}
		s.concurrent[name] = starts
	}
	return nil
}

// ofTheRuntime matches the goroutines of every test: those of the collector, the tracer and subtests.
var ofTheRuntime = regexp.MustCompile(`^(runtime|testing)[./]`)

// startsGoroutines reports whether a trace shows the start of a goroutine, also by a timer or in a library.
func startsGoroutines(file string) (bool, error) {
	f, err := os.Open(file)
	if err != nil {
		return false, err
	}
	defer f.Close()
	events, err := trace.NewReader(bufio.NewReader(f))
	if err != nil {
		return false, err
	}
	for {
		event, err := events.ReadEvent()
		if errors.Is(err, io.EOF) {
			return false, nil
		} else if err != nil {
			return false, err
		}
		if function := startedFunction(event); function != "" && !ofTheRuntime.MatchString(function) {
			return true, nil
		}
	}
}

// startedFunction returns the function of the goroutine that an event creates, or "".
func startedFunction(event trace.Event) string {
	if event.Kind() != trace.EventStateTransition {
		return ""
	}
	change := event.StateTransition()
	if change.Resource.Kind != trace.ResourceGoroutine {
		return ""
	}
	if from, _ := change.Goroutine(); from == trace.GoNotExist {
		for frame := range change.Stack.Frames() {
			return frame.Func
		}
	}
	return ""
}
