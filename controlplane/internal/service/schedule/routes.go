package schedule

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/crontab"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
	"agentdrive/internal/manifest"
	"agentdrive/internal/units"
)

const (
	maxSchedules         = 100 // of a sandbox
	maxStoredBytes       = 64 << 10
	defaultMaxExecutions = 100
	defaultTimeout       = 600
	mask                 = "********"
)

// Types of schedules.
const (
	cron  = "cron"
	at    = "at"
	sleep = "sleep" // stored as at
)

// SandboxScheduleEntry is the public form of a schedule.
type SandboxScheduleEntry struct {
	ID            string               `json:"id,omitempty" doc:"Generated if omitted"`
	Sandbox       string               `json:"sandbox,omitempty" readOnly:"true"`
	Type          string               `json:"type" doc:"cron, at or sleep; sleep becomes at"`
	Value         string               `json:"value" doc:"Five cron fields in UTC, an RFC 3339 time, or a duration such as 30m"`
	Input         SandboxScheduleInput `json:"input"`
	MaxExecutions int                  `json:"maxExecutions,omitempty" minimum:"0" maximum:"1000" doc:"Records of executions to keep; 0 means 100"`
	CreatedAt     string               `json:"createdAt,omitempty" readOnly:"true"`
}

// SandboxScheduleInput is the process to start, as POST /process takes it.
type SandboxScheduleInput struct {
	Command    string            `json:"command"`
	Name       string            `json:"name,omitempty" maxLength:"128"`
	WorkingDir string            `json:"workingDir,omitempty"`
	Env        map[string]string `json:"env,omitempty" doc:"Values are never returned"`
	KeepAlive  *bool             `json:"keepAlive,omitempty" doc:"The default is true"`
	Timeout    *int              `json:"timeout,omitempty" minimum:"0" doc:"Seconds; the default is 600, and 0 means none"`
}

// SandboxScheduleExecution records one attempt to start the process.
type SandboxScheduleExecution struct {
	ID          string `json:"id"`
	Sandbox     string `json:"sandbox"`
	ScheduleID  string `json:"scheduleId"`
	ProcessName string `json:"processName"`
	Status      string `json:"status" enum:"succeeded,failed" doc:"Whether the process started, not how it ended"`
	StatusCode  int    `json:"statusCode" doc:"The sandbox's response; 0 if there was none"`
	Error       string `json:"error,omitempty"`
	Timeout     int    `json:"timeout"`
	CreatedAt   string `json:"createdAt"`
	ExecutedAt  string `json:"executedAt"`
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	const all, one = "/sandboxes/{sandboxName}/schedules", "/sandboxes/{sandboxName}/schedules/{scheduleId}"
	var entry SandboxScheduleEntry
	return []api.Route{
		{Method: http.MethodGet, Path: all, ID: "ListSandboxSchedules",
			Doc: "List the schedules of a sandbox.", Reply: entry, Paged: api.Pages, Do: s.inSandbox(s.list),
			Query: []api.Param{{Name: "type", Enum: []string{cron, at, sleep}, Doc: "Only schedules of this type"}}},
		{Method: http.MethodPost, Path: all, ID: "CreateSandboxSchedule", Doc: "Schedule a command.", Body: entry, Reply: entry, Do: s.inSandbox(s.create)},
		{Method: http.MethodGet, Path: one, ID: "GetSandboxSchedule", Doc: "Get a schedule.", Reply: entry, Do: s.inSandbox(s.get)},
		{Method: http.MethodPut, Path: one, ID: "UpdateSandboxSchedule", Doc: "Replace a schedule.", Body: entry, Reply: entry, Do: s.inSandbox(s.update)},
		{
			Method: http.MethodDelete, Path: one, ID: "DeleteSandboxSchedule",
			Doc: "Delete a schedule. Its processes keep running.", Reply: entry, Do: s.inSandbox(s.delete),
		},
		{Method: http.MethodGet, Path: "/sandboxes/{sandboxName}/schedule-executions",
			ID: "ListSandboxScheduleExecutions", Doc: "List the executions of all schedules of a sandbox.",
			Reply: SandboxScheduleExecution{}, Paged: api.Pages, Do: s.inSandbox(s.listExecutions)},
	}
}

// inSandbox gives a handler the UID of the sandbox in the path.
func (s *Service) inSandbox(do func(context.Context, *api.Request, string) (any, error)) func(context.Context, *api.Request) (any, error) {
	return func(ctx context.Context, req *api.Request) (any, error) {
		uid, err := s.Sandboxes.UID(ctx, req.Workspace, req.Path["sandboxName"])
		if err != nil {
			return nil, err
		}
		return do(ctx, req, uid)
	}
}

func resolveTiming(kind, value string) (string, string, error) {
	switch kind, value = strings.ToLower(kind), strings.TrimSpace(value); kind {
	case cron:
		_, err := crontab.Parse(value)
		return cron, value, err
	case sleep:
		d, err := units.ParseDuration(value)
		if err != nil {
			return "", "", errs.Invalidf("value: %v", err)
		}
		return at, object.Time(time.Now().Add(d)), nil
	case at:
		t, err := time.Parse(time.RFC3339, value)
		if err != nil {
			return "", "", errs.Invalidf("value %.40q must be a time with a zone, such as 2030-01-31T12:00:00Z", value)
		}
		if time.Since(t) > time.Minute {
			return "", "", errs.Invalidf("value %s is in the past", value)
		}
		return at, value, nil
	}
	return "", "", errs.Invalidf("type is %.40q, but must be cron, at or sleep", kind)
}

