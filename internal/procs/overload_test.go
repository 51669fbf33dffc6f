package procs

import (
	"runtime"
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

// Otherwise a container's share of a large host would keep it overloaded for ever.
func TestOverloadEndsByTheProcessorsOfTheHost(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	defer func(n int, count func() int) { available, hostProcessors = n, count }(available, hostProcessors)
	available = 0
	for _, processors := range []int{0, 1 << 20} {
		hostProcessors = func() int { return processors }
		overloaded.Store(true)
		sample(0)
		if got := overloaded.Load(); got != (processors == 0) {
			t.Errorf("%d processors: overloaded is %v", processors, got)
		}
	}
}

func TestExpectBlockingSuspendsAnOverload(t *testing.T) {
	t.Setenv("GOMAXPROCS", "") // a process with that variable is never overloaded
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	defer func(count func() int) { hostProcessors, blockingUntil = count, 0 }(hostProcessors)
	hostProcessors = func() int { return 0 }
	setOverloaded(true)
	ExpectBlocking()
	if overloaded.Load() || runtime.GOMAXPROCS(0) == 1 {
		t.Error("the process still has one slot")
	}
	overloaded.Store(true) // which a sample confirms on a host without processors, unless it is suspended
	sample(blockingUntil - 1)
	if overloaded.Load() {
		t.Error("the next sample finds an overload")
	}
}
