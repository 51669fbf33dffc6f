//go:build linux

package clustercmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/cmd/internal/cli/internal/planeflags"
	"agentdrive/cmd/internal/cli/internal/survey"
	"agentdrive/cmd/internal/cli/internal/teardown"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/health"
	"agentdrive/metaserver/meta"
)

// settle is how long `up` waits, once the cluster serves, for its last
// servers: a cluster that starts whole is reported ready whole, one that lost
// a server is ready all the same.
const settle = 10 * time.Second

type logsOptions struct {
	follow bool
	lines  int
}

type downOptions struct {
	force bool
}

type upOptions struct {
	planeflags.Options
	nodes, groups                     int
	detach, noRespawn, noControlplane bool
}

func checkNodes(n int) error {
	switch {
	case n == 2:
		return cli.Usage("--nodes 2 cannot tolerate a failure, because a majority needs both nodes").WithHint("use --nodes 3")
	case n > cluster.MaxNodes:
		return cli.Usage("--nodes %d is too many for one machine, the limit is %d", n, cluster.MaxNodes)
	}
	return nil
}

func upCommand(in *cli.Input) *cli.Command {
	o := new(upOptions)
	return &cli.Command{
		Name: "up", Run: o.runUp, Daemon: true, NewData: true, Summary: "start a cluster on this machine",
		Help: `Starts the cluster in the data directory, creating it on first use, and prints "ready" once it
is serving. Runs until SIGTERM or Ctrl-C, or in the background with --detach. As a systemd service, it keeps
waiting for a slow start after --timeout.

By default there is one node and ONE copy of all data, so losing the disk loses the data. With --nodes 3, three
metadata servers and three chunk servers run as separate processes, and the cluster tolerates the loss of one of
each. A server that exits is restarted after 10 s. This protects against process failures only; to survive a
disk or host failure, run "agentdrive metaserver" and "agentdrive chunkserver" on three hosts.

The control plane also starts and serves the REST API (see "agentdrive env"). Sandboxes require root; drives do
not.

Settings are saved in the data directory and reused until you pass another value, such as
--no-controlplane=false. They cannot change while the cluster is running. The number of nodes is fixed at
creation. The servers exit when "up" does, even on kill -9, and the next "up" resumes from the same data.`,
		Flags: slices.Concat([]cli.Flag{
			in.DataFlag(),
			{Name: "nodes", To: cli.IntVar(&o.nodes), Value: "N", Help: "number of nodes: 1, or 3 to 9 (default: 1 for a new cluster)"},
			{
				Name: "groups", To: cli.IntVar(&o.groups), Value: "N",
				Help: "number of Raft groups to spread drives over; fixed at creation (default: 1 for a new cluster)",
			},
			{Name: "detach", To: cli.BoolVar(&o.detach), NoEnv: true, Help: "run in the background, return when ready"},
			{Name: "no-respawn", To: cli.BoolVar(&o.noRespawn), Help: "do not restart servers that exit"},
		}, o.APIFlags(), []cli.Flag{
			{Name: "no-controlplane", To: cli.BoolVar(&o.noControlplane), Help: "run storage only, without the API or sandboxes"},
			in.TimeoutFlag("the cluster to start, or to make progress"), in.LogLevelFlag(), in.ReadyFlag(),
		}, o.EdgeFlags()),
		Examples: []cli.Example{
			{Line: "agentdrive up", Does: "one process, one copy, in ./data"},
			{Line: "agentdrive up --nodes 3 --detach", Does: "three nodes, in the background"},
		},
	}
}

func (o *upOptions) runUp(ctx context.Context, a *cli.App, in *cli.Input) error {
	nodes := o.nodes
	if err := checkNodes(nodes); err != nil {
		return err
	}
	if n := o.groups; n > cluster.MaxGroups {
		return cli.Usage("--groups %d is too many, the limit is %d", n, cluster.MaxGroups)
	}
	d, err := cli.DataDir(in)
	if err != nil {
		return err
	}
	if err := restoreSettings(a, in, d); err != nil {
		return err
	}
	o.DefaultStandby(d)
	config, err := o.Config(in)
	if err != nil {
		return err
	}
	warnAboutRuntime(a, in, d, config)
	if host := a.HostCluster(); host != nil && !cli.HasCluster(string(d)) {
		a.Note("agentdrive: warning: this host already uses the cluster at %s; `up` starts a separate one in %s, which commands in this directory use until you remove it", host["SERVERS"], d)
	}
	if err := in.HideFromGit(string(d)); err != nil {
		a.Note("agentdrive: warning: git may take the keys in %s, because its .gitignore cannot be written: %v", d, err)
	}
	notify := background.NewNotifier(in.ReadyFD)
	if o.detach {
		return o.startDetached(ctx, a, in, d, nodes)
	}
	err = o.supervise(ctx, a, in, d, notify)
	if err != nil {
		notify.Fail(err)
	}
	return err
}

