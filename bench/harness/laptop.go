package harness

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"agentdrive/internal/retry"
)

const laptopLargeFiles = 4

// laptop measures a user with an API key behind a slow link.
type laptop struct {
	*trial
	servers, clients *linkEnd
	home             string
	program          []string // runs agentdrive as that user
	drives           int
}

// payload is a directory to transfer.
type payload struct {
	name, dir string
	bytes     int64
	reference float64 // seconds of tar through one TCP connection
}

func (c *Config) validateLinkRate() error {
	otherTarget := func(name string) bool { return kindOf(name) != "remote3" }
	otherWorkload := func(name string) bool { return name != bulkWorkload && name != "tree" }
	if c.LinkRate < 1 || c.LinkRate > 1000 {
		return usage("use a --link-rate from 1 to 1000", "a rate of %d Mbit/s is out of range", c.LinkRate)
	}
	if c.Sandboxes || c.Starts != "" || len(c.Dirs) > 0 || slices.ContainsFunc(c.Targets, otherTarget) || slices.ContainsFunc(c.Workloads, otherWorkload) {
		return usage("run the other measurements with a separate command", "--link-rate takes only the workloads bulk and tree, and the targets remote3 and remote3@NAME")
	}
	return nil
}

func (l *laptop) measure(e *environment) {
	l.do(func() error { return l.startCluster(e) })
	wants := func(workload string) bool {
		return len(l.cfg.Workloads) == 0 || slices.Contains(l.cfg.Workloads, workload)
	}
	for run := range l.cfg.Runs {
		l.cfg.Progress(fmt.Sprintf("slow link, run %d of %d, on %s", run+1, l.cfg.Runs, l.column))
		if wants(bulkWorkload) {
			l.do(l.makeLargeFiles)
			large := l.measureReference("large files", filepath.Join(l.home, "large"))
			l.copyBothWays(large)
			l.mountBothWays(large)
		}
		if wants("tree") {
			l.do(func() error { return l.sources.makeArchive(l.ctx) })
			l.copyBothWays(l.measureReference("repository", l.sources.path(treeName)))
		}
	}
}

func (l *laptop) startCluster(e *environment) (err error) {
	if l.servers, l.clients, err = e.newLink(); err != nil {
		return err
	}
	c := &cluster{program: e.cfg.programOf(l.column), data: filepath.Join(e.dir, l.column), prefix: l.servers.enter()}
	e.undo = append(e.undo, func() error { return c.run("down", "--force") })
	if err := c.run("up", "--detach", "--nodes", "3", "--api", l.servers.address.String()+":7400"); err != nil {
		return err
	}
	var env map[string]string
	text, err := output(l.ctx, "", nil, c.commandLine("env", "--json")...)
	if err == nil {
		err = json.Unmarshal(text, &env)
	}
	l.home = c.data + "-home"
	l.program = append(l.clients.enter(), "env", "-i", "--chdir", l.home, "HOME="+l.home, "PATH="+os.Getenv("PATH"),
		"BL_API_URL="+env["BL_API_URL"], "BL_API_KEY="+env["BL_API_KEY"], c.program)
	return errors.Join(err, os.MkdirAll(filepath.Join(l.home, "large"), 0o755))
}

func (l *laptop) agentdrive(args ...string) func() error {
	return l.command(slices.Concat(l.program, args)...)
}

func (l *laptop) makeLargeFiles() (err error) {
	data := make([]byte, l.cfg.FileSize/laptopLargeFiles)
	for i := range laptopLargeFiles {
		rand.Read(data)
		err = errors.Join(err, os.WriteFile(fmt.Sprint(l.home, "/large/", i), data, 0o644))
	}
	return err
}

func (l *laptop) copyDir() string { return filepath.Join(l.home, "copy") }

func (l *laptop) checkCopy(p payload) {
	l.do(l.command("diff", "-r", "--no-dereference", p.dir, l.copyDir()))
	l.do(func() error { return os.RemoveAll(l.copyDir()) })
}

// measureReference runs in one direction, because the link is symmetric.
func (l *laptop) measureReference(name, dir string) payload {
	p := payload{name: name, dir: dir}
	l.do(func() error {
		return filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
			if err == nil && info.Mode().IsRegular() {
				p.bytes += info.Size()
			}
			return err
		})
	})
	p.reference = l.transfer(p, "tar", func() error { return l.sendArchive(dir) })
	l.checkCopy(p)
	return p
}

