package drivecmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"strings"
	"text/tabwriter"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/inuse"
	"agentdrive/cmd/internal/cli/internal/selector"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/errs"
	"agentdrive/internal/units"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

type driveSnapshotOptions struct {
	at, ttl        string
	label          cli.Pairs
	atGiven, force bool
}

// longTimeoutFlag is for commands whose time grows with the number of changed files.
func longTimeoutFlag(in *cli.Input) cli.Flag {
	f := in.TimeoutFlag("the servers")
	f.Default = "30m"
	return f
}

func driveSnapshotCommands(in *cli.Input) []*cli.Command {
	o := new(driveSnapshotOptions)
	drive, timeout := cli.Arg{Name: "DRIVE", Help: "name of the drive"}, in.TimeoutFlag("the servers")
	at := func(help string) cli.Flag {
		return cli.Flag{Name: "at", To: cli.StringVar(&o.at), Given: &o.atGiven, Value: "SNAPSHOT", NoEnv: true, Help: help}
	}
	return append([]*cli.Command{
		{
			Name: "drive snapshot", Run: withMetadata(runDriveSnapshot), Summary: "take a snapshot of a drive",
			Help: `The snapshot has every write that has returned on any mount, and copies no data. Mounts keep
working. Use it as DRIVE@NAME with "mount", "drive diff", "drive fork" and "drive delete".`,
			Args:  []cli.Arg{drive, {Name: "NAME", Optional: true, Help: "name of the snapshot (default: the time in UTC)"}},
			Flags: in.AdminFlags(timeout), Examples: []cli.Example{{Line: "agentdrive drive snapshot work before-refactor"}},
		},
		{
			Name: "drive snapshots", Run: withMetadata(runDriveSnapshots), Summary: "list the snapshots of a drive",
			Args: []cli.Arg{drive}, Flags: in.AdminFlags(timeout),
		},
		{
			Name: "drive fork", Run: o.runFork, Summary: "create a drive that starts as a copy of another",
			Help: `The fork shares its parent's data until either changes it. It starts with the parent's quotas and
tier policy, but without its snapshots, schedule or tokens. The parent can be deleted while the fork lives.`,
			Args: []cli.Arg{drive, {Name: "NAME", Help: "name of the fork"}},
			Flags: in.AdminFlags(
				at("fork this snapshot instead of the present state"),
				cli.Flag{Name: "ttl", To: cli.StringVar(&o.ttl), Value: "TIME", NoEnv: true, Help: "have the control plane delete the fork after this time, such as 30m or 2w, even if it is mounted"},
				cli.Flag{Name: "label", Short: "l", To: cli.PairsVar(&o.label, "NAME=VALUE"), Value: "NAME=VALUE", NoEnv: true, Help: "set a label, by which to delete the fork (repeatable)"},
				timeout,
			),
			Examples: []cli.Example{{Line: "agentdrive drive fork work try-1"}, {Line: "agentdrive drive fork work old --at before-refactor"}},
		},
		driveDiffCommand(in), driveMergeCommand(in), driveUpdateCommand(in), driveBranchCommand(in), driveMoveCommand(in),
		{
			Name: "drive rollback", Run: withProgress(o.runRollback), Summary: "return a drive to a snapshot",
			Help: `Discards all changes since the snapshot; take another snapshot first to keep them. Later snapshots
and forks stay. Mounts wait during the rollback, and then show the restored files. It is refused if it would
replace or remove files that programs have locked or open for writing: stop those first.`,
			Args: []cli.Arg{drive}, Flags: in.AdminFlags(at("the snapshot to return to"), inuse.ForceFlag(&o.force), progressTimeoutFlag(in)),
			Examples: []cli.Example{{Line: "agentdrive drive rollback work --at before-refactor"}},
		},
	}, driveHistoryCommands(in)...)
}

// withMetadata runs a command with a client of the metadata servers, within --timeout.
func withMetadata(run func(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) error) cli.RunFunc {
	return func(ctx context.Context, a *cli.App, in *cli.Input) error {
		ctx, cancel := context.WithTimeout(ctx, in.Timeout)
		defer cancel()
		return runWithMetadata(ctx, a, in, run)
	}
}

