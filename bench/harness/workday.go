package harness

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"
)

// pauseFactor gives the agent's pause as a multiple of Config.Duration.
const pauseFactor = 40

// workday does what a coding agent does in its workspace. On a built-in drive, the workspace is a
// token's fresh mount of a fork.
func workday(t *trial) {
	if t.target.cluster != nil {
		t.do(func() error { return workdayInFork(t) })
		return
	}
	t.unpackWorkspace(t.dir)
	t.remount()
	day := onHost(t)
	day.work()
	if len(t.target.peers) > 0 {
		t.useMounts(2)
	}
	day.linkFromStore(t.mounts[len(t.mounts)-1])
	day.recordWaits()
}

// unpackWorkspace also updates git's index, which would otherwise make the first status read every file.
func (t *trial) unpackWorkspace(dir string, tarFlags ...string) {
	t.do(t.command(append([]string{"tar", "-xf", t.sources.path(workspaceArchive), "--no-same-owner", "-C", dir}, tarFlags...)...))
	t.do(t.command("sleep", "1")) // git rereads every file that is not older than the index, by whole seconds
	t.do(t.command("git", "-C", dir, "status", "--short"))
}

// workdayInFork runs the workday in a new fork. The first run on a target creates the parent.
func workdayInFork(t *trial) (err error) {
	c, dir := t.target.cluster, t.target.dir+"-fork"
	if t.round == 0 {
		if err := createWorkspaceDrive(t, dir); err != nil {
			return err
		}
	}
	fork, token := fmt.Sprint("fork", t.round), dir+".token"
	if err := c.run("drive", "fork", workspaceName, fork); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.run("drive", "delete", fork, "--force")) }()
	if err := errors.Join(c.run("drive", "set", fork, "--history", "1d"), c.createUntrustedToken(fork, token)); err != nil {
		return err
	}
	mount := func(dir string) error {
		return c.run(slices.Concat([]string{"mount", fork, dir, "--token-file", token}, c.proxyFlags)...)
	}
	t.remount() // empties the servers' caches, and that of the host
	if err := errors.Join(t.err, mount(dir)); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.run("umount", dir)) }()

	inFork, target := *t, *t.target
	inFork.target, inFork.dir, target.dir = &target, dir, dir
	inFork.settle()
	day := onHost(&inFork)
	day.work()
	other := dir + "-other"
	day.do(func() error { return mount(other) })
	if day.err != nil {
		return day.err
	}
	day.linkFromStore(other)
	day.recordWaits()
	return errors.Join(day.err, c.run("umount", other))
}

// createWorkspaceDrive fills a drive with a history through a mount at dir.
func createWorkspaceDrive(t *trial, dir string) error {
	c := t.target.cluster
	t.do(func() error { return c.run("drive", "create", workspaceName) })
	t.do(func() error { return c.run("drive", "set", workspaceName, "--history", "1d") })
	t.do(func() error { return c.run("mount", workspaceName, dir) })
	if t.err != nil {
		return t.err
	}
	t.unpackWorkspace(dir)
	return errors.Join(t.err, c.run("umount", dir))
}

// agentDay is a trial whose steps also count how often the mount waits for a server.
type agentDay struct {
	*trial
	output func(args ...string) ([]byte, error) // runs a program in the workspace
	steps  []dayStep
}

// onHost returns a day whose programs run on the host, in the trial's directory.
func onHost(t *trial) *agentDay {
	return &agentDay{trial: t, output: func(args ...string) ([]byte, error) { return output(t.ctx, t.dir, nil, args...) }}
}

// command returns a step that runs a program in the workspace.
func (d *agentDay) command(args ...string) func() error {
	return func() error {
		_, err := d.output(args...)
		return err
	}
}

// dayStep is a measurement of one step, or the sum of several.
type dayStep struct {
	name  string
	time  Sample
	waits float64
}

