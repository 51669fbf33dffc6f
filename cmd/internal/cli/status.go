//go:build linux

package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
	"agentdrive/internal/pathprobe"
	"agentdrive/metaserver/health"
)

const (
	statusLimit = 10 * time.Second       // for one look at the cluster
	lookEvery   = 200 * time.Millisecond // while waiting for a state
)

type statusOptions struct {
	wait  bool
	state string

	stateGiven bool
}

func (o *statusOptions) runStatus(ctx context.Context, a *App, in *Input) error {
	if o.wait {
		return a.waitStatus(ctx, in, o)
	}
	if o.stateGiven || in.timeoutGiven {
		return usage("--for and --timeout go with --wait").WithHint("add --wait")
	}
	st, err := a.look(ctx, in)
	if st == nil {
		return err
	}
	if perr := a.printStatus(st); perr != nil {
		return perr
	}
	if err == nil && !st.Healthy {
		return degraded{}
	}
	return err
}

// waitStatus looks until the wanted state is there.
func (a *App) waitStatus(ctx context.Context, in *Input, o *statusOptions) error {
	deadline := time.Now().Add(in.timeout)
	wctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	want := o.state
	// An upgrade waits between its steps, when some servers are too old to confirm their health.
	upgrading := !o.stateGiven
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	var last *admin.Status
	var lastErr error
	for {
		st, err := a.look(wctx, in)
		if err == nil && (reached(st, want) || upgrading && onlyTooOld(st)) {
			return a.printStatus(st)
		}
		if last != nil && !time.Now().Before(deadline) {
			st, err = last, lastErr // the deadline cut off requests, so healthy servers seem to be down
		}
		last, lastErr = st, err
		if errs.Is(err, errs.Usage) || errs.Is(err, errs.Corrupt) || errs.Is(err, errs.Version) || errs.Is(err, errs.Mismatch) {
			return err // waiting changes nothing
		}
		select {
		case <-tick.C:
			continue
		case <-wctx.Done():
		}
		msg := fmt.Sprintf("not %s after %v", want, in.timeout)
		if ctx.Err() != nil {
			return errs.E("status", errs.Interrupted, "", ctx.Err())
		}
		if st != nil && len(st.Degraded) > 0 {
			msg += ": " + strings.Join(st.Degraded, "; ")
		} else if st != nil && st.VersionRising {
			msg += ": the cluster version has yet to rise"
		}
		if st != nil && st.Rebalance.Pending() {
			msg += " (" + rebalanceText(st.Rebalance) + ")"
		}
		return errs.E("status", errs.Timeout, msg, err).WithHint("`agentdrive status` shows the servers, `agentdrive logs` their logs")
	}
}

func onlyTooOld(st *admin.Status) bool {
	return len(st.Problems) > 0 && !slices.ContainsFunc(st.Problems, func(p health.Problem) bool { return !p.TooOld })
}

func reached(st *admin.Status, want string) bool {
	if want == "serving" {
		return st.Serving
	}
	converting := st.VolumesConverting || slices.ContainsFunc(st.Drives, func(d admin.Drive) bool { return !d.Tiers.Settled() })
	return st.Healthy && !st.VersionRising && (want != "balanced" || !st.Rebalance.Pending() && !converting)
}

// look asks the servers and adds what this host knows. With an error there
// may still be a Status: of a local cluster that does not answer.
func (a *App) look(ctx context.Context, in *Input) (*admin.Status, error) {
	d, err := dataDir(in)
	if err != nil {
		return nil, err
	}
	lctx, cancel := context.WithTimeout(ctx, statusLimit)
	defer cancel()
	var st admin.Status
	err = a.withCluster(in, func(c Cluster) error {
		st, err = c.Status(lctx)
		return err
	})
	if err != nil && !errs.Is(err, errs.Unavailable) && !errs.Is(err, errs.Timeout) {
		return nil, err
	}
	if in.servers == nil {
		config, cerr := cluster.Load(d)
		if cerr != nil {
			return nil, cerr
		}
		addServers(&st, d, config)
		st.State = plane.In(d).Look(lctx)
	} else if err != nil {
		return nil, err
	} else {
		st.State = planeBesideServers(lctx, d)
	}
	if err != nil {
		st.Version, st.Healthy, st.Serving = a.Version, false, false
		p := health.Problem{Cause: "no metaserver answers", Remedy: "run `agentdrive logs` to see why, and `agentdrive up` to start the cluster"}
		st.Degraded, st.Problems = append(st.Degraded, p.Cause), append(st.Problems, p)
	}
	for _, p := range []*health.Problem{st.NoNetwork, st.NoRuntime, st.HungDisk, probeProxy(ctx, &st.ControlPlane)} {
		if p != nil {
			st.Healthy, st.Degraded, st.Problems = false, append(st.Degraded, p.Cause), append(st.Problems, *p)
		}
	}
	if merr := addMounts(ctx, &st, d); merr != nil {
		return nil, merr
	}
	if verr := addVolumes(ctx, &st, d); verr != nil {
		return nil, verr
	}
	st.Degraded, st.Servers, st.Drives, st.Mounts = list(st.Degraded), list(st.Servers), list(st.Drives), list(st.Mounts)
	st.Problems = list(st.Problems)
	return &st, err
}

