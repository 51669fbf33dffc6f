package procs

import (
	"testing"
	"time"
)

func TestIsOverload(t *testing.T) {
	const ms = time.Millisecond
	for name, tt := range map[string]struct {
		usage
		want bool
	}{
		"a light mount among a hundred": {usage{4 * ms, 15 * ms}, true},
		"a busy mount beside servers":   {usage{300 * ms, 400 * ms}, false},
		"a thread has ended":            {usage{-50 * ms, 100 * ms}, false},
		"no statistics":                 {usage{}, false},
	} {
		if got := tt.isOverload(); got != tt.want {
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
