package job

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
	"agentdrive/internal/manifest"
)

const (
	maxTasks         = 1000
	maxInputBytes    = 128 << 10
	maxOverrideBytes = 16 << 10
	maxUnfinished    = 100 // executions of a job
)

var executionID = lazyregexp.New(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$`)

// ExecutionRequest starts an execution.
type ExecutionRequest struct {
	Tasks       []any             `json:"tasks,omitempty" doc:"The arguments of each task; the default is one task without any"`
	ExecutionID string            `json:"executionId,omitempty" doc:"Makes a retry safe: a retained ID is refused with 409"`
	ID          string            `json:"id,omitempty" doc:"Alias of executionId"`
	JobID       string            `json:"jobId,omitempty" readOnly:"true"`
	WorkspaceID string            `json:"workspaceId,omitempty" readOnly:"true"`
	Env         map[string]string `json:"env,omitempty"`
	Memory      int               `json:"memory,omitempty" minimum:"128" doc:"MiB; at most the job's"`
	AllowQueue  *bool             `json:"allowQueue,omitempty" doc:"With false, answer 429 if no task can start now"`
}

// ExecutionInputs is the document at a task's BL_EXECUTION_DATA_URL.
type ExecutionInputs struct {
	Tasks []any `json:"tasks"`
}

func (s *Service) executionRoutes() []api.Route {
	const all, one = "/jobs/{name}/executions", "/jobs/{name}/executions/{id}"
	return []api.Route{
		{
			Method: http.MethodPost, Path: all, ID: "CreateJobExecution", Doc: "Start an execution.",
			Body: ExecutionRequest{}, Reply: ExecutionRequest{}, Do: s.createExecution, Access: api.Deployed,
		},
		{Method: http.MethodGet, Path: all, ID: "ListJobExecutions", Doc: "List executions without their tasks.",
			Reply: JobExecution{}, Paged: api.Pages, Do: s.listExecutions, Access: api.Deployed,
			Query: []api.Param{{Name: "offset", Doc: "Only 0; use cursor", Integer: true}}},
		{Method: http.MethodGet, Path: one, ID: "GetJobExecution", Doc: "Get an execution and its tasks.",
			Reply: JobExecution{}, Do: s.getExecution, Access: api.Deployed},
		{Method: http.MethodDelete, Path: one, ID: "DeleteJobExecution", Doc: "Cancel an execution.",
			Reply: JobExecution{}, Do: s.cancelExecution, Access: api.Deployed},
		{Method: http.MethodGet, Path: "/job-inputs/{job}/{id}", ID: "GetJobInputs",
			Doc: "Get the arguments of an unfinished execution.", Access: api.Public, Reply: ExecutionInputs{}, Do: s.inputs,
			Query: []api.Param{{Name: "key", Doc: "The execution's secret"}, {Name: "task", Doc: "The caller's index"}}},
	}
}

func checkInputs(inputs []any) error {
	if len(inputs) > maxTasks {
		return errs.Invalidf("%d tasks exceed the limit of %d; split them into several executions", len(inputs), maxTasks)
	}
	for i, input := range inputs {
		if _, ok := input.(map[string]any); !ok {
			return errs.Invalidf("tasks[%d] must be an object", i)
		}
		if err := api.CheckExactNumbers(fmt.Sprintf("tasks[%d]", i), input); err != nil {
			return err
		}
	}
	return checkSize("the tasks", inputs, maxInputBytes)
}

func (s *Service) newExecution(r *resource, in ExecutionRequest) (e *execution, err error) {
	t, id := active(r), cmp.Or(in.ExecutionID, in.ID, kernel.NewUID())
	switch {
	case r.Deleted != nil || r.Spec.Disabled || t.Image == "":
		return nil, errs.E("", errs.Busy, "job "+r.Name+" has status "+status(r)+"; it must be deployed and enabled", nil)
	case !executionID().MatchString(id):
		return nil, errs.Invalidf("executionId must have up to 128 letters, digits, dots, hyphens and underscores")
	case in.Memory > t.Memory:
		return nil, errs.Invalidf("memory must not exceed the job's %d MiB", t.Memory)
	case in.Tasks == nil:
		in.Tasks = []any{map[string]any{}}
	case len(in.Tasks) == 0:
		return nil, errs.Invalidf("tasks is empty; send [{}] for one task without arguments")
	}
	t.Triggers, t.Concurrency = nil, min(cmp.Or(t.Concurrency, defaultConcurrency), cap(s.slots))
	b := batch{
		Job:      workload.Identity{Workspace: r.Workspace, Kind: kind, Name: r.Name, Region: r.Spec.Region, Labels: r.Meta.Labels},
		Template: t, Memory: in.Memory, Inputs: in.Tasks, InputKey: rand.Text(),
	}
	for name, value := range in.Env {
		b.Envs = append(b.Envs, manifest.Variable{Name: name, Value: value})
	}
	b.Envs, err = s.seal(r.Workspace, b.Envs, nil)
	if err == nil {
		err = errors.Join(checkInputs(b.Inputs), checkSize("the variables", b.Envs, maxOverrideBytes))
	}
	if err == nil {
		_, err = s.planForks(&b, 0)
	}
	return &execution{Workspace: r.UID, Name: id, Spec: b, Phase: pending}, err
}

func (s *Service) submit(ctx context.Context, workspace, name string, in ExecutionRequest) (*execution, error) {
	s.admission.Lock()
	defer s.admission.Unlock()
	r, err := s.jobs.Get(ctx, workspace, name)
	if err != nil {
		return nil, err
	}
	e, err := s.newExecution(r, in)
	if err != nil {
		return nil, err
	}
	unfinished, err := s.executions.List(ctx, r.UID, kernel.Query{Limit: 1}, func(e *execution) bool { return !finished(e.Phase) })
	switch {
	case err != nil:
		return nil, err
	case unfinished.Total >= maxUnfinished:
		return nil, &api.Problem{
			Status:  http.StatusTooManyRequests,
			Message: fmt.Sprintf("job %s has %d unfinished executions; wait, or cancel some", name, maxUnfinished),
		}
	case in.AllowQueue != nil && !*in.AllowQueue && (len(s.slots) == cap(s.slots) || s.Memory.Read().Short()):
		return nil, &api.Problem{Status: http.StatusTooManyRequests, Message: "no task can start now; try again, or set allowQueue"}
	}
	return e, s.executions.Create(ctx, e)
}

func (s *Service) createExecution(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*ExecutionRequest)
	// Variables such as NODE_OPTIONS would run the caller's code with the job's secrets.
	if caller := req.Principal.Place; caller != "" && len(in.Env) > 0 {
		return nil, errs.E("", errs.Access, caller+" needs an API key to set env: pass the values in tasks, or set BL_API_KEY in its environment", nil)
	}
	e, err := s.submit(ctx, req.Workspace, req.Path["name"], *in)
	if err != nil {
		return nil, err
	}
	return ExecutionRequest{ExecutionID: e.Name, ID: e.Name, JobID: e.Spec.Job.Name, WorkspaceID: req.Workspace, Tasks: e.Spec.Inputs}, nil
}

func (s *Service) listExecutions(ctx context.Context, req *api.Request) (any, error) {
	if cmp.Or(req.Query.Get("offset"), "0") != "0" {
		return nil, api.NotImplemented("offset", "use cursor")
	}
	r, err := s.jobs.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, err
	}
	page, err := s.executions.List(ctx, r.UID, req.List, nil)
	return api.ListOf(page, func(e *execution) JobExecution { return renderExecution(e, nil) }), err
}

func (s *Service) getExecution(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.jobs.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, err
	}
	e, err := s.executions.Get(ctx, r.UID, req.Path["id"])
	if err != nil {
		return nil, err
	}
	states, err := s.loadTasks(ctx, e)
	return renderExecution(e, states), err
}

func (s *Service) cancelExecution(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.jobs.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, err
	}
	e, err := s.executions.Update(ctx, r.UID, req.Path["id"], func(e *execution) error {
		e.Spec.Cancelled = e.Spec.Cancelled || !finished(e.Phase)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return renderExecution(e, nil), nil
}

func (s *Service) inputs(ctx context.Context, req *api.Request) (any, error) {
	e, err := s.executions.Get(ctx, req.Path["job"], req.Path["id"])
	if err != nil && !errs.Is(err, errs.NotExist) {
		return nil, err
	}
	if err != nil || finished(e.Phase) || subtle.ConstantTimeCompare([]byte(req.Query.Get("key")), []byte(e.Spec.InputKey)) != 1 {
		return nil, errs.E("", errs.NotExist, "no unfinished execution has this URL", nil)
	}
	i, err := strconv.Atoi(req.Query.Get("task"))
	if r := s.runOf(e); r != nil && err == nil && i >= 0 && i < len(r.fetched) {
		r.fetched[i].Store(true)
	}
	return ExecutionInputs{e.Spec.Inputs}, nil
}
