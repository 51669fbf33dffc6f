//go:build linux

package cli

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
	platformOptions
	nodes, groups                     int
	detach, noRespawn, noControlplane bool
}

func checkNodes(n int) error {
	switch {
	case n == 2:
		return usage("--nodes 2 cannot tolerate a failure, because a majority needs both nodes").WithHint("use --nodes 3")
	case n > cluster.MaxNodes:
		return usage("--nodes %d is too many for one machine, the limit is %d", n, cluster.MaxNodes)
	}
	return nil
}

func (o *upOptions) runUp(ctx context.Context, a *App, in *Input) error {
	nodes := o.nodes
	if err := checkNodes(nodes); err != nil {
		return err
	}
	if n := o.groups; n > cluster.MaxGroups {
		return usage("--groups %d is too many, the limit is %d", n, cluster.MaxGroups)
	}
	d, err := dataDir(in)
	if err != nil {
		return err
	}
	if err := a.restoreSettings(in, d); err != nil {
		return err
	}
	o.defaultStandby(d)
	config, err := o.platformConfig(in)
	if err != nil {
		return err
	}
	a.warnAboutRuntime(in, d, config)
	if err := in.hideFromGit(string(d)); err != nil {
		a.note("agentdrive: warning: git may take the keys in %s, because its .gitignore cannot be written: %v", d, err)
	}
	notify := background.NewNotifier(in.readyFD)
	if o.detach {
		return a.detach(ctx, in, o, d, nodes)
	}
	err = a.supervise(ctx, in, o, d, notify)
	if err != nil {
		notify.Fail(err)
	}
	return err
}

