// Package telemetrycmd has the commands that show the traces and the usage of workloads.
package telemetrycmd

import (
	"context"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
)

type telemetryOptions struct {
	workload string
	since    time.Duration
	limit    int
}

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	o := new(telemetryOptions)
	filter := []cli.Flag{
		cli.TextFlag(&o.workload, "workload", "KIND[/NAME]", "only these workloads, such as models or agents/writer"),
		{Name: "since", To: cli.DurationVar(&o.since), Value: "TIME", Default: "1h", NoEnv: true, Help: "how far to look back"},
	}
	limit := cli.Flag{Name: "limit", To: cli.IntVar(&o.limit), Value: "N", Default: "20", NoEnv: true, Help: "number of traces"}
	return []*cli.Command{
		{Name: "usage", Run: o.runUsage, Flags: in.PlaneFlags(filter...), Summary: "show requests, latency and tokens for each workload"},
		{Name: "trace list", Run: o.runTraceList, Flags: in.PlaneFlags(append(filter, limit)...), Summary: "list recent traces"},
		{
			Name: "trace get", Run: runTraceGet, Args: []cli.Arg{{Name: "ID", Help: "trace ID"}},
			Flags: in.PlaneFlags(), Summary: "show the spans and log records of a trace",
		},
	}
}

func (o *telemetryOptions) telemetryFilter() string {
	kind, name, _ := strings.Cut(o.workload, "/")
	return url.Values{"resourceType": {kind}, "workloadId": {name}, "start": {time.Now().Add(-o.since).UTC().Format(time.RFC3339)}}.Encode()
}

type workloadName struct{ ResourceType, WorkloadID string }

func (w workloadName) place() string { return w.ResourceType + "/" + w.WorkloadID }

func formatMs(ms float64) string { return fmt.Sprintf("%.1fms", ms) }

func (o *telemetryOptions) runUsage(ctx context.Context, a *cli.App, in *cli.Input) error {
	type metrics struct {
		Workloads []struct {
			workloadName
			Requests, Errors, InputTokens, OutputTokens int64
			LatencyMs                                   struct{ P50, P90, P99 float64 }
		}
	}
	return cli.ShowReport(ctx, a, in, "/observability/metrics?"+o.telemetryFilter(), func(m metrics) string {
		var rows [][]string
		for _, w := range m.Workloads {
			l := w.LatencyMs
			rows = append(rows, cli.Words(fmt.Sprintln(w.place(), w.Requests, w.Errors,
				formatMs(l.P50), formatMs(l.P90), formatMs(l.P99), w.InputTokens, w.OutputTokens)))
		}
		return display.Table("WORKLOAD\tREQUESTS\tERRORS\tP50\tP90\tP99\tINPUT TOKENS\tOUTPUT TOKENS", rows)
	})
}

func (o *telemetryOptions) runTraceList(ctx context.Context, a *cli.App, in *cli.Input) error {
	type trace struct {
		TraceID, StartTime, Name             string
		DurationMs                           float64
		SpanCount, InputTokens, OutputTokens int64
		Error                                bool
	}
	return cli.ShowReport(ctx, a, in, "/observability/traces?limit="+strconv.Itoa(o.limit)+"&"+o.telemetryFilter(), func(list []trace) string {
		var rows [][]string
		for _, t := range list {
			rows = append(rows,
				append(cli.Words(fmt.Sprintln(t.TraceID, t.StartTime, formatMs(t.DurationMs),
					t.SpanCount, t.InputTokens+t.OutputTokens, t.Error)), t.Name))
		}
		return display.Table("TRACE\tSTART\tDURATION\tSPANS\tTOKENS\tERROR\tNAME", rows)
	})
}

func runTraceGet(ctx context.Context, a *cli.App, in *cli.Input) error {
	type trace struct {
		Spans []struct {
			SpanID, ParentSpanID, Name, Message string
			OffsetMs, DurationMs                float64
		}
		Logs []struct {
			workloadName
			Timestamp, Message string
		}
	}
	return cli.ShowReport(ctx, a, in, "/observability/traces/"+url.PathEscape(in.Args[0]), func(t trace) string {
		var spans, logs [][]string
		depth := map[string]int{}
		for _, s := range t.Spans {
			depth[s.SpanID] = min(depth[s.ParentSpanID]+1, 20)
			spans = append(spans, []string{formatMs(s.OffsetMs), formatMs(s.DurationMs), strings.Repeat("  ", depth[s.SpanID]-1) + s.Name, s.Message})
		}
		for _, l := range t.Logs {
			logs = append(logs, []string{l.Timestamp, l.place(), l.Message})
		}
		return display.Table("START\tDURATION\tSPAN\tERROR", spans) + "\n\n" + display.Table("TIME\tWORKLOAD\tMESSAGE", logs)
	})
}
