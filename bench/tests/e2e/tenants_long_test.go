//go:build long

package e2e

import (
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/bench/cluster"
)

// The lowest limits stall calls for longer than a session lasts, across an election and
// recalls. Nothing fails, and everything completes when they are removed.
func TestLowestRateLimits(t *testing.T) {
	cluster.Need(t)
	c := start(t, 3)
	a, b, reader := c.Mount("demo", "a"), c.Mount("demo", "b"), c.Mount("demo", "reader")
	data := strings.Repeat("0123456789abcdef", 16<<16)
	write(t, a+"/old", data)
	c.Do("sync", a)
	c.Do("drive", "set", "demo", "--max-bandwidth", "1K")
	var calls errgroup.Group
	calls.Go(func() error {
		_, err := os.ReadFile(reader + "/old")
		return err
	})
	c.Eventually("a delayed read", func() bool { return strings.Contains(c.Do("top", "--once"), " limit ") })
	calls.Go(func() error { return os.WriteFile(a+"/new", []byte(data), 0o644) })
	noError(t, os.Truncate(b+"/old", 15<<20)) // recalls the stalled reader
	c.Do("drive", "set", "demo", "--max-ops", "1")
	calls.Go(func() error { return try(b, "sh", "-c", "for i in $(seq 100); do mkdir $i && ls -l || exit; done") })
	c.Do("drive", "snapshot", "demo", "stalled")
	late := c.Mount("demo", "late")
	noError(t, os.WriteFile(late+"/buffered", []byte(data[:512<<10]), 0o644))
	c.Do("umount", late)
	c.Kill(c.Leader())()
	c.WaitFor("healthy")
	time.Sleep(20 * time.Second) // longer than a session lives without a renewal
	if out := c.Do("top", "--once"); !strings.Contains(out, " limit ") || !strings.Contains(out, "1 ops/s, 1.0 KiB/s") {
		t.Errorf("top after the election: %s", out)
	}
	c.Do("drive", "set", "demo", "--max-ops", "0", "--max-bandwidth", "0")
	noError(t, calls.Wait())
	if read(t, b+"/new") != data || read(t, b+"/buffered") != data[:512<<10] {
		t.Error("the data differs")
	}
	out := must(t, c.Root, "sh", "-c", "find . -path ./m -prune -o -name '*.log' -print | xargs grep -hE 'session (evicted|expired|ended)|leading'")
	if !strings.Contains(out, "leading") || strings.Contains(out, "session e") {
		t.Errorf("the servers logged: %s", out)
	}
}