// supervise runs the cluster in this process.
func (o *upOptions) supervise(ctx context.Context, a *cli.App, in *cli.Input, d cluster.Dir, notify *background.Notifier) error {
	s, err := cluster.Open(ctx, cluster.Options{
		Data: string(d), Nodes: o.nodes, Groups: o.groups, NoRespawn: o.noRespawn,
		ReadyTimeout: in.Timeout, LogLevel: in.LogLevel,
		Run: a.Deps.Run, Args: serverArgs, Hope: cli.Restartable, Log: a.Stderr,
		Up: func(ctx context.Context, c cluster.Config) error {
			err := o.awaitStarted(ctx, a, in, d, c)
			if err != nil && ctx.Err() == context.DeadlineExceeded && isService(in) {
				a.Note("still starting: %v", err) // systemd would only start everything again
				return cluster.ErrProgressing
			}
			return err
		},
	})
	if err != nil {
		return err
	}
	if o.noControlplane {
		err = plane.In(d).Forget()
	} else {
		var done func()
		if done, err = planeflags.Accompany(a, in, &o.Options, d, s); err == nil {
			defer done()
		}
	}
	if err == nil {
		err = settingsOf(in).save(d)
	}
	if err != nil {
		return errors.Join(err, s.Close())
	}
	c := s.Config()
	if c.Nodes == 1 {
		a.Note("one node: ONE copy of everything is kept, in %s (--nodes 3 keeps three)", d)
	}
	return s.Run(ctx, func() {
		if err := sayReady(a, d, c.Nodes, os.Getpid()); err != nil {
			a.Note("agentdrive: %v", err) // nobody reads; the cluster serves on
		}
		notify.Ready()
	})
}

// awaitStarted waits for the servers, and then for the control plane.
func (o *upOptions) awaitStarted(ctx context.Context, a *cli.App, in *cli.Input, d cluster.Dir, c cluster.Config) error {
	began := time.Now()
	if err := awaitServing(ctx, a, d, c); err != nil || o.noControlplane {
		return err
	}
	tookMost := time.Since(began) > in.Timeout/2 && time.Since(began) > 2*settle
	err := plane.In(d).Await(ctx)
	if err != nil && ctx.Err() != nil && tookMost { // the control plane could not start before the servers
		return cluster.ErrProgressing
	}
	return err
}

// isService reports whether systemd has started this very process. Its other variables also reach the shells below a service.
func isService(in *cli.Input) bool {
	return in.Variable("SYSTEMD_EXEC_PID") == strconv.Itoa(os.Getpid())
}

// sayReady prints the line that scripts wait for.
func sayReady(a *cli.App, d cluster.Dir, nodes, pid int) error {
	warnIfDegraded(a, d)
	out := map[string]any{"ready": true, "data": d, "nodes": nodes, "copies": min(nodes, 3), "pid": pid}
	if c, err := plane.In(d).Load(); err == nil {
		out["api"], out["gateway"] = c.API, c.Gateway
		a.Note("platform: API on %s, sandboxes on %s; clients need: eval \"$(agentdrive env --data %s)\"", c.API, c.Gateway, display.ShellQuote(string(d)))
		if c.APIURL != "" {
			out["api_url"] = c.APIURL
			a.Note("public API: %s; users run: agentdrive login %[1]s", c.APIURL)
		}
		if c.GatewayURL != "" {
			out["gateway_url"] = c.GatewayURL
			a.Note("public gateway: %s", c.GatewayURL)
		}
		a.Note("console: %s/console/", cmp.Or(c.APIURL, "http://"+c.API))
	}
	return a.Result(out, "ready")
}

// warnIfDegraded tells the problems of a cluster that has started all the same.
func warnIfDegraded(a *cli.App, d cluster.Dir) {
	ctx, cancel := context.WithTimeout(context.Background(), survey.Limit)
	defer cancel()
	c, err := cluster.Load(d)
	if err != nil {
		return // the caller has just used it
	}
	client, err := connectLocal(a, d, c)
	if err != nil {
		return
	}
	defer client.Close()
	st, _ := client.Status(ctx) // without an answer, there is nothing to tell
	host := plane.In(d).Look(ctx)
	for _, p := range []*health.Problem{host.NoNetwork, host.NoRuntime} {
		if p != nil {
			st.Problems = append(st.Problems, *p)
		}
	}
	for _, p := range st.Problems {
		a.Note("warning: %s; %s", p.Cause, p.Remedy)
	}
}

