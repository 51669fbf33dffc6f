//go:build linux

package mountcmd

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/roles"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
)

type statsOptions struct {
	all bool
}

func statsCommand(in *cli.Input) *cli.Command {
	o := new(statsOptions)
	return &cli.Command{
		Name: "stats", Run: o.runStats, Summary: "show a mount's request, lease and latency metrics",
		Help: `Counters start at mount time. Zero values are hidden unless --all is given. Histograms show the
count, median and 99th percentile.

Prometheus can scrape the same metrics from a mount started with --metrics. Every server serves GET /metrics on
its own port. The API port serves /metrics (control plane) and /metrics/mounts (sandbox mounts) and requires an
administrator's key (Authorization: Bearer KEY). See docs/reference/metrics.md.`,
		Args: []cli.Arg{{Name: "DIR", Optional: true, Help: "the mount point (default: totals for all sandbox mounts on this host)"}},
		Flags: []cli.Flag{
			in.DataFlag(),
			{Name: "all", To: cli.BoolVar(&o.all), NoEnv: true, Help: "include zero values and Go runtime metrics"},
			in.TimeoutFlag("the mount daemon"),
		},
		Examples: []cli.Example{
			{Line: "agentdrive stats /mnt/demo"},
			{Line: "agentdrive stats /mnt/demo --json"},
			{Line: "agentdrive stats", Does: "the drives in sandboxes"},
		},
	}
}

// stats is the answer of `stats --json`.
type stats struct {
	Dir     string          `json:"dir"`   // "": the drives in sandboxes
	Waits   uint64          `json:"waits"` // replies of servers that calls of applications waited for
	Metrics []mountd.Metric `json:"metrics"`
}

func (o *statsOptions) runStats(ctx context.Context, a *cli.App, in *cli.Input) error {
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	dir, list, err := statsOf(ctx, in)
	if err != nil {
		return err
	}
	if a.JSON {
		out := stats{Dir: dir, Metrics: list}
		for _, m := range list {
			if m.Name == "agentdrive_client_waits_total" {
				out.Waits = uint64(m.Value)
			}
		}
		return a.Result(out, "")
	}
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "METRIC\tVALUE\t")
	for _, m := range list {
		if (m.Value == 0 && m.Count == 0 || !strings.HasPrefix(m.Name, "agentdrive_")) && !o.all {
			continue
		}
		fmt.Fprintf(w, "%s\t%s\t\n", metricName(&m), metricValue(&m))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if slices.ContainsFunc(list, func(m mountd.Metric) bool { return m.Name == "agentdrive_shared_pages_available" && m.Value == 0 }) {
		b.WriteString("\nShared pages are unavailable, so each sandbox keeps its own copy of large files in memory. See `agentdrive doctor` and the mount daemon's log.\n")
	}
	return a.Print(b.String())
}

// statsOf asks the daemon of a mount, or that of the sandboxes.
func statsOf(ctx context.Context, in *cli.Input) (dir string, list []mountd.Metric, err error) {
	if len(in.Args) == 0 {
		d, err := cli.MountsDir(in)
		if err != nil {
			return "", nil, err
		}
		samples, err := roles.Mounter(d, nil).Metrics(ctx)
		if err == nil && samples == nil {
			err = errs.E("stats", errs.NotExist, "no drive is mounted in a sandbox of this host", nil).
				WithHint("for a host mount, run: agentdrive stats DIR")
		}
		return "", mountd.Metrics(samples), err
	}
	r, dir, err := mountPoint(in)
	if err == nil {
		list, err = r.Stats(ctx, dir)
	}
	return dir, list, err
}

// metricName is the name without what all names share, and its labels.
func metricName(m *mountd.Metric) string {
	name := strings.TrimPrefix(m.Name, "agentdrive_")
	if len(m.Labels) == 0 {
		return name
	}
	var labels []string
	for k, v := range m.Labels {
		labels = append(labels, k+"="+v)
	}
	slices.Sort(labels)
	return name + " " + strings.Join(labels, " ")
}

func metricValue(m *mountd.Metric) string {
	seconds := strings.Contains(m.Name, "_seconds")
	if m.Kind != "histogram" {
		if seconds {
			return time.Duration(m.Value * 1e9).Round(time.Microsecond).String()
		}
		return strconv.FormatFloat(m.Value, 'f', -1, 64)
	}
	if seconds {
		d := func(v float64) time.Duration { return time.Duration(v * 1e9).Round(time.Microsecond) }
		return fmt.Sprintf("%d, p50 %v, p99 %v", m.Count, d(m.P50), d(m.P99))
	}
	return fmt.Sprintf("%d, p50 %.0f, p99 %.0f", m.Count, m.P50, m.P99)
}
