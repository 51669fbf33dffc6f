package harness

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"agentdrive/bench/internal/benchtext"
	"agentdrive/bench/internal/platform"
	"agentdrive/internal/retry"
)

const (
	startsImage = "blaxel/base-image:latest"
	startsDrive = "project"
	// The cluster has a pool only for the second size.
	freshMiB, pooledMiB = 512, 640

	singleStarts = 7
	burstSize    = 50
	idleCount    = 100
	cycleCount   = 20

	fillProject = "cd /work && mkdir src && for i in $(seq 20); do seq 700 >src/$i; done"
	readProject = "cat /work/src/1"
	editProject = "cd /work && cp -r src new && echo 1 >>src/1 && rm src/2"
)

// starts measures short-lived sandboxes on a cluster of its own. It uses only the calls of
// release 16c3437c, so that other programs can be compared.
type starts struct {
	*trial
	cluster *cluster
	client  platform.Client
	hasPool bool
	created atomic.Int64
}

// startedSandbox has a fork of the same name, if it is forked.
type startedSandbox struct {
	name, url string
	forked    bool
}

func (c *Config) validateStarts() error {
	other := func(name string) bool { return kindOf(name) != "drive3" }
	if c.Sandboxes || c.growth() || len(c.Dirs)+len(c.Workloads) > 0 || c.Tree != "" || slices.ContainsFunc(c.Targets, other) {
		return usage("run the other measurements with a separate command", "--starts takes no workloads, and only the targets drive3 and drive3@NAME")
	}
	if _, err := os.Stat(filepath.Join(c.Starts, "images", "refs")); err != nil {
		return usage("run `agentdrive image build-base --data "+c.Starts+"` first", "%q is not a data directory with images", c.Starts)
	}
	return nil
}

// measureStarts runs one cluster at a time, because it counts the processor time of the whole machine.
func (r *runner) measureStarts(ctx context.Context, e *environment) error {
	table := r.report.addTable("Starts", r.cfg.Targets)
	for _, name := range r.cfg.Targets {
		r.cfg.Progress("setting up " + name)
		s := &starts{trial: &trial{runner: r, ctx: ctx, target: &target{name: name}, table: table, column: name}}
		s.do(func() error { return s.startCluster(e) })
		if r.cfg.Forks > 0 {
			s.measureForks(e.dir)
		} else {
			s.measure()
		}
		if err := errors.Join(s.err, e.unwind()); err != nil {
			return fmt.Errorf("starts on %s: %w", name, err)
		}
	}
	return nil
}

func (s *starts) measure() {
	s.do(s.createProject)
	for run := range s.cfg.Runs {
		s.cfg.Progress(fmt.Sprintf("starts, run %d of %d, on %s", run+1, s.cfg.Runs, s.column))
		s.firstCommands("create to first command", freshMiB)
		if s.hasPool {
			s.firstCommands("from a pool to first command", pooledMiB)
		}
		s.cycles()
		if run == 0 { // later, the daemons would reuse the memory that they have
			s.idle()
		}
		s.burst()
	}
}

func (s *starts) startCluster(e *environment) error {
	network, _, err := e.newLink() // the host keeps its ports and its firewall
	if err != nil {
		return err
	}
	c := &cluster{program: e.cfg.programOf(s.column), data: filepath.Join(e.dir, s.column), prefix: network.enter()}
	s.cluster = c
	help, err := output(s.ctx, "", nil, c.program, "help", "up")
	if err != nil {
		return err
	}
	standby := "3s"
	if s.cfg.Overlays {
		standby = "1h" // the workday's steps are not to include a resume
	}
	up := []string{"up", "--detach", "--nodes", "3", "--standby-after", standby}
	if s.hasPool = s.cfg.Forks == 0 && !s.cfg.Overlays && bytes.Contains(help, []byte("--pools")); s.hasPool {
		up = append(up, "--pools", fmt.Sprintf("%s=%dx%d", startsImage, singleStarts, pooledMiB))
	}
	if bytes.Contains(help, []byte("--mount-memory")) {
		up = append(up, "--mount-memory", forksBudget)
	}
	e.undo = append(e.undo, func() error { return c.run("down", "--force") })
	if err := c.run(up...); err != nil {
		return err
	}
	for _, part := range []string{"blobs", "refs"} {
		from, to := filepath.Join(e.cfg.Starts, "images", part), filepath.Join(c.data, "images")
		if run("cp", "-al", from, to) != nil { // they are on different filesystems
			if err := run("cp", "-a", from, to); err != nil {
				return err
			}
		}
	}
	var env map[string]string
	text, err := output(s.ctx, "", nil, c.commandLine("env", "--json")...)
	if err == nil {
		err = json.Unmarshal(text, &env)
	}
	s.client = platform.New(env, &http.Transport{DialContext: network.dial, MaxIdleConnsPerHost: burstSize})
	return err
}

// createProject leaves a sandbox, which keeps the image mounted and the mount daemon running.
func (s *starts) createProject() error {
	if err := s.client.CreateDrive(s.ctx, startsDrive); err != nil {
		return err
	}
	box, err := s.start(freshMiB, false, "true")
	if err == nil {
		err = s.client.Mount(s.ctx, box.url, startsDrive, "/work")
	}
	if err != nil {
		return err
	}
	return s.client.Run(s.ctx, box.url, fillProject+" && sync src/*")
}