// planeBesideServers is the control plane's state for --servers. One that runs in a data directory without a cluster uses such servers.
func planeBesideServers(ctx context.Context, d cluster.Dir) plane.State {
	if _, err := cluster.Load(d); errs.Is(err, errs.NotExist) {
		if st := plane.In(d).Look(ctx); st.ControlPlane.State == plane.Up {
			return st
		}
	}
	return plane.Elsewhere()
}

// addServers adds pids, and the servers that the cluster does not know of
// because they never spoke to it.
func addServers(st *admin.Status, d cluster.Dir, config cluster.Config) {
	if st.Cluster == "" {
		st.Cluster = config.Cluster
	}
	for _, e := range config.Servers {
		i := slices.IndexFunc(st.Servers, func(s admin.Server) bool { return s.Role == e.Role && s.ID == e.ID })
		if i < 0 {
			i = len(st.Servers)
			st.Servers = append(st.Servers, admin.Server{Role: e.Role, ID: e.ID, Address: e.Address, State: admin.StateDown})
		}
		if st.Servers[i].Pid == 0 {
			st.Servers[i].Pid = d.Pid(e)
		}
	}
	slices.SortStableFunc(st.Servers, func(x, y admin.Server) int {
		return cmp.Or(cmp.Compare(y.Role, x.Role), cmp.Compare(x.ID, y.ID)) // metaservers first
	})
	for i := range st.Servers {
		st.Servers[i].Groups = list(st.Servers[i].Groups)
	}
}

// addMounts merges the mounts of this host, those in sandboxes too, into the
// sessions that the servers know.
func addMounts(ctx context.Context, st *admin.Status, d cluster.Dir) error {
	local, err := mountd.Registry(d.Mounts()).List(ctx)
	if err != nil {
		return err
	}
	all, err := sandboxMounts(ctx, d)
	if err != nil {
		return err
	}
	for _, m := range local {
		all = append(all, admin.Mount{
			Drive: m.Drive, Path: m.Path, Dir: m.Dir, Pid: m.Pid, Session: m.Session, Mode: m.ActualMode().String(), State: m.State, Why: m.Why,
		})
	}
	for _, mine := range all {
		i := slices.IndexFunc(st.Mounts, func(o admin.Mount) bool {
			return mine.Session != 0 && o.Session == mine.Session && o.Drive == mine.Drive
		})
		if i < 0 {
			st.Mounts = append(st.Mounts, mine)
		} else {
			mine.Name = st.Mounts[i].Name
			st.Mounts[i] = mine
		}
	}
	return nil
}