func (l *laptop) sendArchive(dir string) error {
	var listener net.Listener
	if err := l.servers.do(func() (err error) { listener, err = net.Listen("tcp4", l.servers.address.String()+":0"); return err }); err != nil {
		return err
	}
	defer listener.Close()
	out, err := l.clients.dial(l.ctx, "tcp4", listener.Addr().String())
	if err != nil {
		return err
	}
	sent := make(chan error, 1)
	go func() {
		pack := command(l.ctx, "tar", "-c", "-C", dir, ".")
		pack.Stdout = out
		sent <- errors.Join(pack.Run(), out.Close())
	}()
	in, err := listener.Accept()
	if err != nil {
		return err
	}
	unpack := command(l.ctx, "tar", "-x", "-C", l.copyDir())
	unpack.Stdin = in
	return errors.Join(os.Mkdir(l.copyDir(), 0o755), unpack.Run(), in.Close(), <-sent)
}

// linkBytes counts the IP packets of both directions.
func (l *laptop) linkBytes() (total uint64) {
	for _, end := range []*linkEnd{l.servers, l.clients} {
		l.do(func() error {
			return end.do(func() error {
				device, err := netlink.LinkByName(linkDevice)
				if err == nil {
					total += device.Attrs().Statistics.RxBytes
				}
				return err
			})
		})
	}
	return total
}

// transfer records the cost of a step, and returns its seconds.
func (l *laptop) transfer(p payload, how string, step func() error) float64 {
	before, start, name := l.linkBytes(), time.Now(), p.name+", "+how
	l.do(step)
	took := time.Since(start).Seconds()
	l.record(seconds(name+": time"), Sample{Value: took})
	l.record(Metric{Name: name + ": time, of tar's", Unit: "ratio", LowerIsBetter: true}, Sample{Value: took / cmp.Or(p.reference, took)})
	l.record(Metric{Name: name + ": bytes, of the files'", Unit: "ratio", LowerIsBetter: true}, Sample{Value: float64(l.linkBytes()-before) / float64(max(p.bytes, 1))})
	return took
}

func (l *laptop) newDrive() string {
	l.drives++
	name := fmt.Sprint("drive-", l.drives)
	l.do(l.agentdrive("drive", "create", name))
	return name
}

func (l *laptop) copyBothWays(p payload) {
	remote := l.newDrive() + ":/files"
	l.transfer(p, "cp up", l.agentdrive("cp", "-r", p.dir, remote))
	l.transfer(p, "cp down", l.agentdrive("cp", "-r", remote, l.copyDir()))
	l.checkCopy(p)
}

func (l *laptop) mountBothWays(p payload) {
	drive, dir := l.newDrive(), filepath.Join(l.home, "mount")
	mounted := func(how string, step func() error) {
		l.do(l.agentdrive("mount", drive, dir, "--cache-size", "0"))
		if l.err != nil {
			return
		}
		l.transfer(p, how, step)
		l.err = errors.Join(l.err, run(slices.Concat(l.program, []string{"umount", "--force", dir})...))
	}
	mounted("mount up", func() error {
		return l.whilePinging(l.command("sh", "-c", `cp -r "$0" "$1" && sync "$1"/*`, p.dir, dir+"/files"))
	})
	mounted("mount down", l.command("cp", "-r", dir+"/files", l.copyDir()))
	l.checkCopy(p)
}

// whilePinging records how long other traffic takes beside a step.
func (l *laptop) whilePinging(step func() error) error {
	ctx, stop := context.WithCancel(l.ctx)
	var times latencies
	done := make(chan error)
	go func() {
		var err error
		for more := true; more; more = err == nil && retry.Sleep(ctx, 200*time.Millisecond) == nil {
			err = times.time(func() error { return ping(l.clients, l.servers) })
		}
		done <- err
	}()
	err := step()
	stop()
	err = errors.Join(err, <-done)
	l.percentile("round trip beside an upload: p90", 90, times, Sample{})
	return err
}

func (r *runner) measureLaptop(ctx context.Context, e *environment) error {
	table := r.report.addTable(fmt.Sprintf("A link of %d Mbit/s", r.cfg.LinkRate), r.cfg.Targets)
	for _, name := range r.cfg.Targets {
		l := &laptop{trial: &trial{runner: r, ctx: ctx, target: &target{name: name}, table: table, column: name}}
		l.measure(e)
		if err := errors.Join(l.err, e.unwind()); err != nil {
			return fmt.Errorf("slow link on %s: %w", name, err)
		}
	}
	return nil
}