func (d *agentDay) work() {
	tools := []struct {
		name       string
		run        func() error
		afterPause bool
	}{
		{"git status", d.checkStatus, true},
		{"rg", d.command("rg", "--no-config", "--count", notesText, "."), true},
		{"Python imports", d.command("venv/bin/python", "main.py"), true},
		{"Node.js imports", d.command("node", "main.js"), false},
		{"find", d.command("find", ".", "-name", "*.orig"), false},
	}
	for _, tool := range tools {
		d.measure(tool.name+", first", d.observe, tool.run)
		d.do(tool.run) // reading has made the kernel drop the access times
		d.measure(tool.name+", again", d.repeatedly, tool.run)
	}
	idle := (pauseFactor * d.cfg.Duration).Round(time.Millisecond)
	d.report.note(fmt.Sprintf("The pause in the workday is %v.", idle))
	d.do(func() error {
		pause(d.ctx, idle)
		return d.ctx.Err()
	})
	for _, tool := range tools {
		if tool.afterPause {
			d.measure(tool.name+", after the pause", d.observe, tool.run)
		}
	}
	d.measure("edit and commit", d.observe, d.command("sh", "-ec", "echo edit >>"+notesFile+"; "+gitAs+" commit -qam edit"))
	d.measure("switch branch and back", d.observe, d.command("sh", "-ec", "git checkout -q other; git checkout -q main"))
	d.measure("rm -rf node_modules", d.observe, d.command("rm", "-rf", "node_modules"))
	sum := dayStep{name: fmt.Sprintf("these %d steps together", len(d.steps))}
	for _, s := range d.steps {
		sum.time = Sample{Value: sum.time.Value + s.time.Value, CPU: sum.time.CPU + s.time.CPU, Memory: s.time.Memory}
		sum.waits += s.waits
	}
	d.add(sum)
	d.measure("npm ci", d.observe, d.command(d.sources.npm("ci")...))
	d.do(d.command("node", "main.js"))
	d.do(d.checkStatus)
}

func (d *agentDay) checkStatus() error {
	out, err := d.output("git", "status", "--short")
	if err == nil && len(out) > 0 {
		err = fmt.Errorf("git status reports changes in a clean workspace: %.200s", out)
	}
	return err
}

// linkFromStore installs files as pnpm and uv do, by hard links to a package store. It first fills
// the store through other, which shows the workspace too and stays mounted.
func (d *agentDay) linkFromStore(other string) {
	const filesPerDir = 50
	d.do(d.repeat(d.cfg.Files/2, func(i int) error {
		dir := fmt.Sprint(other, "/store/", i/filesPerDir)
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		return os.WriteFile(fmt.Sprint(dir, "/", i), fmt.Appendln(nil, i), 0o644)
	}))
	d.do((&target{dir: other, cluster: d.target.cluster}).flush)
	d.measure("link from another mount's store", d.observe, d.command("cp", "-rl", "store", "project"))
}

// measure times a step with timer, which is trial.observe or trial.repeatedly.
func (d *agentDay) measure(name string, timer func(step func() error) Sample, step func() error) {
	d.do(d.target.flush) // timer flushes too, but that must not count as the step's waits
	before := d.waits()
	sample := timer(step)
	d.add(dayStep{name, sample, d.waits() - before})
}

func (d *agentDay) add(s dayStep) {
	d.steps = append(d.steps, s)
	d.record(seconds("workday: "+s.name), s.time)
}

// waits returns how many replies of servers the mount's callers have waited for. It is 0 for other
// targets than built-in drives.
func (d *agentDay) waits() float64 {
	var stats struct{ Waits float64 }
	if c := d.target.cluster; c != nil {
		d.do(func() error {
			out, err := output(d.ctx, "", nil, c.commandLine("stats", d.dir, "--json")...)
			if err != nil {
				return err
			}
			return json.Unmarshal(out, &stats)
		})
	}
	return stats.Waits
}

// recordWaits adds the rows of waits, below those of the times.
func (d *agentDay) recordWaits() {
	if d.target.cluster == nil {
		return
	}
	for _, s := range d.steps {
		d.record(Metric{Name: "workday, waits for a server: " + s.name, Unit: "waits", LowerIsBetter: true}, Sample{Value: s.waits})
	}
}