// apply validates a request and replaces the spec of r with it.
func (s *Service) apply(req *api.Request, r *resource) (err error) {
	e := *req.Body.(*SandboxScheduleEntry)
	if e.Type, e.Value, err = resolveTiming(e.Type, e.Value); err != nil {
		return err
	}
	if strings.TrimSpace(e.Input.Command) == "" {
		return errs.Invalidf("input.command is required")
	}
	var envs []manifest.Variable
	for i, name := range slices.Sorted(maps.Keys(e.Input.Env)) {
		sealed, err := s.Secrets.Seal(req.Workspace, manifest.Variable{Name: name, Value: e.Input.Env[name]}, r.Spec.Envs)
		if workload.CheckEnv(i, name, e.Input.Env[name]) != nil {
			return errs.Invalidf("input.env: variable %.40q has an invalid name or a zero byte", name)
		} else if err != nil {
			return err
		}
		envs = append(envs, sealed)
	}
	e.ID, e.Sandbox, e.MaxExecutions = r.Name, req.Path["sandboxName"], cmp.Or(e.MaxExecutions, defaultMaxExecutions)
	e.Input.Env, e.Input.KeepAlive, e.Input.Timeout = nil, cmp.Or(e.Input.KeepAlive, new(true)), cmp.Or(e.Input.Timeout, new(defaultTimeout))
	r.Spec = desired{req.Workspace, e, envs}
	stored, err := json.Marshal(r.Spec)
	if len(stored) > maxStoredBytes {
		return errs.Invalidf("the command and its variables exceed %d KiB; put them in a script", maxStoredBytes>>10)
	}
	return err
}

var idForm = lazyregexp.New(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,63}$`)

func (s *Service) create(ctx context.Context, req *api.Request, uid string) (any, error) {
	r := &resource{Workspace: uid, Name: cmp.Or(req.Body.(*SandboxScheduleEntry).ID, object.NewName("schedule"))}
	if !idForm().MatchString(r.Name) {
		return nil, errs.Invalidf("id must have up to 64 letters, digits, dots, hyphens and underscores")
	}
	if err := s.apply(req, r); err != nil {
		return nil, err
	}
	existing, err := s.schedules.List(ctx, uid, kernel.Query{Limit: 1}, nil)
	if err != nil {
		return nil, err
	}
	if existing.Total >= maxSchedules {
		return nil, errs.Invalidf("a sandbox can have %d schedules; delete one first", maxSchedules)
	}
	err = s.schedules.Create(ctx, r)
	return render(r), err
}

func (s *Service) update(ctx context.Context, req *api.Request, uid string) (any, error) {
	id := req.Path["scheduleId"]
	if cmp.Or(req.Body.(*SandboxScheduleEntry).ID, id) != id {
		return nil, errs.Invalidf("cannot change the id of schedule %.80s", id)
	}
	r, err := s.schedules.Update(ctx, uid, id, func(r *resource) error { return s.apply(req, r) })
	if err != nil {
		return nil, err
	}
	return render(r), nil
}

func (s *Service) get(ctx context.Context, req *api.Request, uid string) (any, error) {
	r, err := s.schedules.Get(ctx, uid, req.Path["scheduleId"])
	if errs.Is(err, errs.NotExist) {
		return nil, errs.E("", errs.NotExist, "schedule "+req.Path["scheduleId"]+" not found", nil).WithHint("a one-time schedule is removed when it has fired")
	} else if err != nil {
		return nil, err
	}
	return render(r), nil
}

func (s *Service) delete(ctx context.Context, req *api.Request, uid string) (any, error) {
	r, err := s.schedules.Get(ctx, uid, req.Path["scheduleId"])
	if err != nil {
		return nil, err
	}
	return render(r), s.schedules.Remove(ctx, r)
}

func (s *Service) list(ctx context.Context, req *api.Request, uid string) (any, error) {
	kind := strings.Replace(req.Query.Get("type"), sleep, at, 1)
	page, err := s.schedules.List(ctx, uid, req.List, func(r *resource) bool { return kind == "" || kind == r.Spec.Entry.Type })
	return api.ListOf(page, render), err
}

func (s *Service) listExecutions(ctx context.Context, req *api.Request, uid string) (any, error) {
	page, err := s.executions.List(ctx, uid, req.List, nil)
	return api.ListOf(page, func(e *execution) SandboxScheduleExecution { return e.Spec }), err
}

func render(r *resource) SandboxScheduleEntry {
	e := r.Spec.Entry
	e.CreatedAt, e.Input.Env = object.Time(r.Meta.CreatedAt), map[string]string{}
	for _, v := range r.Spec.Envs {
		e.Input.Env[v.Name] = mask
	}
	return e
}