// supervise runs the cluster in this process.
func (a *App) supervise(ctx context.Context, in *Input, o *upOptions, d cluster.Dir, notify *background.Notifier) error {
	s, err := cluster.Open(ctx, cluster.Options{
		Data: string(d), Nodes: o.nodes, Groups: o.groups, NoRespawn: o.noRespawn,
		ReadyTimeout: in.timeout, LogLevel: in.logLevel,
		Run: a.Deps.Run, Args: serverArgs, Hope: hope, Log: a.Stderr,
		Up: func(ctx context.Context, c cluster.Config) error {
			err := a.awaitServing(ctx, d, c)
			if err == nil && !o.noControlplane {
				err = plane.In(d).Await(ctx)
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
		if done, err = a.accompany(in, &o.platformOptions, d, s); err == nil {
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
		a.note("one node: ONE copy of everything is kept, in %s (--nodes 3 keeps three)", d)
	}
	return s.Run(ctx, func() {
		if err := a.sayReady(d, c.Nodes, os.Getpid()); err != nil {
			a.note("agentdrive: %v", err) // nobody reads; the cluster serves on
		}
		notify.Ready()
	})
}

// sayReady prints the line that scripts wait for.
func (a *App) sayReady(d cluster.Dir, nodes, pid int) error {
	a.warnIfDegraded(d)
	out := map[string]any{"ready": true, "data": d, "nodes": nodes, "copies": min(nodes, 3), "pid": pid}
	if c, err := plane.In(d).Load(); err == nil {
		out["api"], out["gateway"] = c.API, c.Gateway
		a.note("platform: API on %s, sandboxes on %s; clients need: eval \"$(agentdrive env --data %s)\"", c.API, c.Gateway, shellQuote(string(d)))
		if c.APIURL != "" {
			out["api_url"] = c.APIURL
			a.note("public API: %s; users run: agentdrive login %[1]s", c.APIURL)
		}
		if c.GatewayURL != "" {
			out["gateway_url"] = c.GatewayURL
			a.note("public gateway: %s", c.GatewayURL)
		}
		a.note("console: %s/console/", cmp.Or(c.APIURL, "http://"+c.API))
	}
	return a.result(out, "ready")
}

// warnIfDegraded tells the problems of a cluster that has started all the same.
func (a *App) warnIfDegraded(d cluster.Dir) {
	ctx, cancel := context.WithTimeout(context.Background(), statusLimit)
	defer cancel()
	c, err := cluster.Load(d)
	if err != nil {
		return // the caller has just used it
	}
	client, err := a.connectLocal(d, c)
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
		a.note("warning: %s; %s", p.Cause, p.Remedy)
	}
}

func (a *App) connectLocal(d cluster.Dir, c cluster.Config) (Cluster, error) {
	key, err := trust.Load(d.KeyFile())
	if err != nil {
		return nil, err
	}
	return a.Connect(c.Metaservers(), key)
}

// detach starts the supervisor in the background, unless it runs already.
func (a *App) detach(ctx context.Context, in *Input, o *upOptions, d cluster.Dir, nodes int) error {
	if err := d.Make(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.timeout+settle)
	defer cancel()
	if _, held, err := lockfile.Held(d.Lock()); err != nil {
		return err
	} else if held {
		if st, err := cluster.Ask(ctx, d); err == nil {
			return a.runningAlready(ctx, in, o, d, nodes, st)
		}
	}
	args := []string{
		"up", "--data", string(d), "--detach=false", "--json=false", "--ready-fd", strconv.Itoa(background.ReadyFD),
		"--timeout", in.timeout.String(), "--log-level", in.logLevel,
		"--no-respawn=" + strconv.FormatBool(o.noRespawn),
	}
	if nodes > 0 {
		args = append(args, "--nodes", strconv.Itoa(nodes))
	}
	if groups := o.groups; groups > 0 {
		args = append(args, "--groups", strconv.Itoa(groups))
	}
	args = append(args, "--api", o.api, "--gateway", o.gateway, "--no-controlplane="+strconv.FormatBool(o.noControlplane))
	args = append(args, o.platformArgs()...)
	progress := a.progress(d, "starting")
	pid, err := background.Start(ctx, background.Spec{Args: args, Log: d.LogOf("up")})
	progress()
	if err != nil {
		return err
	}
	c, err := cluster.Load(d)
	if err != nil {
		return err
	}
	if c.Nodes == 1 {
		a.note("one node: ONE copy of everything is kept, in %s (--nodes 3 keeps three)", d)
	}
	return a.sayReady(d, c.Nodes, pid)
}

func (a *App) runningAlready(ctx context.Context, in *Input, o *upOptions, d cluster.Dir, nodes int, st cluster.State) error {
	if nodes != 0 && nodes != st.Nodes {
		return errs.E("up", errs.Refused, fmt.Sprintf("the cluster is already running with --nodes %d", st.Nodes), nil).
			WithHint("the number of nodes is fixed at creation; use another --data directory for a new cluster")
	}
	a.note("the cluster is already running as process %d", st.Pid)
	if err := cluster.WaitReady(ctx, d); err != nil {
		return err
	}
	if err := a.checkRunningSettings(in, o, d); err != nil {
		return err
	}
	return a.sayReady(d, st.Nodes, st.Pid)
}

// progress shows on a terminal that something is going on, until the returned
// function is called.
func (a *App) progress(d cluster.Dir, what string) (done func()) {
	if !a.Terminal || a.json {
		return func() {}
	}
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		tick := time.NewTicker(time.Second)
		defer tick.Stop()
		for begin := time.Now(); ; {
			select {
			case <-stop:
				fmt.Fprint(a.Stderr, "\r\033[K")
				return
			case now := <-tick.C:
				fmt.Fprintf(a.Stderr, "\r\033[K%s ... %ds (logs in %s)", what, int(now.Sub(begin).Seconds()), d.Logs())
			}
		}
	}()
	return func() { close(stop); <-stopped }
}

// awaitServing returns when the cluster serves, and all its servers are up or had time to come.
// If they are up, it waits for their cluster version, so that every feature works.
func (a *App) awaitServing(ctx context.Context, d cluster.Dir, c cluster.Config) error {
	client, err := a.connectLocal(d, c)
	if err != nil {
		return err
	}
	defer client.Close()
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	var serving time.Time
	var last error
	const logsHint = "check `agentdrive logs`, or raise --timeout"
	reported, hint := time.Now(), logsHint
	for {
		lctx, cancel := context.WithTimeout(ctx, statusLimit)
		st, err := client.Status(lctx)
		cancel()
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
			a.note("waiting for the cluster to start: %v", last)
			reported = time.Now()
		}
		select {
		case <-ctx.Done():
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

func (o *downOptions) runDown(ctx context.Context, a *App, in *Input) error {
	d, err := dataDir(in)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.timeout)
	defer cancel()
	mode := mountd.Stop
	if o.force {
		mode = mountd.Force
	}
	patience := in.timeout
	if mode == mountd.Force {
		patience /= 3 // leaves time to do it without their writes
	}
	gentle, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	sandboxes, _ := os.ReadDir(filepath.Join(d.Sandboxes(), "sandboxes")) // only for the note below
	left := a.endSandboxes(gentle, d, o.force)
	if errors.Is(left, errCannotHibernate) {
		return left
	}
	if left != nil && mode != mountd.Force {
		return errors.Join(errs.E("down", errs.Other, "cannot stop the sandboxes; the cluster was left running", left).
			WithHint("if servers are down, start them with `agentdrive up`, or discard unflushed writes with `agentdrive down --force`"), a.resume(d))
	}
	if err := a.detachVolumes(ctx, d, o.force); err != nil {
		return errors.Join(err, a.resume(d))
	}
	mounts, err := mountd.Registry(d.Mounts()).StopAll(ctx, mode)
	for dir, out := range mounts {
		a.tellOutcome(dir, out)
	}
	if err != nil {
		if errs.Is(err, errs.Timeout) {
			err = errs.E("down", errs.Timeout, "a mount cannot flush its buffered writes; nothing more was stopped", err).
				WithHint("start the servers again with `agentdrive up`, or discard those writes with `agentdrive down --force`")
		}
		return errors.Join(err, a.resume(d))
	}
	if err := stopMounter(ctx, d, o.force); err != nil {
		return errors.Join(err, a.resume(d))
	}
	if left != nil { // nothing holds them any more
		if err := a.endSandboxes(ctx, d, o.force); err != nil {
			return err
		}
	}
	ran, err := cluster.Down(ctx, d)
	if err != nil {
		return err
	}
	a.note("data directory: %s (choose another with --data)", d)
	saved, _ := os.ReadDir(filepath.Join(d.Sandboxes(), "sandboxes"))
	if len(saved) > 0 {
		a.note("sandboxes hibernated: %d; they continue after `agentdrive up`", len(saved))
	}
	if len(sandboxes) > len(saved) {
		a.note("sandboxes stopped: %d; their processes and files outside drives and volumes are gone, "+
			"and `agentdrive up` recreates them from their images",
			len(sandboxes)-len(saved))
	}
	for _, dir := range slices.Sorted(maps.Keys(mounts)) {
		a.note("unmounted %s; mount it again after `agentdrive up`", dir)
	}
	text := "stopped"
	if !ran && len(mounts) > 0 {
		text = "stopped the mounts; no servers run in this data directory"
	} else if !ran {
		text = "nothing was running"
	}
	return a.result(stopped{ran, mounts, d}, "%s", text)
}

// endSandboxes ends the sandboxes of the data directory, also those that a
// control plane left behind that was killed.
func (a *App) endSandboxes(ctx context.Context, d cluster.Dir, force bool) error {
	err := plane.In(d).Empty(ctx)
	if errs.Is(err, errs.Unavailable) {
		if err := checkNoUnsavedMachines(d); err != nil && !force {
			return err
		}
		return a.Deps.EndSandboxes(ctx, d)
	}
	return err
}

// resume lets the control plane make its sandboxes anew, after a `down` that did
// not come to its end.
func (a *App) resume(d cluster.Dir) error {
	ctx, cancel := context.WithTimeout(context.Background(), statusLimit)
	defer cancel()
	if err := plane.In(d).Resume(ctx); err != nil && !errs.Is(err, errs.Unavailable) {
		return err
	}
	return nil
}

func (o *logsOptions) runLogs(ctx context.Context, a *App, in *Input) error {
	d, err := operatorDir(in)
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
		if a.json {
			return a.result(map[string]string{"log": name, "line": line}, "")
		}
		if len(files) > 1 && last != file {
			last = file
			if _, err := io.WriteString(a.Stdout, "==> "+name+" <==\n"); err != nil {
				return errs.E("logs", errs.IO, "", err)
			}
		}
		return a.print(line + "\n")
	}}
	return r.Print(ctx, files, o.follow)
}