func (s *starts) start(memoryMiB int, forked bool, command string) (box startedSandbox, err error) {
	box = startedSandbox{name: fmt.Sprint("trial-", s.created.Add(1)), forked: forked}
	if forked {
		err = s.client.Fork(s.ctx, startsDrive, box.name)
	}
	if err == nil {
		box.url, err = s.client.CreateSandbox(s.ctx, box.name, startsImage, memoryMiB)
	}
	if err == nil && forked {
		err = s.client.Mount(s.ctx, box.url, box.name, "/work")
	}
	if err != nil {
		return box, err
	}
	return box, s.client.Run(s.ctx, box.url, command)
}

func (s *starts) delete(boxes ...startedSandbox) error {
	return each(len(boxes), func(i int) error {
		if err := s.client.Delete(s.ctx, "/sandboxes/"+boxes[i].name); err != nil || !boxes[i].forked {
			return err
		}
		return s.client.Delete(s.ctx, "/drives/"+boxes[i].name)
	})
}

func (s *starts) recordCost(name, unit string, value float64) {
	s.record(Metric{Name: name, Unit: unit, LowerIsBetter: true, detail: true}, Sample{Value: value})
}

func (s *starts) firstCommands(row string, memoryMiB int) {
	s.oneByOne(row, memoryMiB, false, "cat /etc/hostname")
	s.oneByOne(row+", with a fork", memoryMiB, true, readProject)
}

// oneByOne records the median of some starts.
func (s *starts) oneByOne(row string, memoryMiB int, forked bool, command string) {
	s.do(func() error { return awaitIdle(s.ctx, s.cfg.Duration) }) // the pool fills meanwhile
	boxes, times := make([]startedSandbox, singleStarts), make([]float64, singleStarts)
	for i := range boxes {
		times[i] = s.observe(func() (err error) { boxes[i], err = s.start(memoryMiB, forked, command); return err }).Value
	}
	s.recordCost(row, "ms", 1000*benchtext.Median(times))
	s.do(func() error { return s.delete(boxes...) })
}

func (s *starts) burst() {
	s.do(func() error { return awaitIdle(s.ctx, 2*s.cfg.Duration) })
	boxes := make([]startedSandbox, burstSize)
	took := s.observe(func() error {
		return each(burstSize, func(i int) (err error) { boxes[i], err = s.start(freshMiB, true, readProject); return err })
	})
	s.recordCost(fmt.Sprint("processor time for each of a burst of ", burstSize), "ms", 1000*took.CPU/burstSize)
	s.do(func() error { return s.delete(boxes...) })
}

func (s *starts) cycles() {
	const atOnce = 4
	before := s.raftEntries()
	cycles := s.repeat(cycleCount/atOnce, func(int) error {
		box, err := s.start(freshMiB, true, editProject)
		if err != nil {
			return err
		}
		return s.delete(box)
	})
	s.do(func() error { return each(atOnce, func(int) error { return cycles() }) })
	s.recordCost("Raft entries for create, work and delete", "entries", (s.raftEntries()-before)/cycleCount)
}

// raftEntries counts those of all groups, after the servers have had time to clean up.
func (s *starts) raftEntries() (total float64) {
	s.do(func() error { return retry.Sleep(s.ctx, 1500*time.Millisecond) })
	s.do(func() error {
		for _, p := range markedProcesses(s.cluster.data) {
			if args, _ := p.CmdLine(); !slices.Contains(args, metaRole) {
				continue
			}
			metrics, err := scrape(p)
			if err != nil {
				return err
			}
			for _, m := range metrics["agentdrive_raft_entry_bytes"].GetMetric() {
				total += float64(m.Histogram.GetSampleCount())
			}
		}
		return nil
	})
	return total
}

func (s *starts) idle() {
	before := s.memoryMiB()
	boxes := make([]startedSandbox, idleCount)
	s.do(s.repeat(idleCount, func(i int) (err error) { boxes[i], err = s.start(freshMiB, true, "echo 1 >/work/mine"); return err }))
	s.do(s.repeat(idleCount, func(i int) error { return s.awaitStandby(boxes[i].name) }))
	s.recordCost("memory of an idle sandbox", "MiB", (s.memoryMiB()-before)/idleCount)
	for _, box := range boxes[:singleStarts] {
		took := s.observe(func() error { return s.client.Run(s.ctx, box.url, "true") })
		s.recordCost("a command that resumes from standby", "ms", 1000*took.Value)
	}
	s.do(func() error { return s.delete(boxes...) })
}

func (s *starts) awaitStandby(name string) error {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		if frozen, err := s.client.InStandby(s.ctx, name); frozen || err != nil {
			return err
		}
	}
	return errors.New("a sandbox does not enter standby, which needs cgroup v2")
}

// memoryMiB sums what the cgroups of the sandboxes use, and what the cluster's processes have besides mapped files.
func (s *starts) memoryMiB() float64 {
	var total uint64
	s.do(func() error {
		for _, p := range markedProcesses(s.cluster.data) {
			status, _ := p.NewStatus() // a process that has exited counts as nothing
			total += status.RssAnon + status.RssShmem
		}
		sandboxes, err := os.ReadDir(filepath.Join(s.cluster.data, "sandboxes", "sandboxes"))
		for _, box := range sandboxes {
			text, readErr := os.ReadFile("/sys/fs/cgroup/agentdrive/" + box.Name() + "/memory.current")
			if readErr != nil {
				text, readErr = os.ReadFile("/sys/fs/cgroup/memory/agentdrive/" + box.Name() + "/memory.usage_in_bytes")
			}
			used, parseErr := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
			total, err = total+used, cmp.Or(err, readErr, parseErr)
		}
		return err
	})
	return float64(total) / (1 << 20)
}
