package build

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// LogPage is a part of one resource's log, newest line first.
type LogPage struct {
	Logs       []LogLine `json:"logs"`
	TotalCount int       `json:"totalCount"`
}

var kinds = map[string]string{"sandboxes": "sandbox", "agents": "agent", "functions": "function", "jobs": "job"}

const maxLogNames = 20

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	return []api.Route{{
		Method: http.MethodGet, Path: "/observability/logs", ID: "GetLogs", Doc: "Get the output and the latest build log of each named resource.",
		Reply: map[string]LogPage{}, Do: s.logs,
		Query: []api.Param{
			{Name: "resourceType", Doc: "sandboxes, agents, functions or jobs"},
			{Name: "workloadIds", Doc: "Up to 20 resource names, separated by commas"},
			{Name: "type", Enum: []string{"all", "build"}, Doc: "Which logs"},
			{Name: "start", Doc: "Earliest time, such as 2026-01-02T15:04:05 (UTC)"},
			{Name: "end", Doc: "Latest time"},
			{
				Name: "severity", Many: true, Enum: []string{
					"all", "UNKNOWN", "TRACE", "DEBUG", "INFO", "WARNING", "ERROR", "FATAL",
				}, Doc: "Only these severities",
			},
			{Name: "search", Doc: "Only lines that contain this text"},
			{Name: "executionId", Doc: "Only output of job executions whose ID starts with this"},
			{Name: "taskId", Doc: "Only output of this task, such as task0"},
			{Name: "limit", Doc: "Maximum number of lines; the default is 1000", Integer: true},
			{Name: "offset", Doc: "Number of newest lines to skip", Integer: true},
			{Name: "interval", Doc: "Histogram interval, sent by clients; no histogram is returned"},
		},
	}}
}

func (s *Service) logs(ctx context.Context, req *api.Request) (any, error) {
	kind, names := kinds[strings.ToLower(req.Query.Get("resourceType"))], strings.Split(req.Query.Get("workloadIds"), ",")
	if kind == "" || names[0] == "" || len(names) > maxLogNames {
		return nil, errs.E("", errs.Invalid, "set resourceType to sandboxes, agents, functions or jobs, and workloadIds to 1 to 20 names", nil)
	}
	filter, err := parseLogFilter(req.Query)
	if err != nil {
		return nil, err
	}
	pages := map[string]LogPage{}
	for _, name := range names {
		if err := object.CheckName(kind, name); err != nil {
			return nil, err
		}
		lines, err := s.linesOf(ctx, deploy.Target{Workspace: req.Workspace, Kind: kind, Name: name}, strings.EqualFold(req.Query.Get("type"), "build"))
		if err != nil {
			return nil, err
		}
		pages[name] = filter.page(lines)
	}
	return pages, nil
}

func (s *Service) linesOf(ctx context.Context, t deploy.Target, buildOnly bool) (lines []LogLine, err error) {
	runtime := s.RuntimeLogs[t.Kind]
	buildOnly = buildOnly || runtime == nil
	r, err := s.builds.Get(ctx, t.Workspace, recordName(t))
	switch {
	case err == nil:
		if lines, err = workload.ReadLogs(s.logPath(r)); err != nil || buildOnly {
			return lines, err
		}
	case !errs.Is(err, errs.NotExist):
		return nil, err
	case buildOnly:
		return nil, errs.E("", errs.NotExist, t.Kind+" "+t.Name+" has no build log", nil)
	}
	output, err := runtime(ctx, t.Workspace, t.Name)
	if errs.Is(err, errs.NotExist) && r != nil { // an image was pushed but not deployed
		return lines, nil
	}
	lines = append(lines, output...)
	slices.SortStableFunc(lines, func(a, b LogLine) int { return a.Timestamp.Compare(b.Timestamp) })
	return lines, err
}

type logFilter struct {
	start, end         time.Time
	limit, offset      int
	severities, search string // in lower case
	execution, task    string
}

func parseLogFilter(q url.Values) (f logFilter, err error) {
	f = logFilter{limit: 1000, severities: strings.ToLower(cmp.Or(q.Get("severity"), "all")), search: strings.ToLower(q.Get("search"))}
	f.execution, f.task = q.Get("executionId"), strings.TrimPrefix(q.Get("taskId"), "task")
	for name, to := range map[string]*int{"limit": &f.limit, "offset": &f.offset} {
		if *to, err = strconv.Atoi(cmp.Or(q.Get(name), strconv.Itoa(*to))); err != nil || *to < 0 {
			return f, errs.E("", errs.Invalid, name+" must be a non-negative integer", nil)
		}
	}
	for name, to := range map[string]*time.Time{"start": &f.start, "end": &f.end} {
		if *to, err = time.Parse(time.RFC3339, q.Get(name)); err != nil {
			*to, err = time.Parse(time.RFC3339, q.Get(name)+"Z")
		}
		if err != nil && q.Get(name) != "" {
			return f, errs.E("", errs.Invalid, name+" must be a time such as 2026-01-02T15:04:05", nil)
		}
	}
	return f, nil
}

// matchesTask checks the "[EXECUTION/INDEX] " that starts a job's lines. bl abbreviates IDs.
func (f logFilter) matchesTask(message string) bool {
	origin, _, found := strings.Cut(message, "] ")
	return found && strings.HasPrefix(origin, "["+f.execution) && (f.task == "" || strings.HasSuffix(origin, "/"+f.task))
}

func (f logFilter) page(lines []LogLine) LogPage {
	page := LogPage{Logs: []LogLine{}}
	for _, line := range slices.Backward(lines) {
		severity := "info"
		if line.Severity == severityError {
			severity = "error"
		}
		switch {
		case line.Timestamp.Before(f.start), !f.end.IsZero() && line.Timestamp.Truncate(time.Second).After(f.end):
		case !strings.Contains(f.severities, "all") && !strings.Contains(f.severities, severity):
		case f.execution+f.task != "" && !f.matchesTask(line.Message):
		case strings.Contains(strings.ToLower(line.Message), f.search):
			if page.TotalCount++; page.TotalCount > f.offset && len(page.Logs) < f.limit {
				page.Logs = append(page.Logs, line)
			}
		}
	}
	return page
}