func (a *App) printStatus(st *admin.Status) error {
	if a.json {
		return a.result(st, "")
	}
	var b strings.Builder
	switch {
	case st.Healthy:
		b.WriteString("healthy\n")
	case st.Serving:
		b.WriteString("DEGRADED, serving\n")
	case st.OutOfSpace:
		b.WriteString("OUT OF SPACE, serving reads and deletes\n")
	default:
		b.WriteString("NOT SERVING\n")
	}
	for _, why := range st.Degraded {
		fmt.Fprintf(&b, "  - %s\n", why)
		if i := slices.IndexFunc(st.Problems, func(p health.Problem) bool { return p.Cause == why }); i >= 0 {
			fmt.Fprintf(&b, "    remedy: %s\n", st.Problems[i].Remedy)
		}
	}
	if st.Repair.Blocks > 0 {
		fmt.Fprintf(&b, "  repair list: %d copies, %s\n", st.Repair.Blocks, size(st.Repair.Bytes))
	}
	if st.Rebalance.Pending() {
		fmt.Fprintf(&b, "  rebalancing: %s\n", rebalanceText(st.Rebalance))
	}
	for _, drive := range slices.Sorted(maps.Keys(st.CutHistories)) {
		fmt.Fprintf(&b, "  warning: drive %s: %s\n", drive, st.CutHistories[drive])
	}
	printOperations(&b, st.Operations)
	w := tabwriter.NewWriter(&b, 0, 8, 2, ' ', 0)
	fmt.Fprint(w, "\nSERVER\tSTATE\tPID\tADDRESS\tVERSION\tLEADS\n")
	for _, s := range st.Servers {
		fmt.Fprintf(w, "%s-%d\t%s\t%s\t%s\t%s\t%s\n", s.Role, s.ID, s.State, dash(s.Pid), s.Address, versionOf(s), leads(s.Groups))
	}
	w.Flush()
	printSpace(w, st.Servers)
	if len(st.Drives) > 0 {
		fmt.Fprint(w, "\nDRIVE\tFILES\tSIZE\tGROUP\n")
		for _, d := range st.Drives {
			files, bytes := fmt.Sprint(d.Files), size(d.Bytes)
			if d.UsageUnknown {
				files, bytes = "-", "-"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\n", d.Name, files, bytes, d.Group)
		}
		printLimits(w, st.Drives)
		printRetention(w, "DRIVE", st.Drives)
		printTiers(w, "DRIVE", st.Drives)
	}
	printStoredVolumes(w, st.StoredVolumes)
	w.Flush()
	if len(st.Mounts) > 0 {
		fmt.Fprint(w, "\nMOUNT\tDRIVE\tPATH\tMODE\tSTATE\tPID\n")
		for _, m := range st.Mounts {
			state := m.State
			if m.Why != "" {
				state += " (" + m.Why + ")"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", quotePath(cmp.Or(m.Name, m.Dir)), m.Drive, quotePath(m.Path), m.Mode, state, dash(m.Pid))
		}
		w.Flush()
	}
	printPlane(&b, st.State)
	return a.print(b.String())
}

func printSpace(w *tabwriter.Writer, servers []admin.Server) {
	header := "\nDISK\tUSED\tLIVE\tFREE\n"
	for _, s := range servers {
		if s.Space != nil {
			fmt.Fprintf(w, "%s%s-%d\t%s\t%s\t%s\n", header, s.Role, s.ID, size(s.Space.Used), size(s.Space.Live), size(s.Space.Free))
			header = ""
		}
	}
	w.Flush()
}

// printPlane writes what runs beside the servers.
func printPlane(b *strings.Builder, st plane.State) {
	part := func(name string, p plane.Part) {
		fmt.Fprintf(b, "%s: %s", name, p.State)
		if p.Why != "" {
			fmt.Fprintf(b, " (%s)", p.Why)
		}
		if p.API != "" {
			fmt.Fprintf(b, ", API on %s, sandboxes on %s", p.API, p.Gateway)
		}
		if p.APIURL != "" {
			fmt.Fprintf(b, "\npublic API: %s", p.APIURL)
		}
		if p.GatewayURL != "" {
			fmt.Fprintf(b, "\npublic gateway: %s", p.GatewayURL)
		}
		if p.GatewayPaths == pathprobe.Unchecked {
			b.WriteString("\n  it does not answer this host; `agentdrive login` on a client checks that its proxy leaves paths unchanged")
		}
		b.WriteString("\n")
	}
	b.WriteString("\n")
	part("control plane", st.ControlPlane)
	part("node", st.Node)
	for _, p := range st.Pools {
		fmt.Fprintf(b, "pool %s@%s, %d MiB: %d of %d ready\n", p.Workspace, p.Image, p.MemoryMiB, p.Ready, p.Size)
		if p.Why != "" {
			fmt.Fprintf(b, "  warning: the pool cannot be filled: %s\n", p.Why)
		}
	}
	if len(st.Sandboxes) == 0 {
		return
	}
	w := tabwriter.NewWriter(b, 0, 8, 2, ' ', 0)
	fmt.Fprint(w, "\nSANDBOX\tSTATE\tISOLATION\tDRIVES\n")
	for _, s := range st.Sandboxes {
		var drives []string
		for _, d := range s.Drives {
			drives = append(drives, d.Drive+" at "+d.Mount)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", s.Name, s.State, s.Isolation, strings.Join(drives, ", "))
	}
	w.Flush()
	for _, why := range weaker(st.Sandboxes) {
		fmt.Fprintf(b, "  weaker here: %s\n", why)
	}
}

// weaker lists once each what lacks in the isolation of sandboxes, and in which,
// unless it is all of them.
func weaker(all []plane.Sandbox) []string {
	in := map[string][]string{}
	for _, s := range all {
		for _, why := range s.Weaker {
			in[why] = append(in[why], s.Name)
		}
	}
	var out []string
	for _, why := range slices.Sorted(maps.Keys(in)) {
		if names := in[why]; len(names) < len(all) {
			why += " (" + strings.Join(names, ", ") + ")"
		}
		out = append(out, why)
	}
	return out
}

// versionOf says "older" for the chunk servers of releases that did not tell theirs.
func versionOf(s admin.Server) string {
	if s.State == admin.StateUp {
		return cmp.Or(s.Version, "older")
	}
	return "-"
}

func dash(pid int) string {
	if pid == 0 {
		return "-"
	}
	return fmt.Sprint(pid)
}

func leads(groups []admin.Group) string {
	var out []string
	for _, g := range groups {
		if g.Leader {
			out = append(out, fmt.Sprintf("group %d", g.ID))
		}
	}
	return strings.Join(out, ", ")
}
