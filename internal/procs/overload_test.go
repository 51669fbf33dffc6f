package procs

import (
	"testing"
	"time"
)

func TestIsOverload(t *testing.T) {
	const ms = time.Millisecond
	for name, tt := range map[string]struct {
		usage
		period    time.Duration
		was, want bool
	}{
		"a light mount among a hundred": {usage{9 * ms, 120 * ms}, samplePeriod, false, true},
		"a busy mount beside servers":   {usage{300 * ms, 400 * ms}, samplePeriod, false, false},
		"a mount that seldom runs":      {usage{10 * ms, 50 * ms}, time.Minute, false, true},
		"a thread has ended":            {usage{-50 * ms, 100 * ms}, samplePeriod, false, false},
		"no statistics":                 {usage{}, samplePeriod, false, false},
		"one thread still waits":        {usage{80 * ms, 120 * ms}, overloadedSamplePeriod, true, true},
		"the host has recovered":        {usage{80 * ms, 20 * ms}, overloadedSamplePeriod, true, false},
		"the mount has been idle":       {usage{80 * ms, 120 * ms}, time.Minute, true, false},
	} {
		if got := tt.isOverload(tt.period, tt.was); got != tt.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestKernelStatisticsAreRead(t *testing.T) {
	time.Sleep(time.Millisecond) // the kernel counts a thread's time when it stops
	if n, u := runnableThreads(), totalUsage(); n < 1 || u.ran <= 0 {
		t.Errorf("%d runnable threads; usage %+v", n, u)
	}
}
