package harness

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	testcluster "agentdrive/bench/cluster"
	"agentdrive/fuseclient"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
)

var (
	capacityFiles  = flag.Int("capacity.files", 10_000_000, "files at the full size of BenchmarkCapacity")
	capacityDrives = flag.Int("capacity.drives", 1000, "its drives")
	capacityMounts = flag.Int("capacity.mounts", 500, "its mounts, each of another drive")
)

const (
	filesPerDir     = 1000
	filesPerSession = 100_000
)

type capacityBench struct {
	*trial
	servers *separateServers
	key     *trust.Key
	files   []int // by drive
	mounted []string
}

// newCapacityBench starts a cluster of three nodes.
func newCapacityBench(b *testing.B, title string, columns ...string) *capacityBench {
	ctx, stop := signal.NotifyContext(b.Context(), os.Interrupt)
	b.Cleanup(stop)
	cfg := &Config{Runs: 1, Duration: 10 * time.Second}
	env := newBenchEnvironment(b, cfg)
	servers, err := env.startSeparate("cluster", 3, freeAddresses(b, 9), nil, nil)
	must(b, err)
	servers.patience = 10 * time.Minute
	key, err := trust.Load(servers.keyFile())
	must(b, err)
	r := &runner{cfg: cfg, report: newReport(cfg)}
	c := &capacityBench{trial: &trial{runner: r, ctx: ctx, target: &target{}, dir: filepath.Join(env.dir, "mounts")}, servers: servers, key: key}
	c.table, c.column = r.report.addTable(title, columns), columns[0]
	return c
}

// BenchmarkCapacity grows a cluster to a tenth of the full size and then to all of it, and
// finally adds three metadata servers.
func BenchmarkCapacity(b *testing.B) {
	c := newCapacityBench(b, "Capacity", "a tenth", "full")
	for _, size := range []struct {
		column  string
		divisor int
	}{{"a tenth", 10}, {"full", 1}} {
		c.column = size.column
		c.addDrives(*capacityDrives / size.divisor)
		c.addFiles(*capacityFiles / size.divisor)
		c.useMounts(*capacityMounts / size.divisor)
		c.operate()
	}
	c.addServers()
	fmt.Print(c.report.Markdown())
	must(b, c.err)
}

func freeAddresses(b *testing.B, n int) (addresses []string) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.2:0") // outgoing connections take their ports on 127.0.0.1
		must(b, err)
		defer l.Close()
		addresses = append(addresses, l.Addr().String())
	}
	return addresses
}

func driveName(i int) string { return fmt.Sprint("d", i) }

func (c *capacityBench) value(name, unit string, value float64) {
	if c.err == nil {
		c.cfg.Progress(fmt.Sprintf("%s: %s: %.4g %s", c.column, name, value, unit))
	}
	c.record(Metric{Name: name, Unit: unit, LowerIsBetter: unit != "ops/s"}, Sample{Value: value})
}

func (c *capacityBench) timeCommand(args ...string) {
	c.value(args[0], "s", c.observe(func() error { return c.servers.run(args...) }).Value)
}

func (c *capacityBench) addDrives(total int) {
	n := total - len(c.files)
	s := c.observe(c.repeat(n, func(int) error {
		c.files = append(c.files, 0)
		return c.servers.run("drive", "create", driveName(len(c.files)-1))
	}))
	c.value("drive create", "ms", s.Value*1000/float64(n))
}

// addFiles puts a fifth of the files into the first drive, and spreads the rest over all.
func (c *capacityBench) addFiles(total int) {
	created := 0
	s := c.observe(c.repeat(len(c.files), func(drive int) error {
		want := total * 4 / 5 / len(c.files)
		if drive == 0 {
			want += total / 5
		}
		for c.files[drive] < want && c.ctx.Err() == nil {
			n := min(want-c.files[drive], filesPerSession)
			if err := c.createFiles(drive, n); err != nil {
				return err
			}
			created += n
		}
		return nil
	}))
	c.value("create empty files", "ops/s", float64(created)/s.Value)
}

