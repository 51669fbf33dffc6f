//go:build linux

package clustercmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"golang.org/x/term"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// topPatience is how long a live display waits for a group.
const topPatience = 3 * time.Second

var topOrders = map[string]func(meta.Activity) float64{
	"load":    func(a meta.Activity) float64 { return a.Ops + (a.Read+a.Write)/(32<<10) },
	"ops":     func(a meta.Activity) float64 { return a.Ops },
	"bytes":   func(a meta.Activity) float64 { return a.Read + a.Write },
	"latency": func(a meta.Activity) float64 { return a.Latency },
	"recalls": func(a meta.Activity) float64 { return a.Recalls },
}

type topOptions struct {
	once     bool
	interval time.Duration
	sort     string
}

func topCommand(in *cli.Input) *cli.Command {
	o := new(topOptions)
	return &cli.Command{
		Name: "top", Run: o.runTop, Summary: "show live operations, bytes, latency and lease recalls by drive and mount",
		Help: `Lists the mounted drives, busiest first, each with its mounts, until Ctrl-C. The figures cover the last two
seconds, as the servers see them: what a mount answers from its cache does not appear. LATENCY is the mean time of
an operation. SLOWED says that requests wait for the drive's rate limit, or to be fair to lighter mounts.

Below the drives are up to five contended paths of each: those that one mount changes while another uses them, and
those with calls that wait for a lock on another mount. "agentdrive locks" lists all locks.

With --json, each update is one line.`,
		Args: []cli.Arg{{Name: "DRIVE", Optional: true, Help: "show only this drive"}},
		Flags: []cli.Flag{
			in.DataFlag(), in.ServersFlag(), in.KeyFlag(),
			{Name: "once", To: cli.BoolVar(&o.once), NoEnv: true, Help: "print one update and exit"},
			{Name: "interval", To: cli.DurationVar(&o.interval), Value: "TIME", Default: "2s", NoEnv: true, Help: "time between updates, at least 1s"},
			{Name: "sort", To: cli.StringVar(&o.sort), Value: "KEY", Default: "load", NoEnv: true, Help: "load, ops, bytes, latency or recalls"},
			in.TimeoutFlag("the servers"),
		},
		Examples: []cli.Example{{Line: "agentdrive top"}, {Line: "agentdrive top demo --once --json"}},
	}
}

// topUpdate is a line of `top --json`.
type topUpdate struct {
	Time   time.Time            `json:"time"`
	Drives []meta.DriveActivity `json:"drives"`
	Errors []string             `json:"errors,omitempty"` // of the groups whose drives are missing
}

func (o *topOptions) runTop(ctx context.Context, a *cli.App, in *cli.Input) error {
	if topOrders[o.sort] == nil {
		return cli.MustBe("--sort", o.sort, "load, ops, bytes, latency or recalls")
	}
	if o.interval < time.Second {
		return cli.MustBe("--interval", o.interval.String(), "at least 1s")
	}
	return a.WithCluster(in, func(c cli.Cluster) error {
		for first := true; ; first = false {
			timeout := min(in.Timeout, topPatience)
			if o.once {
				timeout = in.Timeout
			}
			u, err := o.collect(ctx, c.Metadata(), in.Args, timeout)
			if ctx.Err() != nil && !o.once {
				return nil
			}
			if err != nil && (first && len(u.Drives) == 0 || errs.Is(err, errs.NotExist)) {
				return err
			}
			if o.once {
				return cmp.Or(o.show(a, u), err)
			}
			if err := o.show(a, u); err != nil || retry.Sleep(ctx, o.interval) != nil {
				return err
			}
		}
	})
}

