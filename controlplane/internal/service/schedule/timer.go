package schedule

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/crontab"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

const (
	startTimeout      = time.Minute
	maxExecutionsKept = 1000 // executions of a sandbox
)

type timer struct{ *Service }

// Reconcile fires a schedule that is due once, however long it has been due.
func (s timer) Reconcile(ctx context.Context, r *resource) (next time.Time, err error) {
	due, err := nextDue(r)
	if err != nil || time.Now().Before(due) {
		return due, err
	}
	uid, err := s.Sandboxes.UID(ctx, r.Spec.Workspace, r.Spec.Entry.Sandbox)
	if errs.Is(err, errs.NotExist) || err == nil && uid != r.Workspace {
		return next, s.RemoveAll(ctx, r.Workspace)
	} else if err != nil {
		return next, err
	}
	// The name derives from the due time, so a restart finds what was recorded.
	name := fmt.Sprintf("%d-%s", due.UnixMilli(), r.UID)
	if _, err = s.executions.Get(ctx, uid, name); errs.Is(err, errs.NotExist) {
		e := &execution{Workspace: uid, Name: name, Meta: kernel.Meta{DisplayName: r.Name}, Spec: s.start(ctx, r, name)}
		err = ctx.Err()
		if err == nil {
			err = s.executions.Create(ctx, e)
		}
	}
	if err != nil {
		return next, err
	}
	if err := s.prune(ctx, r); err != nil {
		return next, err
	}
	if r.Spec.Entry.Type == at {
		now, err := s.schedules.Get(ctx, uid, r.Name)
		if err == nil && now.Generation == r.Generation { // otherwise it was rescheduled meanwhile
			r.Deleted = new(time.Now())
		}
		return next, err
	}
	r.Status.Fired = time.Now().UTC()
	return nextDue(r)
}

func nextDue(r *resource) (time.Time, error) {
	if r.Spec.Entry.Type == at {
		return time.Parse(time.RFC3339, r.Spec.Entry.Value)
	}
	schedule, err := crontab.Parse(r.Spec.Entry.Value)
	if err != nil {
		return time.Time{}, err
	}
	if r.Status.Fired.After(r.Meta.UpdatedAt) {
		return schedule.Next(r.Status.Fired), nil
	}
	return schedule.Next(r.Meta.UpdatedAt), nil
}

func (s timer) start(ctx context.Context, r *resource, id string) SandboxScheduleExecution {
	input, now := r.Spec.Entry.Input, object.Time(time.Now())
	input.Name = cmp.Or(input.Name, r.Name+"-"+kernel.NewUID()[:8])
	e := SandboxScheduleExecution{
		ID: id, Sandbox: r.Spec.Entry.Sandbox, ScheduleID: r.Name, ProcessName: input.Name,
		Status: "failed", Timeout: *input.Timeout, CreatedAt: now, ExecutedAt: now,
	}
	reply := workload.NewRecorder(8 << 10)
	var failure struct{ Error string }
	if err := s.post(ctx, r, input, reply); err != nil {
		e.Error = api.PublicText(err)
	} else if e.StatusCode = reply.Status; e.StatusCode == http.StatusOK {
		e.Status = "succeeded"
	} else if json.Unmarshal(reply.Body, &failure) == nil {
		e.Error = fmt.Sprintf("%.600s", failure.Error)
	}
	return e
}

func (s timer) post(ctx context.Context, r *resource, input SandboxScheduleInput, reply http.ResponseWriter) (err error) {
	input.Env = map[string]string{}
	for _, v := range r.Spec.Envs {
		if input.Env[v.Name], err = s.Secrets.Open(r.Spec.Workspace, v); err != nil {
			return err
		}
	}
	body, err := json.Marshal(input)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://sandbox/process", bytes.NewReader(body))
	if err != nil {
		return err
	}
	return s.Sandboxes.ServeUID(r.Spec.Workspace, r.Spec.Entry.Sandbox, r.Workspace, reply, req)
}

// prune removes the oldest executions beyond the limits of r and of its sandbox.
func (s timer) prune(ctx context.Context, r *resource) error {
	page, err := s.executions.List(ctx, r.Workspace, kernel.Query{Limit: 2 * maxExecutionsKept}, nil)
	own := 0
	for i, e := range page.Items {
		if e.Spec.ScheduleID == r.Name {
			own++
		}
		if err == nil && (i >= maxExecutionsKept || e.Spec.ScheduleID == r.Name && own > r.Spec.Entry.MaxExecutions) {
			err = s.executions.Remove(ctx, e)
		}
	}
	return err
}
