package mounter_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"agentdrive/fuseclient/nsmount/nstest"
)

// BenchmarkMount repeatedly mounts into one running sandbox. It reports how
// long the host's first mount took, and the daemon's resources for each mount.
func BenchmarkMount(b *testing.B) {
	box := nstest.Start(b)
	c := newCluster(b)
	d := c.daemon("idmap")
	if err := d.Start(within(b)); err != nil {
		b.Fatal(err)
	}
	time.Sleep(200 * time.Millisecond) // a host has at least this long before its first mount
	begin := time.Now()
	mustMount(b, d, c.request(box, "s", "demo", "/", "/mnt/first"))
	first := time.Since(begin)
	kib, threads := daemonUse(b, d.Dir)
	n := 0
	for b.Loop() {
		n++
		mustMount(b, d, c.request(box, "s", "demo", "/", fmt.Sprintf("/mnt/d%d", n)))
	}
	more, moreThreads := daemonUse(b, d.Dir)
	b.ReportMetric(float64(first.Microseconds())/1000, "ms-first")
	b.ReportMetric(float64(more-kib)/float64(n), "KiB/mount")
	b.ReportMetric(float64(moreThreads-threads)/float64(n), "threads/mount")
}

// BenchmarkMountInside mounts drives inside a drive.
func BenchmarkMountInside(b *testing.B) {
	box := nstest.Start(b)
	c := newCluster(b)
	d := c.daemon("idmap")
	mustMount(b, d, c.request(box, "s", "demo", "/", "/mnt/work"))
	n := 0
	for b.Loop() {
		n++
		mustMount(b, d, c.request(box, "s", "other", "/", fmt.Sprintf("/mnt/work/d%d", n)))
	}
}

// daemonUse reads resident memory in KiB and the number of threads.
func daemonUse(b *testing.B, dir string) (kib, threads int) {
	b.Helper()
	pid, err := os.ReadFile(filepath.Join(dir, "lock"))
	if err != nil {
		b.Fatal(err)
	}
	status, err := os.ReadFile("/proc/" + strings.TrimSpace(string(pid)) + "/status")
	if err != nil {
		b.Fatal(err)
	}
	for line := range strings.Lines(string(status)) {
		f := strings.Fields(line)
		if len(f) < 2 {
			continue
		}
		v, err := strconv.Atoi(f[1])
		switch {
		case err != nil:
		case f[0] == "VmRSS:":
			kib = v
		case f[0] == "Threads:":
			threads = v
		}
	}
	return kib, threads
}
