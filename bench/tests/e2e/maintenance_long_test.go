//go:build long

package e2e

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

const mib = 1 << 20

// writeRate writes and syncs a file until done says so, and returns MiB a second.
func writeRate(t testing.TB, name string, done func(written int) bool) float64 {
	f, err := os.Create(name)
	piece, written, start := make([]byte, mib), 0, time.Now()
	for rand.Read(piece); err == nil && !done(written); written++ {
		_, err = f.Write(piece)
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		t.Fatal(err)
	}
	return float64(written) / time.Since(start).Seconds()
}

// emptyChunkServer restarts chunk server 1 without its data, and returns once the
// repair has begun.
func (g *growing) emptyChunkServer() {
	g.killServer(cluster.Chunk, 1)
	if err := os.RemoveAll(g.c.Root + "/chunkserver1"); err != nil {
		g.t.Fatal(err)
	}
	g.startInRack(1)
	g.c.Eventually("the repair", func() bool { return g.repairBacklog() > 0 })
}

// metric returns a value of group 1 on metadata server 1.
func (g *growing) metric(name string) float64 {
	r, err := http.Get("http://" + g.address(cluster.Meta, 1) + "/metrics")
	noError(g.t, err)
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	noError(g.t, err)
	n, err := strconv.ParseFloat(valuesOf(string(text))[name+`{group="1"}`], 64)
	noError(g.t, err)
	return n
}

func (g *growing) repairBacklog() float64 { return g.metric("agentdrive_repair_backlog_copies") }

func (g *growing) awaitRepair() (took time.Duration) {
	start := time.Now()
	for g.repairBacklog() > 0 {
		time.Sleep(100 * time.Millisecond)
	}
	return time.Since(start)
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// BenchmarkRepair refills an emptied chunk server, with and without a writer. Rates
// count the bytes of the blocks, not those of their shards. Run it with -benchtime 1x.
func BenchmarkRepair(b *testing.B) {
	const size, rounds = 1024, 3
	for name, servers := range map[string]int{"copies": 3, "4+2": 6} {
		b.Run(name, func(b *testing.B) {
			g := startChunkServers(b, servers)
			g.do("drive", "create", "other")
			dir, other := g.c.Mount("demo", "a", g.admin()...), g.c.Mount("other", "b", g.admin()...)
			writeRate(b, dir+"/data", func(written int) bool { return written == size })
			if servers == 6 {
				g.do("drive", "set", "demo", "--erasure", name, "--cold-after", "1s")
				g.slowly("status", "--wait", "--for", "balanced", "--timeout", "5m")
				g.c.Eventually("deletion of the copies", func() bool { return g.storedBytes() < size*mib*151/100 })
			}
			var repair, write, busy []float64
			for range rounds {
				g.emptyChunkServer()
				repair = append(repair, size/g.awaitRepair().Seconds())
			}
			for i := range rounds {
				write = append(write, writeRate(b, fmt.Sprint(other, "/idle", i), func(written int) bool { return written == size/2 }))
				g.emptyChunkServer()
				var repaired atomic.Bool
				go func() { g.awaitRepair(); repaired.Store(true) }()
				busy = append(busy, writeRate(b, fmt.Sprint(other, "/busy", i), func(written int) bool { return written == size/2 || repaired.Load() }))
				for !repaired.Load() {
					time.Sleep(100 * time.Millisecond)
				}
			}
			b.Logf("MiB/s: write %.0f, repair %.0f, write during repair %.0f", write, repair, busy)
			b.ReportMetric(median(repair)/median(write), "repair/write")
			b.ReportMetric(median(busy)/median(write), "busy/idle")
		})
	}
}

// anonymousMiB is the memory of a process, without mapped files.
func anonymousMiB(pid int) float64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)) // empty once it has exited
	_, rest, _ := strings.Cut(string(status), "RssAnon:")
	var kib float64
	fmt.Sscan(rest, &kib)
	return kib / 1024
}

// peakMiB samples the memory of a process while work runs.
func peakMiB(pid int, work func()) (peak float64) {
	done := make(chan struct{})
	go func() { defer close(done); work() }()
	for {
		peak = max(peak, anonymousMiB(pid))
		select {
		case <-done:
			return peak
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// BenchmarkMaintenanceMemory reports the peak memory of fsck, and of a freshly started
// metadata server during a repair, at two sizes. Run it with -benchtime 1x.
func BenchmarkMaintenanceMemory(b *testing.B) {
	g := startChunkServers(b, 3)
	written := 0
	for _, blocks := range []int{20_000, 200_000} {
		dir := g.c.Mount("demo", fmt.Sprint(blocks), g.admin()...)
		for ; written < blocks; written += 2500 { // each synced file is a block, which compaction leaves alone
			noError(b, try(dir, "fio", "--name="+fmt.Sprint(written), "--numjobs=20",
				"--nrfiles=125", "--filesize=20k", "--bs=20k", "--rw=write", "--fsync_on_close=1",
				"--fallocate=none", "--create_on_open=1", "--openfiles=1", "--file_service_type=sequential", "--output=/dev/null"))
		}
		g.c.Do("umount", dir) // its leases are not part of a repair
		g.killServer(cluster.Meta, 1)
		g.start(cluster.Meta, 1, "--copies", "3")
		g.slowly("status", "--wait")
		server := g.pids[cluster.Meta+"-1"]
		b.ReportMetric(anonymousMiB(server), fmt.Sprint("before-repair-MiB/", blocks))
		b.ReportMetric(peakMiB(server, func() { g.emptyChunkServer(); g.awaitRepair() }), fmt.Sprint("repair-MiB/", blocks))
		var summary bytes.Buffer
		fsck := exec.Command(binary, g.admin("fsck")...)
		fsck.Stdout = &summary
		noError(b, fsck.Start())
		b.ReportMetric(peakMiB(fsck.Process.Pid, func() { fsck.Wait() }), fmt.Sprint("fsck-MiB/", blocks))
		b.Log(summary.String())
		if !fsck.ProcessState.Success() {
			b.Fatal("fsck failed")
		}
	}
}