func connectLocal(a *cli.App, d cluster.Dir, c cluster.Config) (cli.Cluster, error) {
	key, err := trust.Load(d.KeyFile())
	if err != nil {
		return nil, err
	}
	return a.Connect(c.Metaservers(), key)
}

// startDetached starts the supervisor in the background, unless it runs already.
func (o *upOptions) startDetached(ctx context.Context, a *cli.App, in *cli.Input, d cluster.Dir, nodes int) error {
	if err := d.Make(); err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, in.Timeout+settle)
	defer cancel()
	if _, held, err := lockfile.Held(d.Lock()); err != nil {
		return err
	} else if held {
		if st, err := cluster.Ask(limited, d); err == nil {
			return o.runningAlready(limited, a, in, d, nodes, st)
		}
	}
	args := []string{
		"up", "--data", string(d), "--detach=false", "--json=false", "--ready-fd", strconv.Itoa(background.ReadyFD),
		"--timeout", in.Timeout.String(), "--log-level", in.LogLevel,
		"--no-respawn=" + strconv.FormatBool(o.noRespawn),
	}
	if nodes > 0 {
		args = append(args, "--nodes", strconv.Itoa(nodes))
	}
	if groups := o.groups; groups > 0 {
		args = append(args, "--groups", strconv.Itoa(groups))
	}
	args = append(args, "--api", o.API, "--gateway", o.Gateway, "--no-controlplane="+strconv.FormatBool(o.noControlplane))
	args = append(args, o.Args()...)
	progress := meter.Wait(a, d, "starting")
	pid, err := background.Start(ctx, background.Spec{Args: args, Log: d.LogOf("up")}) // it applies --timeout itself
	progress()
	if err != nil {
		return err
	}
	c, err := cluster.Load(d)
	if err != nil {
		return err
	}
	if c.Nodes == 1 {
		a.Note("one node: ONE copy of everything is kept, in %s (--nodes 3 keeps three)", d)
	}
	return sayReady(a, d, c.Nodes, pid)
}

func (o *upOptions) runningAlready(ctx context.Context, a *cli.App, in *cli.Input, d cluster.Dir, nodes int, st cluster.State) error {
	if nodes != 0 && nodes != st.Nodes {
		return errs.E("up", errs.Refused, fmt.Sprintf("the cluster is already running with --nodes %d", st.Nodes), nil).
			WithHint("the number of nodes is fixed at creation; use another --data directory for a new cluster")
	}
	a.Note("the cluster is already running as process %d", st.Pid)
	if err := cluster.WaitReady(ctx, d); err != nil {
		return err
	}
	if err := o.checkRunningSettings(a, in, d); err != nil {
		return err
	}
	return sayReady(a, d, st.Nodes, st.Pid)
}

// awaitServing returns when the cluster serves, and all its servers are up or had time to come.
// If they are up, it waits for their cluster version, so that every feature works.
func awaitServing(ctx context.Context, a *cli.App, d cluster.Dir, c cluster.Config) error {
	client, err := connectLocal(a, d, c)
	if err != nil {
		return err
	}
	defer client.Close()
	tick := time.NewTicker(survey.Pause)
	defer tick.Stop()
	var serving time.Time
	var last error
	var seen admin.Status // at the last look that was not cut off
	var progressed bool
	const logsHint = "check `agentdrive logs`, or raise --timeout"
	reported, hint := time.Now(), logsHint
	for {
		lctx, cancel := context.WithTimeout(ctx, survey.Limit)
		st, err := client.Health(lctx)
		cancel()
		if err == nil && ctx.Err() == nil {
			progressed = progressed || seen.Replayed != 0 && st.Replayed > seen.Replayed
			seen = st
		}
		switch {
		case err == nil && st.Healthy && st.ClusterVersion < uint32(meta.MaxClusterVersion):
			last = errs.E("", errs.Timeout, fmt.Sprintf("the cluster version is still %d", st.ClusterVersion), nil)
		case err == nil && st.Healthy:
			return nil
		case err == nil && st.OutOfSpace: // only a running cluster can delete
			return nil
		case err == nil && st.Serving && serving.IsZero():
			serving = time.Now()
		case err == nil && st.Serving && time.Since(serving) > settle:
			return nil
		case err == nil:
			last = errs.E("", errs.Timeout, strings.Join(st.Degraded, "; "), nil)
			if len(st.Problems) > 0 {
				hint = st.Problems[0].Remedy + "; " + logsHint + " (commands that need the servers work only while `up` waits, in another terminal)"
			}
		case ctx.Err() == nil || last == nil: // a look that was cut off tells nothing
			last = err
		}
		if last != nil && time.Since(reported) > settle {
			a.Note("waiting for the cluster to start: %v", last)
			reported = time.Now()
		}
		select {
		case <-ctx.Done():
			if seen.Serving && !seen.Healthy { // it was only given time to settle
				return nil
			} else if progressed {
				return cluster.ErrProgressing
			}
			return errs.E("up", errs.Timeout, "timed out waiting for the cluster to start", last).WithHint(hint)
		case <-tick.C:
		}
	}
}

