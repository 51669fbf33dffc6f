package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"agentdrive/controlplane/internal/capacity"
	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const (
	startTimeout = 2 * time.Minute
	adoptTimeout = 5 * time.Second // for the command of an instance whose start was interrupted
	stopGrace    = workload.StopGrace
	logTimeout   = 5 * time.Second
	shortPoll    = 20 * time.Millisecond
)

// supervisor takes one task through its attempts.
type supervisor struct {
	run   *run
	index int
	taskState
}

func (t *supervisor) log(line string) {
	e := &t.run.execution
	t.run.svc.logOf(e.Workspace).Add(fmt.Sprintf("[%s/%d] %s", e.Name, t.index, line))
}

// retry repeats a step until it succeeds. It returns false on shutdown.
func (t *supervisor) retry(ctx context.Context, what string, step func() error) bool {
	backoff := retry.Backoff{Min: time.Second, Max: 30 * time.Second}
	for failures := 0; ctx.Err() == nil; failures++ {
		err := step()
		if err == nil {
			return true
		}
		t.log(fmt.Sprintf("agentdrive: cannot %s; will retry: %v", what, err))
		_ = backoff.Sleep(ctx, failures)
	}
	return false
}

func (t *supervisor) save(ctx context.Context) bool {
	return t.retry(ctx, "store the task's state", func() error {
		tasks, scope, name := t.run.svc.tasks, t.run.execution.UID, strconv.Itoa(t.index)
		_, err := tasks.Update(ctx, scope, name, func(stored *task) error {
			stored.Status = t.taskState
			return nil
		})
		if errs.Is(err, errs.NotExist) {
			err = tasks.Create(ctx, &task{Workspace: scope, Name: name, Status: t.taskState})
		}
		if err == nil {
			t.run.mu.Lock()
			defer t.run.mu.Unlock()
			t.run.states[t.index] = t.taskState
		}
		return err
	})
}

func (t *supervisor) supervise(ctx context.Context) {
	slots := t.run.svc.slots
	if t.Instance != "" {
		select {
		case slots <- struct{}{}:
			t.attempt(ctx)
			<-slots
		default: // it is already running
			t.attempt(ctx)
		}
	}
	for !finished(t.Phase) && retry.Sleep(t.run.wanted, time.Duration(t.Retries)*time.Second) == nil {
		select {
		case slots <- struct{}{}:
			if t.awaitMemory() {
				t.attempt(ctx)
			}
			<-slots
		case <-t.run.wanted.Done():
		}
	}
}

// awaitMemory waits while the host is short of memory. It returns false if the task is no longer wanted.
func (t *supervisor) awaitMemory() bool {
	for waits := 0; t.run.svc.Memory.Read().Short(); waits++ {
		if waits == 0 {
			t.log("agentdrive: waiting, because the host is short of memory")
		}
		if retry.Sleep(t.run.wanted, capacity.Poll) != nil {
			return false
		}
	}
	return true
}

// attempt starts or adopts an instance, and returns when it is removed or on shutdown.
func (t *supervisor) attempt(ctx context.Context) {
	// Outcomes are saved under ctx itself. On shutdown a child of it may end after
	// run.wanted does, and the task would be stored as cancelled.
	watching, cancel := context.WithCancel(ctx)
	defer cancel()
	adopted := t.Instance != ""
	if !adopted {
		t.taskState = taskState{Phase: running, Retries: t.Retries, Instance: "task-" + kernel.NewUID(), Started: time.Now().UTC()}
		t.run.fetched[t.index].Store(false)
		forks, err := t.run.svc.planForks(&t.run.execution.Spec, t.index)
		t.Forks = forks.Mounts
		if o := forks.Overlay; o.AtEnd != "" {
			t.Forks = append(slices.Clip(t.Forks), o.ForkMount)
		} else if o.Exists() {
			t.log("agentdrive: changes in " + o.MountPath + " are discarded when the task ends; to keep them, set the label " + node.OverlayCommitLabel)
		}
		if !t.save(ctx) {
			return
		}
		if err == nil {
			err = t.start(ctx, forks)
		}
		if err != nil {
			t.Outcome, t.Message = failed, fmt.Sprintf("cannot start: %.600v", err)
		}
	}
	if t.Outcome == "" {
		t.Outcome, t.Message = t.watch(watching, adopted)
	}
	if !t.save(ctx) || !t.retry(ctx, "flush and remove the instance", func() error { return t.stop(ctx) }) {
		return
	}
	if t.Message != "" {
		t.log("agentdrive: " + t.Message)
	}
	switch t.Instance = ""; {
	case t.Outcome == interrupted:
		t.Phase = pending
	case t.Outcome == failed && t.Retries < t.run.execution.Spec.Template.MaxRetries:
		t.Phase, t.Retries = pending, t.Retries+1
	default:
		t.Phase, t.Completed = t.Outcome, time.Now().UTC()
	}
	t.save(ctx)
}

// variables decrypts those of the job and of the execution, which come last.
func (s *Service) variables(b *batch) (env []node.Env, _ error) {
	for _, v := range slices.Concat(b.Template.Envs, b.Envs) {
		value, err := s.Secrets.Open(b.Job.Workspace, v)
		if err != nil {
			return nil, err
		}
		env = append(env, node.Env{Name: v.Name, Value: value})
	}
	return env, nil
}

