package job

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/capacity"
	"agentdrive/controlplane/internal/crontab"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// host runs commands that succeed after ten seconds.
type host struct {
	workload.Backend
	mu           sync.Mutex
	live         map[string]time.Time
	starts, peak int
	flushErr     error // returned once
}

func (h *host) Start(_ context.Context, s workload.Spec) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.live[s.ID] = time.Now()
	h.starts, h.peak = h.starts+1, max(h.peak, len(h.live))
	return nil
}

func (h *host) Status(_ context.Context, id string) (node.CommandStatus, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.live[id].IsZero() {
		return node.CommandStatus{}, errs.E("", errs.NotExist, "lost", nil)
	}
	return node.CommandStatus{Started: true, Exited: time.Since(h.live[id]) >= 10*time.Second}, nil
}

func (h *host) Logs(context.Context, string, func(string)) error { return nil }

func (h *host) Stop(ctx context.Context, id string, _ time.Duration) error {
	h.mu.Lock()
	delete(h.live, id)
	err := h.flushErr
	h.flushErr = nil
	h.mu.Unlock()
	_ = retry.Sleep(ctx, time.Second)
	return cmp.Or(err, ctx.Err())
}

type noBuilds struct{ deploy.Builds }

func (noBuilds) Forget(context.Context, deploy.Target) error { return nil }

type fixture struct {
	*Service
	t    *testing.T
	host *host
	job  *resource
}

func withJob(t *testing.T, spec template, test func(f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		spec.Image = "image"
		f := &fixture{t: t, host: &host{live: map[string]time.Time{}}, job: &resource{Workspace: "w", Name: "j", Spec: desired{Template: spec}}}
		f.Service = New(Config{Records: kernel.NewMemory(), Runner: f.host, Builds: noBuilds{}, LogDir: t.TempDir()})
		f.must(nil, f.jobs.Create(t.Context(), f.job))
		test(f)
	})
}