// serverArgs is the command line of a child server.
func serverArgs(c cluster.ServerConfig) []string {
	var peers []string
	for _, p := range c.Peers {
		if c.Role == cluster.Metaserver {
			peers = append(peers, fmt.Sprintf("%d=%s", p.ID, p.Address))
		} else {
			peers = append(peers, p.Address)
		}
	}
	args := []string{
		c.Role, "--data", c.Data, "--listen", c.Listen, "--id", strconv.FormatUint(uint64(c.ID), 10),
		"--peers", strings.Join(peers, ","), "--cluster", fmt.Sprintf("%x", c.Cluster), "--key", c.KeyFile,
		"--log-level", c.LogLevel, "--json=false", "--parent-fd", strconv.Itoa(cluster.ParentFD),
	}
	if c.Role == cluster.Metaserver {
		args = append(args, "--copies", strconv.Itoa(c.Copies), "--groups", strconv.Itoa(max(c.Groups, 1)))
	}
	return args
}

// stopped is the answer of `down`.
type stopped struct {
	Stopped bool                      `json:"stopped"` // something ran
	Mounts  map[string]mountd.Outcome `json:"mounts"`  // by directory
	Data    cluster.Dir               `json:"data"`
}

func downCommand(in *cli.Input) *cli.Command {
	o := new(downOptions)
	return &cli.Command{
		Name: "down", Run: o.runDown, NoHostCluster: true, Summary: "stop the cluster on this machine and its mounts",
		Help: `Stops all sandboxes, flushes and unmounts the data directory's mounts, then stops the servers.
Processes that still have files open on a mount are listed and disconnected after the flush. Succeeds if nothing
is running.

Volumes are detached. Data on drives and volumes is kept. Sandboxes lose their processes and all files outside
drives: the next "up" recreates them from their images and remounts their drives. Host mounts must be mounted
again.`,
		Flags: []cli.Flag{
			in.DataFlag(), in.TimeoutFlag("servers to stop before killing them"), {
				Name: "force", To: cli.BoolVar(&o.force), NoEnv: true, Help: "discard buffered writes that cannot be flushed, and report the amount",
			},
		},
		Examples: []cli.Example{
			{Line: "agentdrive down", Does: "stop the cluster in ./data"},
		},
	}
}

func (o *downOptions) runDown(ctx context.Context, a *cli.App, in *cli.Input) error {
	d, err := cli.DataDir(in)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	mode := mountd.Stop
	if o.force {
		mode = mountd.Force
	}
	patience := in.Timeout
	if mode == mountd.Force {
		patience /= 3 // leaves time to do it without their writes
	}
	gentle, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	sandboxes, _ := os.ReadDir(filepath.Join(d.Sandboxes(), "sandboxes")) // only for the note below
	left := teardown.EndSandboxes(gentle, a, d, o.force)
	if errors.Is(left, teardown.ErrCannotHibernate) {
		return left
	}
	if left != nil && mode != mountd.Force {
		return errors.Join(errs.E("down", errs.Other, "cannot stop the sandboxes; the cluster was left running", left).
			WithHint("if servers are down, start them with `agentdrive up`, or discard unflushed writes with `agentdrive down --force`"), resume(a, d))
	}
	if err := teardown.DetachVolumes(ctx, a, d, o.force); err != nil {
		return errors.Join(err, resume(a, d))
	}
	mounts, err := mountd.Registry(d.Mounts()).StopAll(ctx, mode)
	for dir, out := range mounts {
		teardown.TellOutcome(a, dir, out)
	}
	if err != nil {
		if errs.Is(err, errs.Timeout) {
			err = errs.E("down", errs.Timeout, "a mount cannot flush its buffered writes; nothing more was stopped", err).
				WithHint("start the servers again with `agentdrive up`, or discard those writes with `agentdrive down --force`")
		}
		return errors.Join(err, resume(a, d))
	}
	if err := teardown.StopMounter(ctx, d, o.force); err != nil {
		return errors.Join(err, resume(a, d))
	}
	if left != nil { // nothing holds them any more
		if err := teardown.EndSandboxes(ctx, a, d, o.force); err != nil {
			return err
		}
	}
	ran, err := cluster.Down(ctx, d)
	if err != nil {
		return err
	}
	a.Note("data directory: %s (choose another with --data)", d)
	saved, _ := os.ReadDir(filepath.Join(d.Sandboxes(), "sandboxes"))
	if len(saved) > 0 {
		a.Note("sandboxes hibernated: %d; they continue after `agentdrive up`", len(saved))
	}
	if len(sandboxes) > len(saved) {
		a.Note("sandboxes stopped: %d; their processes and files outside drives and volumes are gone, "+
			"and `agentdrive up` recreates them from their images",
			len(sandboxes)-len(saved))
	}
	for _, dir := range slices.Sorted(maps.Keys(mounts)) {
		a.Note("unmounted %s; mount it again after `agentdrive up`", dir)
	}
	if a.HostCluster() != nil && !ran {
		a.Note("`down` leaves the cluster of `agentdrive setup` alone; stop its servers with systemctl")
	}
	text := "stopped"
	if !ran && len(mounts) > 0 {
		text = "stopped the mounts; no servers run in this data directory"
	} else if !ran {
		text = "nothing was running"
	}
	return a.Result(stopped{ran, mounts, d}, "%s", text)
}