// collect asks the groups' leaders. With an error, it returns what the others said.
func (o *topOptions) collect(ctx context.Context, mc *metaclient.Client, names []string, timeout time.Duration) (topUpdate, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	u := topUpdate{Time: time.Now().UTC(), Drives: []meta.DriveActivity{}}
	var only meta.DriveInfo
	m, err := mc.Map(ctx)
	if err == nil && len(names) > 0 {
		err = mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: names[0]}, &only)
	}
	if err != nil {
		u.Errors = []string{err.Error()}
		return u, err
	}
	groups := m.DriveGroups()
	if only.ID != 0 {
		groups = []uint32{only.Group}
	}
	drives, err := metaclient.AskGroups(ctx, mc, groups, mc.Activity)
	if err != nil {
		u.Errors = []string{"drives are missing: " + err.Error()}
	}
	key := topOrders[o.sort]
	for _, d := range slices.Concat(slices.Collect(maps.Values(drives))...) {
		if only.ID == 0 || only.ID == d.ID {
			slices.SortStableFunc(d.Mounts, func(a, b meta.MountActivity) int { return cmp.Compare(key(b.Activity), key(a.Activity)) })
			u.Drives = append(u.Drives, d)
		}
	}
	slices.SortFunc(u.Drives, func(a, b meta.DriveActivity) int {
		return cmp.Or(cmp.Compare(key(b.Activity), key(a.Activity)), cmp.Compare(a.Name, b.Name))
	})
	return u, err
}

func (o *topOptions) show(a *cli.App, u topUpdate) error {
	if a.JSON {
		return a.Result(u, "")
	}
	text := u.table()
	if o.once {
		return a.Print(text)
	}
	if f, ok := a.Stdout.(*os.File); ok {
		if width, height, err := term.GetSize(int(f.Fd())); err == nil && height > 2 {
			return a.Print("\x1b[H\x1b[2J" + fitScreen(text, width, height))
		}
	}
	return a.Print(u.Time.Format(time.RFC3339) + "\n" + text + "\n")
}

func fitScreen(text string, width, height int) string {
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	shown := height - 2
	if len(lines) >= height {
		lines = append(lines[:shown], fmt.Sprintf("%d more; --once lists all", len(lines)-shown))
	}
	var b strings.Builder
	for _, line := range lines {
		fmt.Fprintf(&b, "%.*s\n", width, line)
	}
	return b.String()
}

func (u *topUpdate) table() string {
	var b strings.Builder
	for _, problem := range u.Errors {
		fmt.Fprintln(&b, problem)
	}
	w := tabwriter.NewWriter(&b, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "OPS/S\tREAD/S\tWRITE/S\tLATENCY\tRECALLS/S\tSLOWED\tDRIVE AND MOUNTS")
	row := func(a meta.Activity, name string) {
		fmt.Fprintf(w, "%.0f\t%s\t%s\t%.1f ms\t%.0f\t%s\t%s\n",
			a.Ops, display.Size(uint64(a.Read)), display.Size(uint64(a.Write)), a.Latency*1000, a.Recalls, cmp.Or(a.Slowed, "-"), name)
	}
	for _, d := range u.Drives {
		if meta.IsHiddenDrive(d.Name) {
			d.Name = "(volume)"
		}
		if d.Limits != (meta.Limits{}) {
			d.Name += " (limit: " + display.Limits(d.Limits) + ")"
		}
		row(d.Activity, d.Name)
		for _, m := range d.Mounts {
			name := "  " + display.QuotePath(meta.MountName(m.Workload, meta.ClientInfo{Host: m.Host, Dir: m.Dir}))
			if m.Path != "" && m.Path != "/" {
				name += " (path: " + display.QuotePath(m.Path) + ")"
			}
			row(m.Activity, name)
		}
	}
	_ = w.Flush() // to memory
	return b.String() + u.contendedTable()
}

// contendedTable is empty if no drive has contended paths.
func (u *topUpdate) contendedTable() string {
	var rows []string
	for _, d := range u.Drives {
		for _, p := range d.Contended {
			mounts := make([]string, len(p.Mounts))
			for i, name := range p.Mounts {
				mounts[i] = display.QuotePath(name)
			}
			rows = append(rows, fmt.Sprintf("%s:%s\t%d\t%s\n", d.Name, display.QuotePath(p.Path), p.Waiters, strings.Join(mounts, ", ")))
		}
	}
	if len(rows) == 0 {
		return ""
	}
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 8, 2, ' ', 0)
	fmt.Fprint(w, "\nCONTENDED PATH\tLOCK WAITERS\tWRITERS AND LOCK USERS\n", strings.Join(rows, ""))
	_ = w.Flush() // to memory
	return b.String()
}
