package cluster

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/internal/daemon/procfs"
)

// Limits of waiting. They bound a failure; nothing is decided by them.
const (
	upLimit    = "60s"
	waitLimit  = "60s"
	eventLimit = 60 * time.Second
	lookEvery  = 50 * time.Millisecond

	longestPause = 250 * time.Millisecond // between two looks
)

// Options says what Start starts.
type Options struct {
	Bin       string   // the binary, of Build
	Nodes     int      // default 1: embedded
	Groups    int      // drive groups, default 1
	NoRespawn bool     // killed servers stay dead until Up
	Apart     bool     // metaservers can be Cut off; implies NoRespawn
	Platform  []string // flags of `up` for the control plane; nil: there is none
}

// Cluster is one local cluster and its mounts. Its methods fail its test; they
// are for the test's goroutine; Run alone may be called by any.
type Cluster struct {
	t    testing.TB
	o    Options
	Root string // everything is below it
	Data string // the --data directory
	up   *process

	byHand map[string]int // pids of servers that Kill's again started
	groups []string       // names of processes with a group of their own, see apart
}

// Start starts a cluster and waits until it is healthy. It is stopped, and
// checked to be gone, at the end of t.
func Start(t testing.TB, o Options) *Cluster {
	t.Helper()
	c := New(t, o)
	c.Up()
	if o.Apart {
		c.setApart()
	}
	c.WaitFor("healthy")
	return c
}

// New prepares a cluster that does not run yet.
func New(t testing.TB, o Options) *Cluster {
	t.Helper()
	if o.Nodes == 0 {
		o.Nodes = 1
	}
	root := t.TempDir()
	c := &Cluster{t: t, o: o, Root: root, Data: filepath.Join(root, "data"), byHand: map[string]int{}}
	var ends string // sandboxes
	if o.Platform != nil {
		ends = o.Bin
	}
	stop, err := watch(root, ends)
	if err != nil {
		t.Fatalf("watchdog: %v", err)
	}
	t.Cleanup(stop)
	t.Cleanup(c.clean)
	return c
}

// Bin is the binary that runs it.
func (c *Cluster) Bin() string { return c.o.Bin }

// Run runs a command of the binary on this cluster.
func (c *Cluster) Run(args ...string) Result {
	return c.exec(append([]string{c.o.Bin}, args...)...)
}

// exec runs a program that is to find this cluster.
func (c *Cluster) exec(args ...string) Result {
	env := []string{"AGENTDRIVE_DATA=" + c.Data}
	if c.o.Platform == nil {
		env = append(env, "AGENTDRIVE_NO_CONTROLPLANE=1")
	}
	limit := commandLimit
	if len(args) > 1 && (args[1] == "deploy" || args[1] == "image") {
		limit = buildLimit
	}
	return Exec(context.Background(), c.Root, limit, env, args...)
}

// Do runs a command that must succeed, and returns what it printed.
func (c *Cluster) Do(args ...string) string {
	c.t.Helper()
	r := c.Run(args...)
	if r.Code != 0 {
		c.t.Fatal(r)
	}
	return r.Stdout
}

// Up starts `up` in the foreground, as a child, and waits for its ready line.
func (c *Cluster) Up() {
	c.t.Helper()
	args := []string{c.o.Bin, "up", "--data", c.Data, "--nodes", strconv.Itoa(c.o.Nodes), "--timeout", upLimit}
	if c.o.Platform == nil {
		args = append(args, "--no-controlplane")
	}
	args = append(args, c.o.Platform...)
	if c.o.Groups > 0 {
		args = append(args, "--groups", strconv.Itoa(c.o.Groups))
	}
	if c.o.NoRespawn || c.o.Apart {
		args = append(args, "--no-respawn")
	}
	p, err := spawn(filepath.Join(c.Root, "up.out"), args...)
	if err != nil {
		c.t.Fatalf("up: %v", err)
	}
	c.up = p
	if err := p.ready(); err != nil {
		c.t.Fatalf("up: %v", err)
	}
}

// KillAll kills `up` and every server with SIGKILL, at once, and waits until
// all are gone. Mounts stay.
func (c *Cluster) KillAll() {
	c.t.Helper()
	pids := []int{c.up.cmd.Process.Pid}
	for _, s := range c.Status().Servers {
		if s.Pid != 0 {
			pids = append(pids, s.Pid)
		}
	}
	for _, pid := range pids {
		syscall.Kill(pid, syscall.SIGKILL)
	}
	c.up.wait()
	clear(c.byHand)
	for _, pid := range pids {
		c.Gone(pid)
	}
}

// Kill kills one server with SIGKILL and waits until it is gone. The function
// it returns starts that server again, by hand; for clusters that do not.
func (c *Cluster) Kill(s Server) (again func()) {
	c.t.Helper()
	args := c.commandLine(s)
	c.Signal(s, syscall.SIGKILL)
	c.Gone(s.Pid)
	if c.o.Apart {
		args = c.apart(s.name(), args)
	}
	return func() {
		c.t.Helper()
		c.byHand[s.name()] = c.spawn(s.name()+"-again", args...)
	}
}

