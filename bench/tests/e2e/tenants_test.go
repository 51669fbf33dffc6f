package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/metaserver/meta"
)

func limitsOf(t *testing.T, c *cluster.Cluster, drive string) (limits meta.Limits) {
	t.Helper()
	noError(t, json.Unmarshal([]byte(c.Do("drive", "get", drive, "--json")), &limits))
	return limits
}

// atLeast checks a lower bound, which a slow machine cannot break.
func atLeast(t *testing.T, want time.Duration, what string, work func()) {
	t.Helper()
	began := time.Now()
	work()
	if took := time.Since(began); took < want {
		t.Errorf("%s took %v, want at least %v", what, took, want)
	}
}

func TestRateLimitsAndTop(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	a, b := c.Mount("demo", "a"), c.Mount("demo", "b")
	c.Do("drive", "set", "demo", "--max-ops", "50")
	c.Do("drive", "set", "demo", "--max-bandwidth", "4M")
	if out := c.Do("drive", "list"); !strings.Contains(out, "50 ops/s, 4.0 MiB/s") {
		t.Errorf("drive list: %s", out)
	}
	atLeast(t, time.Second, "120 directories", func() {
		for i := range 120 {
			noError(t, os.Mkdir(fmt.Sprint(a, "/", i), 0o755))
		}
		c.Do("sync", a)
	})
	data := strings.Repeat("0123456789abcdef", 12<<16)
	atLeast(t, time.Second, "writing 12 MiB", func() { write(t, a+"/f", data) })
	atLeast(t, time.Second, "reading them", func() {
		if read(t, b+"/f") != data {
			t.Error("the data differs")
		}
	})
	c.Eventually("top shows the writer first", func() bool {
		write(t, a+"/g", data[:4<<20])
		var top struct{ Drives []meta.DriveActivity }
		noError(t, json.Unmarshal([]byte(c.Do("top", "demo", "--once", "--json")), &top))
		m := top.Drives[0].Mounts[0]
		return m.Dir == a && m.Ops > 0 && m.Write > 0 && m.Latency > 0
	})
	wantFailure(t, c.Run("top", "absent"), "absent")
	wantFailure(t, c.Run("top", "--sort", "size"), "latency")

	c.Do("drive", "fork", "demo", "copy")
	c.Do("drive", "set", "demo", "--max-ops", "0", "--max-bandwidth", "none")
	if own, fork := limitsOf(t, c, "demo"), limitsOf(t, c, "copy"); own != (meta.Limits{}) || fork != (meta.Limits{MaxOps: 50, MaxBandwidth: 4 << 20}) {
		t.Errorf("limits of the drive %+v, of its fork %+v", own, fork)
	}
	url := "http://" + c.Leader().Address + "/metrics"
	series := func(name string) int {
		_, text := scrape(t, url, "")
		return strings.Count(text, name+`_read_bytes_total{drive_name="demo"`)
	}
	c.Do("umount", b)
	c.Eventually("one mount's series is left", func() bool { return series("session") == 1 && series("drive") == 1 })
	c.Do("umount", a)
	c.Do("drive", "delete", "demo")
	c.Eventually("the drive's series are gone", func() bool { return series("") == 0 })
}
