package harness

import (
	"bytes"
	"embed"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

//go:embed fio/*.fio
var jobFiles embed.FS

func fioJobs(t *trial) {
	t.fio("seq-write", Metric{Name: "sequential write + fsync", Unit: "MiB/s", durable: true})
	if t.coldReads() {
		t.remount() // direct I/O bypasses only the kernel's cache, not that of a daemon
	}
	t.fio("rand-read-direct", ops("4 KiB random read, direct, depth 16"))
	if !t.target.volatile {
		t.syncedWrites()
		t.fio("rand-write-direct", durableOps("4 KiB random write, direct, depth 16"))
		t.settle()
		write64K(t)
	}
}

func coldRead(t *trial) {
	t.runFio("seq-write", "")
	t.coldReads()
	t.warmedReads()
}

// warmedReads repeats the random reads after "agentdrive warm". The cache's file is read from
// the disk, so the reference is a cold read of ext4.
func (t *trial) warmedReads() {
	const name = "fresh mount: 4 KiB random read, warmed"
	switch c := t.target.cluster; {
	case c != nil && isRemote(t.target.name) && hasClusterKey(t.target.name) && t.target.name == kindOf(t.target.name): // other programs may lack the command
		t.remount()
		t.rate(Metric{Name: "warm", Unit: "MiB/s"}, int(t.cfg.FileSize>>20), func() error {
			return c.run("warm", "bench:/"+filepath.Base(t.dir))
		})
		c.keepCache = true
		defer func() { c.keepCache = false }()
		t.coldRandomReads(name)
	case t.target.name == "ext4" && slices.ContainsFunc(t.cfg.Targets, isRemote):
		t.coldRandomReads(name)
	}
}

func fsync4K(t *trial) {
	t.runFio("seq-write", "")
	t.syncedWrites()
}

// coldReads measures reads of fio's file on fresh mounts, and reports whether the target allows that.
func (t *trial) coldReads() bool {
	if !t.remount() {
		return false
	}
	t.fio("seq-read", Metric{Name: "fresh mount: sequential read", Unit: "MiB/s"})
	t.coldRandomReads("fresh mount: 4 KiB random read")
	return true
}

func (t *trial) syncedWrites() {
	t.settle()
	t.fio("rand-write-fsync", durableOps("4 KiB random write + fsync"))
}

func write64K(t *trial) {
	t.fio("seq-write-64k", Metric{Name: "sequential 64 KiB writes + fsync", Unit: "MiB/s", durable: true})
}

const (
	// coldRegion is the least distance between cold reads on one mount. A drive caches
	// data in pages of this size, so no read profits from another.
	coldRegion = 256 << 10
	coldPasses = 4
)

// coldRandomReads reads 4 KiB of each region of fio's file, in random order. Each pass has a
// fresh mount and its own place in the regions. A fio job would soon read cached neighbors.
func (t *trial) coldRandomReads(name string) {
	regions := int(t.cfg.FileSize / coldRegion)
	var total Sample
	for pass := range int64(coldPasses) {
		t.remount()
		s := t.observe(func() error { return t.readRegions(regions, pass*coldRegion/coldPasses) })
		total = Sample{Value: total.Value + s.Value, CPU: total.CPU + s.CPU, Memory: s.Memory}
	}
	t.record(ops(name), perSecond(coldPasses*regions, total))
}

func (t *trial) readRegions(regions int, offset int64) error {
	f, err := os.Open(t.path("data"))
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM); err != nil {
		return err
	}
	order, buffer := rand.Perm(regions), make([]byte, len(page))
	return t.repeat(regions, func(i int) error {
		_, err := f.ReadAt(buffer, int64(order[i])*coldRegion+offset)
		return err
	})()
}

// fio runs one job file and records the rate that fio reports.
func (t *trial) fio(job string, m Metric) { t.record(m, t.runFio(job, m.Unit)) }

func (t *trial) runFio(job, unit string) Sample {
	var result struct {
		Jobs [1]struct {
			Read, Write struct {
				IOPS  float64 `json:"iops"`
				Bytes float64 `json:"bw_bytes"`
			}
		}
	}
	s := t.observe(func() error {
		text, err := jobFiles.ReadFile("fio/" + job + ".fio")
		if err != nil {
			return err
		}
		// With --thread, fio has no child processes that would outlive an interrupt.
		cmd := command(t.ctx, "fio", "--thread", "--output-format=json", "-")
		cmd.Env = append(cmd.Env, fmt.Sprint("SIZE=", t.cfg.FileSize), fmt.Sprintf("RUNTIME=%dms", t.cfg.Duration.Milliseconds()))
		var stderr strings.Builder
		cmd.Dir, cmd.Stdin, cmd.Stderr = t.dir, bytes.NewReader(text), &stderr
		out, err := cmd.Output()
		notes, _, _ := bytes.Cut(out, []byte("{")) // fio prints some messages before the JSON
		if err == nil {
			err = json.Unmarshal(out[len(notes):], &result)
		}
		if err != nil {
			return fmt.Errorf("fio job %s: %w: %s%s", job, err, notes, &stderr)
		}
		return nil
	})
	j := result.Jobs[0]
	s.Value = j.Read.IOPS + j.Write.IOPS
	if unit == "MiB/s" {
		s.Value = (j.Read.Bytes + j.Write.Bytes) / (1 << 20)
	}
	return s
}