// createFiles uses a mount's client without the kernel, which would take most of the time.
func (c *capacityBench) createFiles(drive, n int) error {
	client, err := fuseclient.Open(c.ctx, fuseclient.Config{
		Servers: strings.Split(c.servers.peers(), ","), Network: rpc.TCP{}, Key: c.key, Drive: driveName(drive), Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}
	var dir meta.Ino
	err = c.repeat(n, func(i int) error {
		file := c.files[drive]
		c.files[drive]++
		if i == 0 || file%filesPerDir == 0 {
			var op meta.Op = &meta.Make{Parent: client.Root().Ino, Name: fmt.Sprint(file / filesPerDir), Mode: meta.ModeDir | 0o755, Excl: true}
			if file%filesPerDir != 0 {
				op = &meta.Lookup{Parent: client.Root().Ino, Name: fmt.Sprint(file / filesPerDir)}
			}
			res, err := client.Exec(op)
			if err != nil {
				return err
			}
			dir = res.(*meta.EntryResult).Attr.Ino
		}
		_, err := client.Exec(&meta.Make{Parent: dir, Name: fmt.Sprint("file-", file), Mode: meta.ModeRegular | 0o644, Excl: true})
		return err
	})()
	return cmp.Or(err, client.Close(c.ctx))
}

func (c *capacityBench) mount(drive int) error {
	dir := c.path(driveName(drive))
	err := c.servers.run("mount", driveName(drive), dir)
	if err == nil {
		c.mounted = append(c.mounted, dir)
	}
	return err
}

func (c *capacityBench) unmountAll() {
	for _, dir := range c.mounted {
		c.err = cmp.Or(c.err, c.servers.run("umount", dir))
	}
	c.mounted = nil
}

// writers returns a loop for each of the first n mounts, which creates and syncs files.
func (c *capacityBench) writers(n int) (loops []func(int) error) {
	c.do(c.repeat(n, func(i int) error {
		dir, err := os.MkdirTemp(c.mounted[i], "new-")
		loops = append(loops, func(i int) error { return writeSynced(fmt.Sprint(dir, "/", i)) })
		return err
	}))
	return loops
}

func (c *capacityBench) useMounts(n int) {
	defer c.unmountAll()
	c.value("mount", "ms", c.observe(c.repeat(n, c.mount)).Value*1000/float64(n))
	c.settle()
	idle := c.observe(func() error { time.Sleep(c.cfg.Duration); return nil })
	c.value("idle servers and mounts", "CPUs", idle.CPU/idle.Value)
	_, s := c.concurrently(c.writers(1)...)
	c.value("create + write 4 KiB + fsync, one mount", "ops/s", s.Value)
	terms := c.metricSum("agentdrive_raft_term")
	_, s = c.concurrently(c.writers(n)...)
	c.value("create + write 4 KiB + fsync, all mounts", "ops/s", s.Value)
	c.value("elections meanwhile", "count", (c.metricSum("agentdrive_raft_term")-terms)/3)
	c.value("memory of a mount", "MiB", residentMiB(c.dir)/float64(n))
	c.serverMemory(testcluster.Meta, "")
	c.serverMemory(testcluster.Chunk, "")
	c.do(func() error { return c.servers.await("healthy") })
	c.timeCommand("status")
	c.timeCommand("top", "--once")
	_, s = c.concurrently(func(int) error {
		file := rand.IntN(c.files[0])
		return stat(fmt.Sprint(c.mounted[0], "/", file/filesPerDir, "/file-", file))
	})
	c.value("stat of random files in the largest drive", "ops/s", s.Value)
	c.value("kill -9 of all servers, until every mount has written", "s", c.observe(func() error {
		c.servers.kill()
		if err := c.servers.startFounders("serving"); err != nil {
			return err
		}
		return c.repeat(n, func(i int) error { return writeSynced(filepath.Join(c.mounted[i], c.column)) })()
	}).Value)
	c.serverMemory(testcluster.Meta, " after that")
}

// metricSum adds up a metric over all groups of the first three metadata servers.
func (c *capacityBench) metricSum(name string) (sum float64) {
	addresses := strings.Split(c.servers.peers(), ",")
	c.do(c.repeat(len(addresses), func(i int) error {
		reply, err := http.Get("http://" + addresses[i] + "/metrics")
		if err != nil {
			return err
		}
		defer reply.Body.Close()
		text, err := io.ReadAll(reply.Body)
		for line := range strings.Lines(string(text)) {
			if strings.HasPrefix(line, name+"{") {
				fields := strings.Fields(line)
				value, parseErr := strconv.ParseFloat(fields[len(fields)-1], 64)
				sum, err = sum+value, cmp.Or(err, parseErr)
			}
		}
		return err
	}))
	return sum
}

func (c *capacityBench) serverMemory(role, when string) {
	c.value("memory of a "+role+when, "MiB", residentMiB(filepath.Join(c.servers.dir, role))/3)
}

// capacityStatus is the part of `status --json` that the benchmark reports.
type capacityStatus struct {
	Drives  []testcluster.Drive
	Servers []struct {
		testcluster.Server
		Space struct{ Used, Live float64 }
	}
}

func (c *capacityBench) status() (st capacityStatus) {
	c.do(func() error {
		text, err := output(c.ctx, "", nil, c.servers.commandLine("status", "--wait", "--timeout", "10m", "--json")...)
		return cmp.Or(err, json.Unmarshal(text, &st))
	})
	return st
}

func (c *capacityBench) operate() {
	st := c.status()
	if c.err != nil {
		return
	}
	var files uint64
	for _, d := range st.Drives {
		files += d.Files
	}
	c.value("files and directories", "count", float64(files))
	c.value("drive groups", "count", float64(len(st.Servers[0].Groups)-1))
	c.value("tables of a metaserver", "MiB", st.Servers[0].Space.Live/(1<<20))
	c.value("its whole directory", "MiB", st.Servers[0].Space.Used/(1<<20))
	c.timeCommand("fsck")
}

// addServers doubles the metadata servers while a mount writes to the largest drive.
func (c *capacityBench) addServers() {
	defer c.unmountAll()
	c.do(func() error { return c.mount(0) })
	writers := c.writers(1)
	if c.err != nil {
		return
	}
	var longest time.Duration
	stop, stopped := make(chan struct{}, 1), make(chan error)
	go func() {
		var err error
		for i := 0; err == nil && len(stop) == 0; i++ {
			start := time.Now()
			err = writers[0](i)
			longest = max(longest, time.Since(start))
		}
		stopped <- err
	}()
	start := time.Now()
	c.do(c.repeat(3, func(i int) error { return c.servers.start(testcluster.Meta, 4+i, "--join") }))
	for c.err == nil && len(c.status().Servers) < 9 && time.Since(start) < time.Minute {
		time.Sleep(time.Second)
	}
	c.do(func() error { return c.servers.await("balanced") })
	stop <- struct{}{}
	c.err = cmp.Or(c.err, <-stopped)
	c.value("from three metaservers to six", "s", time.Since(start).Seconds())
	c.value("longest write meanwhile", "s", longest.Seconds())
	for _, s := range c.status().Servers {
		if s.Role == testcluster.Meta {
			c.value(fmt.Sprint("tables of metaserver ", s.ID, " after that"), "MiB", s.Space.Live/(1<<20))
		}
	}
}
