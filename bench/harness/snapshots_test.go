package harness

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	testcluster "agentdrive/bench/cluster"
	"agentdrive/bench/internal/benchtext"
	"agentdrive/fuseclient"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

var (
	largeDrive = flag.Int("snapshots.files", 1_000_000, "files in the largest drive of BenchmarkSnapshots")
	jsonReport = flag.Bool("report.json", false, "print the report of BenchmarkSnapshots as JSON")
)

// BenchmarkSnapshots measures snapshots and forks. It calls
// the servers directly, because starting a command takes longer than a snapshot.
func BenchmarkSnapshots(b *testing.B) {
	s := newSnapshotBench(b)
	b.Run("forks", s.part(s.manyForks))
	b.Run("trees", s.part(s.trees))
	b.Run("writers", s.part(s.writers))
	b.Run("sizes", s.part(s.sizes))
	if *jsonReport {
		must(b, json.NewEncoder(os.Stdout).Encode(s.report))
		return
	}
	fmt.Println(s.report.Markdown())
}

type snapshotBench struct {
	*trial
	ext4    string
	cluster *cluster
	config  metaclient.Config
	client  *metaclient.Client
	serial  int
}

func newSnapshotBench(b *testing.B) *snapshotBench {
	ctx := b.Context()
	program, buildErr := testcluster.Build(b.TempDir())
	goroot, err := output(ctx, "", nil, "go", "env", "GOROOT")
	must(b, cmp.Or(buildErr, err))
	cfg := &Config{
		Program: program, Targets: []string{"drive", "ext4"}, Runs: 5, Duration: 2 * time.Second,
		Tree: strings.TrimSpace(string(goroot)) + "/src", Progress: func(string) {},
	}
	env, err := newEnvironment(cfg)
	must(b, err)
	b.Cleanup(func() { must(b, env.close()) })
	targets, err := env.setUp(ctx)
	must(b, err)
	r := &runner{cfg: cfg, report: newReport(cfg), sources: &sources{dir: filepath.Join(env.dir, "sources"), cfg: cfg}}
	s := &snapshotBench{trial: &trial{runner: r, ctx: ctx, target: targets[0], dir: env.dir}, ext4: targets[1].dir, cluster: targets[0].cluster}

	var status testcluster.Status
	text, statusErr := output(ctx, "", nil, program, "status", "--wait", "--json", "--data", s.cluster.data)
	key, err := trust.Load(s.cluster.data + "/cluster.key")
	must(b, cmp.Or(statusErr, err, json.Unmarshal(text, &status)))
	s.config = metaclient.Config{Servers: []string{status.ByRole(testcluster.Meta)[0].Address}, Network: rpc.TCP{}, Key: key}
	s.client, err = metaclient.New(s.config)
	must(b, err)
	b.Cleanup(func() { must(b, s.client.Close()) })
	return s
}

func (s *snapshotBench) part(measure func()) func(*testing.B) {
	return func(b *testing.B) {
		measure()
		if s.err != nil {
			b.Fatal(s.err)
		}
	}
}

func (s *snapshotBench) admin(args ...string) { s.do(func() error { return s.cluster.run(args...) }) }

// mounted calls fn with a fresh mount.
func (s *snapshotBench) mounted(drive string, fn func(dir string)) {
	dir := s.path(s.newName())
	s.admin("mount", drive, dir)
	fn(dir)
	s.admin("umount", dir)
}

func (s *snapshotBench) newName() string {
	s.serial++
	return fmt.Sprint("n", s.serial)
}

func (s *snapshotBench) snapshot(drive string) error {
	_, err := s.client.CreateSnapshot(s.ctx, drive, s.newName(), "")
	return err
}

func (s *snapshotBench) fork(drive string) error {
	_, err := s.client.Fork(s.ctx, drive, s.newName())
	return err
}

// latency records the median time of 21 calls.
func (s *snapshotBench) latency(name string, pause time.Duration, call func() error) {
	var times []float64
	s.do(s.repeat(21, func(int) error {
		time.Sleep(pause)
		start := time.Now()
		defer func() { times = append(times, time.Since(start).Seconds()*1000) }()
		return call()
	}))
	if s.err == nil {
		s.record(Metric{Name: name, Unit: "ms", LowerIsBetter: true}, Sample{Value: benchtext.Median(times)})
	}
}

func (s *snapshotBench) untar(dir string) func() error {
	s.do(func() error { return cmp.Or(s.sources.makeArchive(s.ctx), os.MkdirAll(dir, 0o755)) })
	return s.command("tar", "-xf", s.sources.path(archiveName), "-C", dir)
}

func (s *snapshotBench) grep(dir string) func() error {
	return s.command("grep", "-rl", "--exclude-dir=.git", "package unsafe$", dir+"/clone")
}

// trees compares work on Go's source tree. The fork is of the first of the 500 snapshots.
func (s *snapshotBench) trees() {
	columns := []string{"plain", "after-500", "fork", "after-500@first"}
	s.table = s.report.addTable("Go's source tree", append(columns, "ext4"))
	s.do(func() error { return s.sources.makeRepository(s.ctx) })
	clone := func(dir string) {
		s.do(s.command("sh", "-ec", `git clone -q --no-local "$0" "$1"; sleep 1; git -C "$1" status`, s.sources.path(repositoryName), dir+"/clone"))
	}
	clone(s.ext4)
	for _, drive := range columns[:2] {
		s.admin("drive", "create", drive)
		s.mounted(drive, clone)
	}
	s.admin("drive", "snapshot", "after-500", "first")
	s.admin("drive", "fork", "after-500@first", "fork")
	s.mounted("after-500", func(dir string) {
		s.do(s.repeat(499, func(i int) error {
			return cmp.Or(os.WriteFile(fmt.Sprint(dir, "/", i%50), page, 0o644), s.snapshot("after-500"))
		}))
	})
	for range s.cfg.Runs {
		for _, s.column = range columns {
			s.settle()
			s.mounted(s.column, func(dir string) { s.elapsed("fresh mount: git status", s.command("git", "-C", dir+"/clone", "status")) })
			s.mounted(s.column, func(dir string) {
				s.elapsed("fresh mount: grep -r", s.grep(dir))
				s.record(seconds("grep -r, warm"), s.repeatedly(s.grep(dir)))
				if !strings.Contains(s.column, "@") {
					s.elapsed("untar", s.untar(dir+"/"+s.newName()))
				}
			})
		}
		s.column = "ext4"
		s.settle()
		s.record(seconds("grep -r, warm"), s.repeatedly(s.grep(s.ext4)))
	}
}

