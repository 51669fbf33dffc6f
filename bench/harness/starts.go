package harness

import (
	"context"
	"fmt"
	"time"
)

const (
	burstSize = 50
	// standbyPatience is well above the default of up --standby-after.
	standbyPatience = 45 * time.Second
)

// starts measures short-lived sandboxes. They join the fleet, which removes them after a failure.
type starts struct {
	*trial
	fleet *fleet
}

func (f *fleet) measureStarts(ctx context.Context, r *runner) error {
	const column = "sandbox"
	s := starts{&trial{runner: r, ctx: ctx, target: &target{name: column}, table: r.report.addTable("Starts", []string{column}), column: column}, f}
	f.cfg.Progress("starts")
	for range 5 * f.cfg.Runs {
		s.single("create to first command", nil, "true")
		s.single("the same with a fork", s.fork(), "test -d /work")
	}
	for range f.cfg.Runs {
		s.burst()
	}
	return s.err
}

func (s starts) fork() map[string]string {
	return map[string]string{"agentdrive-fork": s.fleet.drive + "=/work"}
}

func (s starts) recordMillis(name string, took Sample) {
	took.Value *= 1000
	s.record(Metric{Name: name, Unit: "ms", LowerIsBetter: true}, took)
}

// add creates n sandboxes at once, and runs a command in each. It returns the index of the first.
func (s starts) add(n int, labels map[string]string, command string) (first int, took Sample) {
	f := s.fleet
	first = len(f.urls)
	f.urls = append(f.urls, make([]string, n)...)
	return first, s.observe(func() error {
		return each(n, func(i int) (err error) {
			i += first
			if f.urls[i], err = f.client.CreateLabeled(context.WithoutCancel(s.ctx), f.sandboxName(i), "blaxel/base-image:latest", 512, labels); err != nil {
				return err
			}
			return f.client.Run(s.ctx, f.urls[i], command)
		})
	})
}

func (s starts) deleteFrom(first int) {
	f := s.fleet
	s.do(func() error {
		return each(len(f.urls)-first, func(i int) error { return f.client.Delete(s.ctx, "/sandboxes/"+f.sandboxName(first+i)) })
	})
}

func (s starts) single(row string, labels map[string]string, command string) {
	first, took := s.add(1, labels, command)
	s.recordMillis(row, took)
	s.deleteFrom(first)
}

func (s starts) burst() {
	f := s.fleet
	first, took := s.add(burstSize, s.fork(), "test -d /work")
	s.recordMillis(fmt.Sprint("CPU for each of a burst of ", burstSize), Sample{Value: took.CPU / burstSize, CPU: took.CPU})
	deadline := time.Now().Add(standbyPatience)
	for i := first; i < first+5 && s.awaitStandby(i, deadline); i++ {
		s.recordMillis("a command that resumes from standby", s.observe(func() error { return f.client.Run(s.ctx, f.urls[i], "true") }))
	}
	s.deleteFrom(first)
}

func (s starts) awaitStandby(i int, deadline time.Time) (frozen bool) {
	for ; s.err == nil && !frozen; time.Sleep(200 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.cfg.Progress(fmt.Sprintf("no resume is measured, because a sandbox was not in standby after %v", standbyPatience))
			return false
		}
		frozen, s.err = s.fleet.client.InStandby(s.ctx, s.fleet.sandboxName(i))
	}
	return frozen
}