func runWithMetadata(ctx context.Context, a *cli.App, in *cli.Input, run func(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) error) error {
	for _, arg := range in.Args {
		if err := cli.RefuseHidden(arg); err != nil {
			return err
		}
	}
	return a.WithDrives(in, func(c cli.Cluster) error { return explainOldServers(run(ctx, a, c.Metadata(), in.Args)) })
}

func explainOldServers(err error) error {
	if errs.Is(err, errs.Unsupported) && errs.HintOf(err) == "" {
		return errs.E("", errs.Version, "the metadata servers are too old for snapshots", err).WithHint("upgrade them first")
	}
	return err
}

// explainTimeout keeps the servers from being blamed for a call that waits for mounts, if the
// drive's leader answers another. outcome says what becomes of the call.
func explainTimeout(ctx context.Context, mc *metaclient.Client, version string, err error, outcome string) error {
	if err != nil && ctx.Err() == context.Canceled {
		return errs.E("", errs.Canceled, "interrupted; "+outcome, nil)
	}
	if timedOut := errs.Is(err, errs.Timeout) || errs.Is(err, errs.Unavailable) && ctx.Err() == context.DeadlineExceeded; !timedOut {
		return err
	}
	probe, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()
	drive, _, _ := meta.SplitSnapshot(version)
	if _, probeErr := mc.History(probe, drive, false); probeErr != nil {
		return err
	}
	return errs.E("", errs.Timeout, "timed out, although the servers answer; "+outcome, nil).
		WithHint("a stopped or unreachable mount delays this until its session expires, after about 17 s; allow for that with --timeout")
}

func runDriveSnapshot(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) error {
	drive, name, named := meta.SplitSnapshot(args[0])
	if len(args) == 2 {
		drive, name = args[0], args[1]
	} else if !named {
		name = time.Now().UTC().Format("20060102-150405.000")
	}
	s, err := mc.CreateSnapshot(ctx, drive, name, "")
	if err != nil {
		return explainTimeout(ctx, mc, drive, err, "snapshot "+drive+"@"+name+" may still be created")
	}
	return a.Result(admin.NewSnapshot(s), "snapshot %s@%s created", drive, name)
}

func runDriveSnapshots(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) error {
	h, err := mc.History(ctx, args[0], true)
	if err != nil {
		return err
	}
	snapshots := []admin.Snapshot{}
	for _, s := range h.Snapshots {
		shown := admin.NewSnapshot(s)
		if frees, ok := h.SnapshotFrees[s.Name]; ok {
			shown.FreesBytes = &frees
		}
		snapshots = append(snapshots, shown)
	}
	if a.JSON {
		return a.Result(map[string][]admin.Snapshot{"snapshots": snapshots}, "")
	}
	w := tabwriter.NewWriter(a.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "SNAPSHOT\tCREATED\tFILES\tSIZE\tDELETING IT FREES")
	for _, s := range snapshots {
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\n", s.Name, s.Created.Format(time.RFC3339), s.Files, display.Size(s.Bytes), display.SizeIfKnown(s.FreesBytes))
	}
	return w.Flush()
}

// version joins a DRIVE argument and --at.
func (o *driveSnapshotOptions) version(drive string) (string, error) {
	if !o.atGiven {
		return drive, nil
	}
	if strings.Contains(drive, "@") {
		return "", cli.Usage("give either DRIVE@SNAPSHOT or --at, not both")
	}
	return drive + "@" + strings.TrimPrefix(o.at, drive+"@"), nil
}

