package harness

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"agentdrive/internal/retry"
)

const (
	forkFiles = 10_000
	// measuredForks fit into the budget. Any further forks show whether the budget holds.
	measuredForks = 10
	forksBudget   = "1GiB"

	// The daemon returns its garbage within quietTime, and a sandbox's caches after longStandby.
	quietTime   = 12 * time.Second
	longStandby = 2 * time.Minute
)

// forks measures sandboxes that each read all files of a fork of one project.
type forks struct {
	*starts
	readAll string // the command
	boxes   []startedSandbox
	peakMiB float64
}

// clusterUsage has the totals of a cluster's servers and daemons.
type clusterUsage struct{ seconds, daemonMiB, metadataMiB float64 }

func (s *starts) measureForks(scratch string) {
	f, further := &forks{starts: s}, float64(min(s.cfg.Forks-1, measuredForks))
	f.do(func() error { return f.uploadProject(scratch) })
	f.read(1)
	f.recordIdle("processor time of an idle cluster")

	before := f.usage()
	spent := f.read(int(further))
	f.sleep(quietTime)
	f.recordCost("memory in the daemon", "MiB", (f.usage().daemonMiB-before.daemonMiB)/further)
	f.recordCost("bytes from the metadata servers", "MiB", spent.metadataMiB/further)
	f.recordCost("processor time outside the sandbox", "s", spent.seconds/further)

	f.read(s.cfg.Forks - len(f.boxes))
	f.recordCost("peak memory of the daemon", "MiB", f.peakMiB)
	f.sleep(longStandby)
	f.recordIdle("processor time with all sandboxes in standby")
	before = f.usage()
	f.do(func() error { return f.delete(f.boxes[1:]...) })
	f.sleep(quietTime)
	f.recordCost("memory in the daemon after long standby", "MiB", max(before.daemonMiB-f.usage().daemonMiB, 0)/float64(s.cfg.Forks-1))
}

// uploadProject stores about 60 MiB. The median file has 2.4 KB, and a few are large, as in source trees.
func (f *forks) uploadProject(scratch string) error {
	source, root, total := rand.NewChaCha8([32]byte{}), filepath.Join(scratch, startsDrive), 0
	for i := range forkFiles {
		dir, data := fmt.Sprint(root, "/", i/1000, "/", i/20), make([]byte, int(math.Exp(7.8+1.4*rand.New(source).NormFloat64())))
		_, _ = source.Read(data) // never fails
		total += len(data)
		if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(fmt.Sprint(dir, "/", i), data, 0o644)); err != nil {
			return err
		}
	}
	f.readAll = fmt.Sprintf("test $(find /work -type f -exec cat {} + | wc -c) = %d", total)
	if err := f.client.CreateDrive(f.ctx, startsDrive); err != nil {
		return err
	}
	return f.cluster.run("cp", "-r", root+"/.", startsDrive+":/")
}

// read adds n sandboxes, of which two read at a time. It returns what the reading has cost.
func (f *forks) read(n int) clusterUsage {
	added := make([]startedSandbox, n)
	f.do(f.repeat(n, func(i int) (err error) { added[i], err = f.start(freshMiB, true, "true"); return err }))
	f.boxes = append(f.boxes, added...)
	before := f.usage()
	for pair := range slices.Chunk(added, 2) {
		f.do(func() error {
			return each(len(pair), func(i int) error { return f.client.Run(f.ctx, pair[i].url, f.readAll) })
		})
		f.peakMiB = max(f.peakMiB, f.usage().daemonMiB)
	}
	after := f.usage()
	return clusterUsage{seconds: after.seconds - before.seconds, metadataMiB: after.metadataMiB - before.metadataMiB}
}

func (f *forks) sleep(d time.Duration) { f.do(func() error { return retry.Sleep(f.ctx, d) }) }

func (f *forks) recordIdle(row string) {
	const period = 20 * time.Second
	f.sleep(2 * quietTime)
	before := f.usage()
	f.sleep(period)
	f.recordCost(row, "% of a core", 100*(f.usage().seconds-before.seconds)/period.Seconds())
}

// usage counts a process that has exited as nothing.
func (s *starts) usage() (u clusterUsage) {
	for _, p := range markedProcesses(s.cluster.data) {
		stat, _ := p.Stat()
		u.seconds += stat.CPUTime()
		switch args, _ := p.CmdLine(); {
		case slices.Contains(args, metaRole):
			io, _ := p.IO()
			u.metadataMiB += float64(io.WChar) / (1 << 20) // includes their heartbeats
		case slices.Contains(args, "mounter"):
			status, _ := p.NewStatus()
			u.daemonMiB += float64(status.RssAnon+status.RssShmem) / (1 << 20)
		}
	}
	return u
}