func (f *fixture) must(_ any, err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// runFor is the life of one control plane process.
func (f *fixture) runFor(d time.Duration) {
	ctx, cancel := context.WithTimeout(f.t.Context(), d)
	defer cancel()
	New(f.Config).Run(ctx)
}

func inputs(n int) []any { return slices.Repeat([]any{map[string]any{}}, n) }

func (f *fixture) start(tasks int) {
	f.must(f.submit(f.t.Context(), "w", "j", ExecutionRequest{ID: "e", Tasks: inputs(tasks)}))
}

func (f *fixture) want(phase string, stats ExecutionStats, starts int) {
	f.t.Helper()
	e, err := f.executions.Get(f.t.Context(), f.job.UID, "e")
	f.must(e, err)
	if e.Phase != phase || e.Status.Stats != stats || f.host.starts != starts || len(f.host.live) != 0 {
		f.t.Errorf("%s %+v after %d starts, with %d instances left", e.Phase, e.Status.Stats, f.host.starts, len(f.host.live))
	}
}

func TestRestartsRepeatNoTask(t *testing.T) {
	withJob(t, template{Timeout: 60, Concurrency: 3}, func(f *fixture) {
		f.start(10)
		for range 60 {
			f.runFor(1300 * time.Millisecond)
		}
		f.want(succeeded, ExecutionStats{Success: 10}, 10)
		if f.host.peak != 3 {
			f.t.Errorf("%d tasks ran at once", f.host.peak)
		}
	})
}

func TestRebootUsesNoRetry(t *testing.T) {
	withJob(t, template{Timeout: 60}, func(f *fixture) {
		f.start(2)
		f.runFor(time.Second)
		clear(f.host.live)
		f.runFor(time.Minute)
		f.want(succeeded, ExecutionStats{Success: 2}, 4)
	})
}

func TestTimeoutIsRetried(t *testing.T) {
	withJob(t, template{Timeout: 3, MaxRetries: 2}, func(f *fixture) {
		f.start(1)
		f.runFor(time.Minute)
		f.want(failed, ExecutionStats{Failure: 1, Retried: 2}, 3)
	})
}

func TestRefusedWritesFailTheTask(t *testing.T) {
	withJob(t, template{Timeout: 60}, func(f *fixture) {
		f.host.flushErr = errs.E("", errs.NoSpace, "full", nil)
		f.start(1)
		f.runFor(time.Minute)
		f.want(failed, ExecutionStats{Failure: 1}, 1)
	})
}

func TestCancel(t *testing.T) {
	withJob(t, template{Timeout: 60, Concurrency: 2}, func(f *fixture) {
		f.start(9)
		time.AfterFunc(15*time.Second, func() {
			f.must(f.cancelExecution(f.t.Context(), &api.Request{Workspace: "w", Path: map[string]string{"name": "j", "id": "e"}}))
		})
		f.runFor(time.Minute)
		f.want(cancelled, ExecutionStats{Success: 2, Cancelled: 7}, 4)
	})
}

func TestCronRetentionAndDeletion(t *testing.T) {
	withJob(t, template{Timeout: 60, Triggers: []JobTrigger{{Type: "cron", Configuration: JobTriggerConfig{Schedule: "* * * * *"}}}}, func(f *fixture) {
		f.runFor(110*time.Minute + 30*time.Second)
		time.Sleep(time.Hour) // made up for by one execution
		f.runFor(time.Second)
		page, err := f.executions.List(f.t.Context(), f.job.UID, kernel.Query{}, nil)
		if err != nil || f.host.starts != 111 || page.Total != maxFinished+1 {
			f.t.Errorf("%d starts, %d executions, %v", f.host.starts, page.Total, err)
		}
		f.must(f.jobs.MarkDeleted(f.t.Context(), "w", "j"))
		f.runFor(time.Minute)
		if left, err := f.Records.List(f.t.Context(), "", "", 0); err != nil || len(left)+len(f.host.live) != 0 {
			f.t.Errorf("%d records and %d instances are left, %v", len(left), len(f.host.live), err)
		}
	})
}

func TestRefusals(t *testing.T) {
	for _, text := range []string{"", "TZ=UTC", "@every 1s", "* * * *", "0 0 30 2 *"} {
		if _, err := crontab.Parse(text); !errs.Is(err, errs.Invalid) {
			t.Errorf("schedule %q: %v", text, err)
		}
	}
	withJob(t, template{Memory: 256}, func(f *fixture) {
		f.start(1)
		for want, in := range map[string]ExecutionRequest{
			"already exists": {ID: "e"}, "executionId": {ID: "a?b"}, "256 MiB": {Memory: 512},
			"empty": {Tasks: []any{}}, "split": {Tasks: inputs(maxTasks + 1)}, "object": {Tasks: []any{"a"}},
			"rounded":    {Tasks: []any{map[string]any{"id": 1e18}}},
			"on a drive": {Tasks: []any{map[string]any{"text": strings.Repeat("x", maxInputBytes)}}},
		} {
			if _, err := f.submit(f.t.Context(), "w", "j", in); err == nil || !strings.Contains(err.Error(), want) {
				f.t.Errorf("want %q, got %v", want, err)
			}
		}
		if _, err := f.inputs(f.t.Context(), &api.Request{Path: map[string]string{"job": f.job.UID, "id": "e"}}); !errs.Is(err, errs.NotExist) {
			f.t.Errorf("inputs without the key: %v", err)
		}
	})
}

func TestTasksFollowTheHostsMemory(t *testing.T) {
	withJob(t, template{Timeout: 60, Concurrency: 1000}, func(f *fixture) {
		memory := capacity.Memory{TotalMiB: 70 * hostMiBPerTask}
		f.Memory = func() capacity.Memory { return memory }
		f.Service = New(f.Config)
		f.start(80)
		f.runFor(5 * time.Second)
		f.want(pending, ExecutionStats{}, 0)
		memory.AvailableMiB = memory.TotalMiB
		f.runFor(time.Minute)
		f.want(succeeded, ExecutionStats{Success: 80}, 80)
		if f.host.peak != 70 {
			f.t.Errorf("%d tasks ran at once", f.host.peak)
		}
	})
}