// commandLine reads how a server was started, without the descriptor by which
// it watches its parent.
func (c *Cluster) commandLine(s Server) []string {
	c.t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", s.Pid))
	if err != nil {
		c.t.Fatalf("%s-%d: %v", s.Role, s.ID, err)
	}
	args := strings.Split(strings.TrimSuffix(string(b), "\x00"), "\x00")
	if i := slices.Index(args, "--parent-fd"); i >= 0 {
		args = slices.Delete(args, i, i+2)
	}
	return args
}

// Spawn starts a command of the binary that stays, with its output in
// Root/NAME.log, and does not wait for it. It returns its pid.
func (c *Cluster) Spawn(name string, args ...string) int {
	c.t.Helper()
	return c.spawn(name, append([]string{c.o.Bin}, args...)...)
}

func (c *Cluster) spawn(name string, args ...string) int {
	c.t.Helper()
	p, err := spawn(filepath.Join(c.Root, name+".log"), args...)
	if err != nil {
		c.t.Fatalf("%s: %v", name, err)
	}
	go io.Copy(io.Discard, p.out)
	return p.cmd.Process.Pid
}

// KillWithHolder kills the daemon of a mount or volume together with its keeper, as the
// end of their host would, and waits until both are gone.
func (c *Cluster) KillWithHolder(pid int) {
	c.t.Helper()
	group, err := syscall.Getpgid(pid)
	if err != nil || group == syscall.Getpgrp() {
		c.t.Fatalf("process %d has no group of its own: %v", pid, err)
	}
	members := slices.DeleteFunc(Processes(c.Root), func(p int) bool { g, _ := syscall.Getpgid(p); return g != group })
	if err := syscall.Kill(-group, syscall.SIGKILL); err != nil {
		c.t.Fatal(err)
	}
	for _, member := range members {
		c.Gone(member)
	}
}

// Signal sends a signal to one server.
func (c *Cluster) Signal(s Server, sig syscall.Signal) {
	c.t.Helper()
	if s.Pid <= 0 {
		c.t.Fatalf("%s-%d has no pid", s.Role, s.ID)
	}
	if err := syscall.Kill(s.Pid, sig); err != nil {
		c.t.Fatalf("%v to %s-%d: %v", sig, s.Role, s.ID, err)
	}
}

// Gone waits until no process has this pid; a zombie is none.
func (c *Cluster) Gone(pid int) {
	c.t.Helper()
	c.Eventually(fmt.Sprintf("end of process %d", pid), func() bool { return !procfs.Runs(pid) })
}

// WaitFor waits until the cluster is "healthy" or "serving". It returns the status that ended the
// wait: a later one may differ, because mounts write in the background.
func (c *Cluster) WaitFor(state string) Status {
	c.t.Helper()
	r := c.Run("status", "--wait", "--for", state, "--timeout", waitLimit, "--json")
	if r.Code != 0 {
		c.t.Fatal(r)
	}
	return c.parseStatus(r)
}

// Mount mounts a drive on Root/m/name and returns that directory.
func (c *Cluster) Mount(drive, name string, flags ...string) string {
	c.t.Helper()
	dir := c.mountpoint(name)
	c.Do(append([]string{"mount", drive, dir}, flags...)...)
	return dir
}

func (c *Cluster) mountpoint(name string) string { return filepath.Join(c.Root, "m", name) }

// Eventually waits until cond holds; the test ends when it does not in time.
func (c *Cluster) Eventually(what string, cond func() bool) {
	c.t.Helper()
	deadline := time.Now().Add(eventLimit)
	// Most conditions run a command, which would keep a processor busy through a long wait.
	for pause := lookEvery; !cond(); pause = min(pause*5/4, longestPause) {
		if time.Now().After(deadline) {
			c.t.Fatalf("no %s after %v", what, eventLimit)
		}
		time.Sleep(pause)
	}
}

// process is a child that says when it is ready.
type process struct {
	cmd  *exec.Cmd
	out  *bufio.Reader
	done chan struct{} // closed when it ended
}

// spawn starts a child whose standard error goes to the file log.
func spawn(log string, args ...string) (*process, error) {
	f, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer w.Close()
	p := &process{cmd: exec.Command(args[0], args[1:]...), out: bufio.NewReader(r), done: make(chan struct{})}
	p.cmd.Stdout, p.cmd.Stderr = w, f
	if err := p.cmd.Start(); err != nil {
		r.Close()
		return nil, err
	}
	go func() {
		p.cmd.Wait()
		close(p.done)
	}()
	return p, nil
}

// ready waits for the line "ready"; the child's own --timeout bounds it.
func (p *process) ready() error {
	line, err := p.out.ReadString('\n')
	if err != nil || strings.TrimSpace(line) != "ready" {
		return fmt.Errorf("printed %q instead of a line \"ready\": %v", line, err)
	}
	go io.Copy(io.Discard, p.out)
	return nil
}

func (p *process) wait() { <-p.done }