func (o *driveSnapshotOptions) runFork(ctx context.Context, a *cli.App, in *cli.Input) error {
	if o.ttl == "" && len(o.label) == 0 {
		return withMetadata(o.forkInCluster)(ctx, a, in)
	}
	if err := selector.RefuseServers(in, "--ttl or --label"); err != nil {
		return err
	}
	from, err := o.version(in.Args[0])
	if err != nil {
		return err
	}
	drive, snapshot, atSnapshot := meta.SplitSnapshot(from)
	if err := meta.CheckSnapshotName(snapshot); atSnapshot && err != nil {
		return err
	}
	want := struct {
		Name     string            `json:"targetName"`
		Snapshot string            `json:"snapshotId,omitempty"`
		TTL      string            `json:"ttl,omitempty"`
		Labels   map[string]string `json:"labels,omitempty"`
	}{in.Args[1], snapshot, o.ttl, o.label.AsMap()}
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		var got struct{ ExpiresAt string }
		if err := c.Call(ctx, http.MethodPost, "/drives/"+url.PathEscape(drive)+"/fork", want, &got); err != nil {
			return err
		}
		if got.ExpiresAt == "" && o.ttl != "" && o.ttl != "never" {
			return errs.E("", errs.Version, "drive "+want.Name+" was forked, but the control plane has ignored --ttl", nil).WithHint("upgrade the control plane, or delete the fork yourself")
		}
		result, until := map[string]string{"name": want.Name, "forked_from": from}, ""
		if got.ExpiresAt != "" {
			result["expires_at"], until = got.ExpiresAt, "; it expires at "+got.ExpiresAt
		}
		return a.Result(result, "drive %s forked from %s%s", want.Name, from, until)
	})
}

func (o *driveSnapshotOptions) forkInCluster(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) error {
	from, err := o.version(args[0])
	if err != nil {
		return err
	}
	d, err := mc.Fork(ctx, from, args[1])
	if err != nil {
		return explainTimeout(ctx, mc, from, err, "fork "+args[1]+" may still be created")
	}
	return a.Result(map[string]string{"name": d.Name, "forked_from": from}, "drive %s forked from %s", d.Name, from)
}

func (o *driveSnapshotOptions) runRollback(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) error {
	to, err := o.version(args[0])
	drive, snapshot, ok := meta.SplitSnapshot(to)
	if err != nil || !ok {
		return cmp.Or[error](err, cli.Usage("`agentdrive drive rollback` needs --at SNAPSHOT").WithHint("list them with: agentdrive drive snapshots "+drive))
	}
	var reply meta.MergeReply
	err = follow(ctx, a, mc, drive, func() (err error) {
		reply, err = mc.RollbackWith(ctx, drive, meta.SnapshotCall{Name: snapshot, Force: o.force})
		return err
	})
	if err != nil {
		return explainTimeout(ctx, mc, drive, err, "the rollback is applied completely or not at all")
	}
	inuse.WarnUnchecked(a, reply.Unchecked...)
	r := newMergeResult(reply)
	return a.Result(r, "drive %s rolled back to %s: %s", drive, snapshot, r.counts())
}

// scheduleOptions are the flags for automatic snapshots. They are nil if absent.
type scheduleOptions struct {
	snapshotEvery *time.Duration
	snapshotKeep  *uint64
}

// intervalVar leaves the variable nil if the flag is absent; "none" is 0.
func intervalVar(p **time.Duration) cli.Value {
	return cli.NewValue(cli.Duration, p, func(where, text string) (*time.Duration, string, error) {
		d, err := units.ParseInterval(text)
		if err != nil {
			return nil, "", cli.Usage("%s: %v", where, err)
		}
		return &d, text, nil
	})
}

func (o *scheduleOptions) scheduleFlags() []cli.Flag {
	every := intervalVar(&o.snapshotEvery)
	return []cli.Flag{
		{Name: "snapshot-every", To: every, Value: "TIME", NoEnv: true, Help: "take a snapshot at this interval if the drive has changed; none to stop"},
		{Name: "snapshot-keep", To: cli.CountVar(&o.snapshotKeep), Value: "N", NoEnv: true, Help: "number of scheduled snapshots to keep (initially 24)"},
	}
}

func (o *scheduleOptions) keep() *uint32 {
	if o.snapshotKeep == nil {
		return nil
	}
	return new(uint32(min(*o.snapshotKeep, math.MaxUint32)))
}