// resume lets the control plane make its sandboxes anew, after a `down` that did
// not come to its end.
func resume(a *cli.App, d cluster.Dir) error {
	ctx, cancel := context.WithTimeout(context.Background(), survey.Limit)
	defer cancel()
	if err := plane.In(d).Resume(ctx); err != nil && !errs.Is(err, errs.Unavailable) {
		return err
	}
	return nil
}

func logsCommand(in *cli.Input) *cli.Command {
	o := new(logsOptions)
	return &cli.Command{
		Name: "logs", Run: o.runLogs, Summary: "show the logs of local servers and mounts",
		Args: []cli.Arg{{Name: "ROLE", Optional: true, Help: "a role (metaserver, chunkserver, controlplane, up, mount) or one server, such as metaserver-2"}},
		Flags: []cli.Flag{
			in.DataFlag(),
			{Name: "follow", To: cli.BoolVar(&o.follow), Short: "f", NoEnv: true, Help: "keep printing new lines"},
			{Name: "lines", Short: "n", To: cli.IntVar(&o.lines), Value: "N", Default: "20", NoEnv: true, Help: "number of recent lines to show from each log"},
		},
		Examples: []cli.Example{
			{Line: "agentdrive logs chunkserver -f", Does: "watch all chunkservers"},
			{Line: "agentdrive logs metaserver-2 -n 100", Does: "the last 100 lines of one server"},
		},
	}
}

func (o *logsOptions) runLogs(ctx context.Context, a *cli.App, in *cli.Input) error {
	d, err := cli.OperatorDir(in)
	if err != nil {
		return err
	}
	role := ""
	if len(in.Args) > 0 {
		role = in.Args[0]
	}
	files, err := cluster.LogFiles(d, role)
	if err != nil {
		return err
	}
	last := ""
	r := cluster.LogReader{Lines: o.lines, Emit: func(file, line string) error {
		name := strings.TrimSuffix(filepath.Base(file), ".log")
		if a.JSON {
			return a.Result(map[string]string{"log": name, "line": line}, "")
		}
		if len(files) > 1 && last != file {
			last = file
			if _, err := io.WriteString(a.Stdout, "==> "+name+" <==\n"); err != nil {
				return errs.E("logs", errs.IO, "", err)
			}
		}
		return a.Print(line + "\n")
	}}
	return r.Print(ctx, files, o.follow)
}

// warnAboutRuntime points out flags without effect, and a change of runtime that cannot be undone.
func warnAboutRuntime(a *cli.App, in *cli.Input, d cluster.Dir, c plane.Config) {
	for _, f := range in.Flags {
		if c.VM == nil && len(f.Texts) > 0 && f.String() != f.Default && slices.Contains([]string{"vm-kernel", "vm-accelerator", "vm-cpu", "hibernate-after"}, f.Name) {
			a.Note("warning: --%s has no effect without --sandbox-runtime vm; sandboxes run in containers", f.Name)
		}
	}
	if before, err := plane.In(d).Load(); err == nil && before.VM == nil && c.VM != nil {
		a.Note("warning: existing sandboxes also restart as virtual machines, and containers can then no longer attach their volumes")
	}
}
