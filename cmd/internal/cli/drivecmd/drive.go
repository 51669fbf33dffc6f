package drivecmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"text/tabwriter"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/selector"
	"agentdrive/cmd/internal/cli/internal/tierflags"
	"agentdrive/controlplane/lifetime"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

type driveOptions struct {
	tierflags.Options
	scheduleOptions
	limitOptions
	ifNotExists        bool
	maxBytes, maxFiles *uint64
	history            *time.Duration
	historyBytes       *uint64
	quotaPath          string
	quotaPathGiven     bool
	settings           *meta.SettingsChange
	ttl                string
	setsTTL            bool
}

func checkNewDriveName(name string) error {
	if err := meta.CheckDriveName(name); err != nil {
		return errs.E("", errs.KindOf(err), fmt.Sprintf("invalid drive name %.70q", name), nil).WithHint(errs.HintOf(err))
	}
	if meta.IsHiddenDrive(name) {
		return errs.E("", errs.Invalid, "drive names of this form are reserved for volumes", nil).WithHint("choose another name")
	}
	return nil
}

func (o *driveOptions) runDriveCreate(ctx context.Context, a *cli.App, in *cli.Input) error {
	if err := checkNewDriveName(in.Args[0]); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return a.WithDrives(in, func(c cli.Cluster) error {
		d, err := c.CreateDrive(ctx, in.Args[0])
		created := err == nil
		if errs.Is(err, errs.Exist) && o.ifNotExists {
			d, err = c.Drive(ctx, in.Args[0])
		}
		if err != nil {
			return err
		}
		text := "drive %s created"
		if !created {
			text = "drive %s already exists"
		}
		return a.Result(struct {
			admin.Drive
			Created bool `json:"created"`
		}{d, created}, text, d.Name)
	})
}

func runDriveList(ctx context.Context, a *cli.App, in *cli.Input) error {
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return a.WithDrives(in, func(c cli.Cluster) error {
		drives, err := c.Drives(ctx)
		if err != nil && len(drives) == 0 {
			return err
		}
		drives = withForkStates(ctx, a, c, withLifetimes(ctx, a, c, drives...))
		if a.JSON {
			return cmp.Or(a.Result(map[string][]admin.Drive{"drives": display.OrEmpty(drives)}, ""), err)
		}
		return cmp.Or(printDrives(a, drives), err)
	})
}

func runDriveGet(ctx context.Context, a *cli.App, in *cli.Input) error {
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return a.WithDrives(in, func(c cli.Cluster) error {
		d, err := driveWithFamily(ctx, c, in.Args[0])
		if err != nil {
			return err
		}
		d = withForkStates(ctx, a, c, withLifetimes(ctx, a, c, d))[0]
		if a.JSON {
			return a.Result(d, "")
		}
		return printDrives(a, []admin.Drive{d})
	})
}

// withForkStates only warns of a failure, because the rest of a list is still right.
func withForkStates(ctx context.Context, a *cli.App, c cli.Cluster, drives []admin.Drive) []admin.Drive {
	if err := c.AddForkStates(ctx, drives); err != nil {
		a.Note("agentdrive: warning: cannot tell the state of every fork: %v", err)
	}
	return drives
}

func driveWithFamily(ctx context.Context, c cli.Cluster, name string) (admin.Drive, error) {
	d, err := c.Drive(ctx, name)
	if err == nil {
		d.Family, err = c.Family(ctx, name)
	}
	if d.Family != nil {
		d.Retention = admin.NewRetention(d.Family.Space)
	}
	return d, err
}