// checkSchedule refuses what setSchedule would, before other settings are changed.
func (o *scheduleOptions) checkSchedule(ctx context.Context, c cli.Cluster, drive string) error {
	h, err := c.Metadata().History(ctx, drive, false)
	if err == nil {
		_, err = (&meta.ScheduleCall{Every: o.snapshotEvery, Keep: o.keep()}).Apply(h.Schedule)
	}
	return explainOldServers(err)
}

func (o *scheduleOptions) setSchedule(ctx context.Context, c cli.Cluster, drive string) error {
	return explainOldServers(c.Metadata().SetSchedule(ctx, drive, o.snapshotEvery, o.keep()))
}

func describeSchedule(f *admin.Family) string {
	if f.SnapshotEverySeconds == 0 {
		return "no schedule"
	}
	return fmt.Sprintf("every %s, keeping %d", display.Age(f.SnapshotEverySeconds), f.SnapshotKeep)
}

// printFamily writes nothing for a drive without snapshots, schedule or relatives.
func printFamily(w io.Writer, f *admin.Family) {
	if f == nil || len(f.Ancestors)+len(f.Forks)+f.Snapshots+int(f.SnapshotKeep)+len(f.S3Bytes) == 0 {
		return
	}
	fmt.Fprintf(w, "\ndata:\t%s own, %s shared\nsnapshots:\t%d, %s\n", display.Size(f.OwnBytes), display.Size(f.SharedBytes), f.Snapshots, describeSchedule(f))
	display.PrintSpaceUse(w, f.Space, f.S3Bytes)
	const shown = 20
	for _, a := range f.Ancestors[:min(shown, len(f.Ancestors))] {
		name := strings.TrimSuffix(a.Drive+"@"+a.Snapshot, "@")
		if a.Deleted {
			name += " (deleted)"
		}
		fmt.Fprintf(w, "forked from:\t%s at %s\n", name, a.Forked.Format(time.RFC3339))
	}
	if n := len(f.Ancestors); n > shown {
		fmt.Fprintf(w, "forked from:\t%d earlier drives, which --json lists\n", n-shown)
	}
	if n := len(f.Forks); n > shown {
		fmt.Fprintf(w, "forks:\t%s and %d more\n", strings.Join(f.Forks[:shown], ", "), n-shown)
	} else if n > 0 {
		fmt.Fprintf(w, "forks:\t%s\n", strings.Join(f.Forks, ", "))
	}
}

// printSource shows the bucket behind a drive.
func printSource(w io.Writer, s *admin.Source) {
	if s == nil {
		return
	}
	location := "a bucket"
	if s.Location != "" {
		location = display.QuotePath(s.Location)
	}
	switch {
	case s.State == admin.SourceDetached:
		fmt.Fprintf(w, "\nDetached from %s.\n", location)
	case s.State == admin.SourceImporting:
		fmt.Fprintf(w, "\nThe import from %s has not finished.\n", location)
	case s.State == admin.SourceMirror:
		fmt.Fprintf(w, "\nRead-only mirror of %s, listed at %s.\n", location, s.Listed.Format(time.RFC3339))
	default:
		fmt.Fprintf(w, "\nForked from a mirror of %s.\n", location)
	}
	if v := s.Service; v.Endpoint != "" && s.State != admin.SourceDetached {
		access := "the default credentials"
		if v.Unsigned {
			access = "no credentials"
		} else if v.Profile != "" {
			access = "the profile " + display.QuotePath(v.Profile)
		}
		fmt.Fprintf(w, "The bucket is at %s in %s, and is read with %s.\n", v.Endpoint, v.Region, access)
	}
	if s.Detaching {
		fmt.Fprintln(w, "A detach has not finished: repeat `agentdrive drive detach`, or add --cancel.")
	}
	if s.Bytes > 0 {
		fmt.Fprintf(w, "%s of the drive and its relatives are only in that bucket.\n", display.Size(s.Bytes))
	}
}
