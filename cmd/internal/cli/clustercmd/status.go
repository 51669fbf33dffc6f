//go:build linux

package clustercmd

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
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/survey"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/errs"
	"agentdrive/internal/pathprobe"
	"agentdrive/metaserver/health"
)

type statusOptions struct {
	wait  bool
	state string

	stateGiven bool
}

func statusCommand(in *cli.Input) *cli.Command {
	o := new(statusOptions)
	return &cli.Command{
		Name: "status", Run: o.runStatus, Summary: "show cluster health, servers, drives and mounts",
		Help: `A cluster is healthy when every server, Raft group, block, S3 object and volume has been
confirmed good; whatever cannot be checked is listed as a problem. It is serving when enough servers are up to
accept reads and writes.

Exits with 0 if healthy, 7 if degraded and 5 if no server responds. With --wait, exits with 0 once the state is
reached and 5 on timeout. Without --for, the wait also ends when the only problem is that some servers are too
old to be checked, as between the steps of an upgrade.`,
		Flags: []cli.Flag{
			in.DataFlag(), in.ServersFlag(), in.KeyFlag(),
			{Name: "wait", To: cli.BoolVar(&o.wait), NoEnv: true, Help: "wait until the cluster reaches the state given by --for"},
			{
				Name: "for", To: cli.ChoiceVar(&o.state, "healthy", "serving", "balanced"), Given: &o.stateGiven, Value: "STATE", Default: "healthy",
				NoEnv: true, Help: "state to wait for; balanced is healthy with no blocks left to move or convert",
			},
			in.TimeoutFlag("the state requested with --wait"),
		},
		Examples: []cli.Example{
			{Line: "agentdrive status"},
			{Line: "agentdrive status --wait --for serving --timeout 30s", Does: "wait until requests are accepted"},
			{Line: "agentdrive status --json | jq .degraded", Does: "list the problems"},
		},
	}
}

func (o *statusOptions) runStatus(ctx context.Context, a *cli.App, in *cli.Input) error {
	if o.wait {
		return waitStatus(ctx, a, in, o)
	}
	if o.stateGiven || in.TimeoutGiven {
		return cli.Usage("--for and --timeout go with --wait").WithHint("add --wait")
	}
	st, err := survey.Look(ctx, a, in)
	if st == nil {
		return err
	}
	if perr := printStatus(a, st); perr != nil {
		return perr
	}
	if err == nil && !st.Healthy {
		return cli.Degraded{}
	}
	return err
}

// waitStatus looks until the wanted state is there.
func waitStatus(ctx context.Context, a *cli.App, in *cli.Input, o *statusOptions) error {
	deadline := time.Now().Add(in.Timeout)
	wctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	want := o.state
	// An upgrade waits between its steps, when some servers are too old to confirm their health.
	upgrading := !o.stateGiven
	tick := time.NewTicker(survey.Pause)
	defer tick.Stop()
	var last *admin.Status
	var lastErr error
	for {
		st, err := survey.Look(wctx, a, in)
		if err == nil && (reached(st, want) || upgrading && survey.OnlyTooOld(st)) {
			return printStatus(a, st)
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
		msg := fmt.Sprintf("not %s after %v", want, in.Timeout)
		if ctx.Err() != nil {
			return errs.E("status", errs.Interrupted, "", ctx.Err())
		}
		if st != nil && len(st.Degraded) > 0 {
			msg += ": " + strings.Join(st.Degraded, "; ")
		} else if st != nil && st.VersionRising {
			msg += ": the cluster version has yet to rise"
		}
		if st != nil && st.Rebalance.Pending() {
			msg += " (" + display.Rebalance(st.Rebalance) + ")"
		}
		return errs.E("status", errs.Timeout, msg, err).WithHint("`agentdrive status` shows the servers, `agentdrive logs` their logs")
	}
}

func reached(st *admin.Status, want string) bool {
	if want == "serving" {
		return st.Serving
	}
	converting := st.DrivesIncomplete || st.VolumesConverting || slices.ContainsFunc(st.Drives, func(d admin.Drive) bool { return !d.Tiers.Settled() })
	return st.Healthy && !st.VersionRising && (want != "balanced" || !st.Rebalance.Pending() && !converting)
}

func printStatus(a *cli.App, st *admin.Status) error {
	if a.JSON {
		return a.Result(st, "")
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
		fmt.Fprintf(&b, "  repair list: %d copies, %s\n", st.Repair.Blocks, display.Size(st.Repair.Bytes))
	}
	if st.Rebalance.Pending() {
		fmt.Fprintf(&b, "  rebalancing: %s\n", display.Rebalance(st.Rebalance))
	}
	for _, drive := range slices.Sorted(maps.Keys(st.CutHistories)) {
		fmt.Fprintf(&b, "  warning: drive %s: %s\n", drive, st.CutHistories[drive])
	}
	if st.DrivesIncomplete {
		b.WriteString("  the drives were not all listed in time; `agentdrive drive list` waits longer\n")
	}
	printOperations(&b, st.Operations)
	w := tabwriter.NewWriter(&b, 0, 8, 2, ' ', 0)
	fmt.Fprint(w, "\nSERVER\tSTATE\tPID\tADDRESS\tVERSION\tLEADS\n")
	for _, s := range st.Servers {
		fmt.Fprintf(w, "%s-%d\t%s\t%s\t%s\t%s\t%s\n", s.Role, s.ID, s.State, dash(s.Pid), s.Address, versionOf(s), display.Leads(s.Groups))
	}
	w.Flush()
	printSpace(w, st.Servers)
	if len(st.Drives) > 0 {
		fmt.Fprint(w, "\nDRIVE\tFILES\tSIZE\tGROUP\n")
		for _, d := range st.Drives {
			files, bytes := fmt.Sprint(d.Files), display.Size(d.Bytes)
			if d.UsageUnknown {
				files, bytes = "-", "-"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\n", d.Name, files, bytes, d.Group)
		}
		display.PrintLimits(w, st.Drives)
		printRetention(w, "DRIVE", st.Drives)
		display.PrintTiers(w, "DRIVE", st.Drives)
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
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", display.QuotePath(cmp.Or(m.Name, m.Dir)), m.Drive, display.QuotePath(m.Path), m.Mode, state, dash(m.Pid))
		}
		w.Flush()
	}
	printPlane(&b, st.State)
	return a.Print(b.String())
}

func printSpace(w *tabwriter.Writer, servers []admin.Server) {
	header := "\nDISK\tUSED\tLIVE\tFREE\n"
	var live, saved uint64 // on chunk servers
	for _, s := range servers {
		if s.Space != nil {
			fmt.Fprintf(w, "%s%s-%d\t%s\t%s\t%s\n", header, s.Role, s.ID, display.Size(s.Space.Used), display.Size(s.Space.Live), display.Size(s.Space.Free))
			header = ""
			if s.Role == cluster.Chunkserver {
				live, saved = live+s.Space.Live, saved+s.Space.Saved
			}
		}
	}
	w.Flush()
	if saved > 0 {
		fmt.Fprintf(w, "compression saves %s: the chunk servers store %s as %s\n", display.Size(saved), display.Size(live+saved), display.Size(live))
	}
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
			if d.Mode == plane.OverlayMode {
				d.Drive = "an overlay of " + d.Drive
			}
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