// writers takes snapshots while eight mounts write files of 4 KiB, each in its own directory.
func (s *snapshotBench) writers() {
	const mounts = 8
	s.table = s.report.addTable("Eight writing mounts", []string{"every 10 ms", "without pause"})
	for i := range mounts {
		s.admin("mount", "bench", s.target.peers[i], "--path", fmt.Sprint("/", i))
		defer s.admin("umount", s.target.peers[i])
	}
	for _, pause := range []time.Duration{10 * time.Millisecond, 0} {
		ctx, stop := context.WithCancel(s.ctx)
		done, start := make(chan error), time.Now()
		var files atomic.Int64
		for _, dir := range s.target.peers[:mounts] {
			go func() {
				var err error
				for i := 0; err == nil && ctx.Err() == nil; i++ {
					err = os.WriteFile(fmt.Sprint(dir, "/", pause, i), page, 0o644)
					files.Add(1)
					time.Sleep(pause)
				}
				done <- err
			}()
		}
		s.column = "every 10 ms"
		if pause == 0 {
			s.column = "without pause"
		}
		s.latency("snapshot", 300*time.Millisecond, func() error { return s.snapshot("bench") })
		s.record(ops("files written meanwhile"), Sample{Value: float64(files.Load()) / time.Since(start).Seconds()})
		stop()
		for range mounts {
			s.err = cmp.Or(s.err, <-done)
		}
	}
}

// fill creates a drive with empty files, perDir to a directory. It bypasses the kernel, for speed.
func (s *snapshotBench) fill(drive string, files, perDir int) error {
	s.admin("drive", "create", drive)
	c, err := fuseclient.Open(s.ctx, fuseclient.Config{
		Servers: s.config.Servers, Network: s.config.Network, Key: s.config.Key, Drive: drive, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}
	create := func(dir meta.Ino, name int, mode uint32) meta.Ino {
		res, makeErr := c.Exec(&meta.Make{Parent: dir, Name: fmt.Sprint(name), Mode: mode | 0o755, Excl: true})
		err = cmp.Or(err, makeErr)
		if err != nil {
			return 0
		}
		return res.(*meta.EntryResult).Attr.Ino
	}
	var dir meta.Ino
	for i := 0; i < files && err == nil; i++ {
		if i%perDir == 0 {
			dir = create(meta.RootIno, i/perDir, meta.ModeDir)
		}
		c.Forget(create(dir, i, meta.ModeRegular), 1)
	}
	return cmp.Or(err, c.Close(s.ctx))
}

func (s *snapshotBench) sizes() {
	counts := []int{10, 10_000, *largeDrive}
	s.growthTable("files", counts)
	for _, n := range counts {
		s.do(func() error { return s.fill(fmt.Sprint(n), n, 1000) })
	}
	f, err := os.Create(s.target.dir + "/synced")
	s.err = cmp.Or(s.err, err)
	defer f.Close()
	for range s.cfg.Runs {
		for _, n := range counts {
			drive, before := fmt.Sprint(n), s.newName()
			s.column = drive
			s.admin("drive", "snapshot", drive, before)
			s.mounted(drive, func(dir string) {
				s.do(s.repeat(10, func(i int) error { return os.WriteFile(fmt.Sprint(dir, "/", i*n/10_000, "/", i*n/10), page, 0o644) }))
				s.settle()
				s.latency("reference: 4 KiB write + fsync", 0, func() error { _, err := f.Write(page); return cmp.Or(err, f.Sync()) })
				s.latency("diff of 10 files", 0, func() error { _, err := s.client.Diff(s.ctx, drive+"@"+before, drive, "", ""); return err })
				s.latency("snapshot", 0, func() error { return s.snapshot(drive) })
				s.latency("fork", 0, func() error { return s.fork(drive) })
				s.elapsed("rollback of 10 files", func() error { _, err := s.client.Rollback(s.ctx, drive, before); return err })
			})
		}
	}
}

// manyForks takes the size from backups, which have every record and block once.
func (s *snapshotBench) manyForks() {
	s.table, s.column = s.report.addTable("1,000 forks of Go's source tree", []string{"drive"}), "drive"
	s.admin("drive", "create", "template")
	s.mounted("template", func(dir string) { s.do(s.untar(dir)) })
	size := func() (mib float64) {
		dir := s.path(s.newName())
		s.admin("backup", dir)
		s.do(func() error {
			text, duErr := output(s.ctx, "", nil, "du", "-sb", dir)
			_, err := fmt.Sscan(string(text), &mib)
			return cmp.Or(duErr, err, os.RemoveAll(dir))
		})
		return mib / (1 << 20)
	}
	before := size()
	s.settle()
	s.elapsed("time", s.repeat(1000, func(int) error { return s.fork("template") }))
	s.record(Metric{Name: "growth of a backup", Unit: "MiB", LowerIsBetter: true}, Sample{Value: size() - before})
}