func (o *driveOptions) runDriveSet(ctx context.Context, a *cli.App, in *cli.Input) error {
	if o.setsDirQuota() {
		return o.runSetDirQuota(ctx, a, in)
	}
	q := admin.Quota{MaxBytes: o.maxBytes, MaxFiles: o.maxFiles}
	tiers, err := o.Call()
	if err != nil {
		return err
	}
	setsHistory, setsSettings := o.history != nil || o.historyBytes != nil, len(o.settings.Names) > 0
	if o.history != nil && *o.history == 0 && o.historyBytes != nil {
		return cli.Usage("--history none deletes the history with its limit").WithHint("leave out --history-max-bytes")
	}
	if q == (admin.Quota{}) && tiers == (meta.TiersCall{}) && o.scheduleOptions == (scheduleOptions{}) && !setsSettings && !setsHistory && !o.setsLimits() && !o.setsTTL {
		return cli.Usage("`agentdrive drive set` needs --max-bytes or --max-files, or another setting, such as --max-ops, --snapshot-every, --history or --ttl").
			WithHint(cli.SeeHelp("drive set"))
	}
	if o.setsTTL && o.ttl == "" {
		return cli.Usage("--ttl needs a time such as 24h, or never")
	}
	connect := a.WithDrives
	if q != (admin.Quota{}) || tiers != (meta.TiersCall{}) || needsClusterKey(o.settings) || o.setsLimits() { // the operator's settings
		connect = a.WithCluster
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return connect(in, func(c cli.Cluster) (err error) {
		var d admin.Drive
		var policy string
		scheduled := o.scheduleOptions != scheduleOptions{}
		if scheduled {
			if err := o.checkSchedule(ctx, c, in.Args[0]); err != nil {
				return err
			}
		}
		if tiers != (meta.TiersCall{}) { // first, since it may be refused
			d, err = c.SetTiers(ctx, in.Args[0], tiers)
			policy = "; cold blocks: " + display.TierPolicy(d.Tiers)
		}
		if err == nil && o.setsTTL {
			err = setLifetime(ctx, a, in, in.Args[0], o.ttl)
		}
		if err == nil && o.setsLimits() {
			d, err = o.setLimits(ctx, c, in.Args[0])
		}
		if err == nil && scheduled {
			err = o.setSchedule(ctx, c, in.Args[0])
		}
		if err == nil && q != (admin.Quota{}) {
			d, err = c.SetQuota(ctx, in.Args[0], q)
		}
		if err == nil && o.history != nil {
			err = c.Metadata().Timeline(in.Args[0]).SetKeep(ctx, *o.history)
		}
		if err == nil && o.historyBytes != nil {
			err = c.Metadata().Timeline(in.Args[0]).SetMaxBytes(ctx, *o.historyBytes)
		}
		if err == nil && setsSettings {
			err = c.Metadata().SetSettings(ctx, in.Args[0], *o.settings)
		}
		if err == nil && (scheduled || setsHistory || setsSettings || o.setsTTL) {
			d, err = driveWithFamily(ctx, c, in.Args[0])
		}
		if err != nil {
			return err
		}
		d = withLifetimes(ctx, a, c, d)[0]
		if o.setsTTL {
			policy += "; expires: " + display.Lifetime(d.Lifetime)
		}
		if o.setsLimits() || d.Limits != (meta.Limits{}) {
			policy += "; rate limit: " + display.Limits(d.Limits)
		}
		for _, phrase := range describeSettings(d.Settings, *o.settings) {
			policy += "; " + phrase
		}
		if d.Family != nil && scheduled {
			policy += "; snapshots: " + describeSchedule(d.Family)
		}
		if d.Family != nil && setsHistory {
			policy += "; history: " + describeHistory(d.Family.History)
		}
		return a.Result(d, "drive %s: %s in %s files%s", d.Name, outOf(d.Bytes, d.MaxBytes, display.Size), outOf(d.Files, d.MaxFiles, display.Count), policy)
	})
}

type driveDeleteOptions struct {
	label cli.Pairs
	force bool
}

func (o *driveDeleteOptions) runDriveDelete(ctx context.Context, a *cli.App, in *cli.Input) error {
	names, err := selector.Names(ctx, a, in, "drives", o.label)
	if err != nil {
		return err
	}
	return a.WithDrives(in, func(c cli.Cluster) error {
		return selector.DeleteEach(ctx, a, in, "drive", names, func(ctx context.Context, name string) error { return c.DeleteDrive(ctx, name, o.force) })
	})
}

func printDrives(a *cli.App, drives []admin.Drive) error {
	w := tabwriter.NewWriter(a.Stdout, 0, 8, 2, ' ', 0)
	heading, expires := display.ExpiresColumn(drives, func(d admin.Drive) lifetime.Lifetime { return d.Lifetime })
	hasForks := slices.ContainsFunc(drives, func(d admin.Drive) bool { return d.ForkState != "" })
	if hasForks {
		heading = "\tFORK" + heading
	}
	fmt.Fprintln(w, "DRIVE\tFILES\tSIZE\tGROUP"+heading)
	for _, d := range drives {
		files, bytes := outOf(d.Files, d.MaxFiles, display.Count), outOf(d.Bytes, d.MaxBytes, display.Size)
		if d.UsageUnknown {
			files, bytes = "-", "-"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d", d.Name, files, bytes, d.Group)
		if hasForks {
			fmt.Fprintf(w, "\t%s", cmp.Or(d.ForkState, "-"))
		}
		fmt.Fprintln(w, expires(d))
	}
	display.PrintLimits(w, drives)
	display.PrintTiers(w, "DRIVE", drives)
	for _, d := range drives {
		printDirQuotas(w, d.DirQuotas)
		printFamily(w, d.Family)
		if d.Family != nil {
			printHistory(w, d.Family.History)
			printSource(w, d.Family.Source)
			for _, phrase := range describeSettings(d.Settings, meta.SettingsChange{}) {
				fmt.Fprintf(w, "\n%s\n", phrase)
			}
		}
	}
	if err := w.Flush(); err != nil {
		return errs.E("", errs.IO, "standard output", err)
	}
	return nil
}

// outOf shows a use and its limit, if there is one.
func outOf(n, limit uint64, show func(uint64) string) string {
	if limit == 0 {
		return show(n)
	}
	return show(n) + " of " + show(limit)
}