// planForks names the forks of drives for an attempt of a task.
func (s *Service) planForks(b *batch, index int) (ownfork.Set, error) {
	env, err := s.variables(b)
	if err != nil {
		return ownfork.Set{}, err
	}
	return ownfork.Parse(b.Job.Name+"-"+strconv.Itoa(index), b.Job.Labels, env)
}

func (t *supervisor) start(ctx context.Context, forks ownfork.Set) (err error) {
	e, b := &t.run.execution, &t.run.execution.Spec
	spec := workload.Spec{
		Identity: b.Job, Image: b.Template.Image, MemoryMiB: cmp.Or(b.Memory, b.Template.Memory),
		Volumes: b.Template.Volumes, Drives: b.Template.Drives,
	}
	spec.ID = t.Instance
	if spec.Env, err = t.run.svc.variables(b); err != nil {
		return err
	}
	spec.Forks, spec.ForkLabels = forks, map[string]string{"agentdrive-execution": e.Name, "agentdrive-task": strconv.Itoa(t.index)}
	spec.Env = append(spec.Env, []node.Env{
		{Name: "BL_EXECUTION_ID", Value: e.Name}, {Name: "BL_TASK_KEY", Value: "TASK_INDEX"}, {Name: "TASK_INDEX", Value: strconv.Itoa(t.index)},
		{Name: "AGENTDRIVE_ACTOR", Value: kind + "/" + b.Job.Name + ":" + t.Instance},
		{
			Name: "BL_EXECUTION_DATA_URL", Value: fmt.Sprintf("http://%s/v0/job-inputs/%s/%s?key=%s&task=%d",
				node.InsideAPI, e.Workspace, e.Name, b.InputKey, t.index),
		},
	}...)
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	return t.run.svc.Runner.Start(ctx, spec)
}

// stop fails a successful attempt if the storage refuses its buffered writes, or its overlay was lost.
func (t *supervisor) stop(ctx context.Context) error {
	err := t.run.svc.Runner.Stop(ctx, t.Instance, stopGrace)
	lost := errors.Is(err, workload.ErrNotCommitted)
	if t.Outcome == succeeded && (lost || errs.Is(err, errs.NoSpace) || errs.Is(err, errs.Quota) || errs.Is(err, errs.Access)) {
		t.Outcome, t.Message = failed, fmt.Sprintf("cannot store the task's files: %.600v", err)
		t.save(ctx)
	}
	if lost {
		return nil
	}
	return err
}

// watch waits for the outcome of an attempt. On shutdown it has no meaning, and save drops it.
func (t *supervisor) watch(ctx context.Context, adopted bool) (outcome, message string) {
	timeout := time.Duration(t.run.execution.Spec.Template.Timeout) * time.Second
	var output context.Context
	var exited <-chan struct{}
	for begun := time.Now(); ; {
		before := t.taskState
		t.Fetched = t.Fetched || t.run.fetched[t.index].Load()
		status, err := t.run.svc.Runner.Status(ctx, t.Instance)
		if status.Started && output == nil {
			t.Launched, output = cmp.Or(t.Launched, time.Now().UTC()), t.collectLogs(ctx)
			exited = output.Done()
		}
		if status.Exited && output != nil {
			_ = retry.Sleep(output, logTimeout)
		}
		// An instance that does not answer may be running its command, so it gets longer.
		abandoned := err == nil && time.Since(begun) > adoptTimeout || time.Since(begun) > 4*adoptTimeout
		switch lost, starting := errs.Is(err, errs.NotExist), t.Launched.IsZero(); {
		case status.Exited && status.ExitCode == 0:
			return succeeded, ""
		case adopted && (lost && output == nil || status.Exited && !t.Fetched || starting && abandoned):
			return interrupted, "interrupted by a restart of the control plane or host"
		case status.Exited:
			return failed, fmt.Sprintf("the command exited with code %d", status.ExitCode)
		case lost:
			return failed, fmt.Sprintf("%.600v", err)
		case status.Absent:
			return failed, status.WhyAbsent()
		case t.run.wanted.Err() != nil:
			return cancelled, ""
		case starting && time.Since(begun) > startTimeout:
			return failed, fmt.Sprintf("the command did not start within %v", startTimeout) + silence(err)
		case !starting && time.Since(t.Launched) > timeout:
			return failed, fmt.Sprintf("timed out after %v", timeout) + silence(err)
		case t.Fetched != before.Fetched || !t.Launched.Equal(before.Launched):
			t.save(ctx)
		}
		pause := time.Second
		if exited == nil {
			pause = min(pause, shortPoll+time.Since(begun)/10)
		}
		select {
		case <-t.run.wanted.Done():
		case <-exited:
			exited = nil
		case <-time.After(pause):
		}
	}
}

// silence adds the last failure of Status to the message of a timeout, of which it may be the cause.
func silence(err error) string {
	if err == nil {
		return ""
	}
	return fmt.Sprintf("; the instance does not answer: %.600v", err)
}

// collectLogs returns a context that ends with the command's output.
func (t *supervisor) collectLogs(ctx context.Context) context.Context {
	ctx, done := context.WithCancel(ctx)
	id := t.Instance
	t.run.svc.workers.Go(func() {
		defer done()
		for t.run.svc.Runner.Logs(ctx, id, t.log) != nil && retry.Sleep(ctx, time.Second) == nil {
		}
	})
	return ctx
}
