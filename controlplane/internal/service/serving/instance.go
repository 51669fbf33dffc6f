package serving

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const (
	startTimeout = time.Minute
	stopGrace    = workload.StopGrace
	healthPoll   = 5 * time.Second
	shortPoll    = 10 * time.Millisecond
)

type instance struct {
	workload.Identity // the ID is UID-REVISION-RANDOM
	rev               revision
	adopted           bool
	retired           context.Context // ends when it starts to drain
	retire            context.CancelFunc

	// Guarded by pool.mu.
	ready, stopping bool
	load            int
	lastUsed        time.Time
	deadline        time.Time // for requests in flight
}

func (in *instance) drain(timeout time.Duration) {
	if deadline := time.Now().Add(timeout); in.deadline.IsZero() || deadline.Before(in.deadline) {
		in.deadline = deadline
	}
	in.retire()
}

// supervise takes an instance from its start to its removal.
func (p *pool) supervise(in *instance) {
	ctx, cancel := context.WithCancel(p.ctx)
	defer cancel()
	output, endOutput := context.WithCancel(ctx)
	err := p.start(in)
	if err == nil {
		p.svc.supervisors.Go(func() {
			defer endOutput()
			p.collectLogs(ctx, in)
		})
		err = p.watch(in, output.Done())
	} else {
		endOutput()
	}
	if err != nil && in.retired.Err() == nil {
		if !in.ready { // only this goroutine writes it
			_ = retry.Sleep(output, time.Second) // the last lines explain the failure
		}
		p.log.Add(fmt.Sprintf("agentdrive: revision %s: %v", in.rev.ID, err))
		p.mu.Lock()
		in.drain(time.Second)
		if !in.ready && !in.adopted {
			p.failures[in.rev.ID] = startFailure{err, time.Now()}
		}
		p.notify()
		p.mu.Unlock()
	}
	for !p.drained(in) && retry.Sleep(ctx, shortPoll) == nil {
	}
	// An instance outlives the control plane. Only p.ctx is certain to end before in.retired.
	backoff := retry.Backoff{Min: time.Second, Max: time.Minute}
	for failures := 0; p.ctx.Err() == nil; failures++ {
		if err = p.svc.Runner.Stop(ctx, in.ID, stopGrace); err == nil {
			break
		}
		p.log.Add("agentdrive: cannot stop an instance; will retry: " + err.Error())
		_ = backoff.Sleep(ctx, failures)
	}
	_ = retry.Sleep(output, time.Second)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.instances = slices.DeleteFunc(p.instances, func(other *instance) bool { return other == in })
	p.notify()
}

func (p *pool) drained(in *instance) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	in.stopping = in.load == 0 || time.Now().After(in.deadline)
	return in.stopping
}

func (p *pool) start(in *instance) error {
	if in.adopted {
		return nil
	}
	rev, port := in.rev, strconv.Itoa(in.rev.Port)
	spec := workload.Spec{Identity: in.Identity, Image: rev.Image, MemoryMiB: rev.Memory, Volumes: rev.Volumes, Drives: rev.Drives, Env: []node.Env{
		{Name: "HOST", Value: "0.0.0.0"}, {Name: "PORT", Value: port},
		{Name: "BL_SERVER_HOST", Value: "0.0.0.0"}, {Name: "BL_SERVER_PORT", Value: port},
	}}
	spec.StdioMCP = rev.Stdio
	bound, _, err := p.svc.connectionEnv(p.ctx, in.Workspace, rev)
	if err != nil {
		return err
	}
	spec.Env = append(bound, spec.Env...) // a connection cannot move the port
	for _, e := range rev.Envs {
		value, err := p.svc.vault.Open(in.Workspace, e)
		if err != nil {
			return err
		}
		spec.Env = append(spec.Env, node.Env{Name: e.Name, Value: value})
	}
	ctx, cancel := context.WithTimeout(p.ctx, startTimeout)
	defer cancel()
	return p.svc.Runner.Start(ctx, spec)
}

// watch marks the instance ready once it listens. It returns why the instance has
// failed, or nil when it is retired.
func (p *pool) watch(in *instance, exited <-chan struct{}) error {
	for listened := time.Now(); ; {
		// Asking would wake the instance. If it dies in standby, its output ends.
		for in.ready && exited != nil && p.svc.Standby != nil && p.svc.Standby.InStandby(in.ID) {
			select {
			case <-in.retired.Done():
				return nil
			case <-exited:
				exited = nil
			case <-time.After(healthPoll):
			}
			listened = time.Now()
		}
		pause := shortPoll + time.Since(listened)/20
		switch status, err := p.svc.Runner.Status(in.retired, in.ID); {
		case errs.Is(err, errs.NotExist):
			return err
		case status.Absent:
			return errors.New(status.WhyAbsent())
		case status.Exited:
			return fmt.Errorf("the command exited with code %d", status.ExitCode)
		case slices.Contains(status.Ports, in.rev.Port):
			p.markReady(in)
			if p.svc.Standby != nil && in.rev.MinScale == 0 {
				p.svc.Standby.AllowStandby(in.ID)
			}
			listened, pause = time.Now(), healthPoll
		case in.adopted && !in.ready && err == nil:
			return errors.New("the control plane restarted while an instance was starting or stopping")
		case time.Since(listened) > startTimeout:
			return errors.Join(fmt.Errorf("nothing has listened on port %d for %v; listen on $HOST:$PORT, "+
				"or for a stdio MCP server set transport = \"stdio\" under [runtime]", in.rev.Port, startTimeout), err)
		}
		select {
		case <-in.retired.Done():
			return nil
		case <-exited:
			exited = nil
		case <-time.After(pause):
		}
	}
}

func (p *pool) markReady(in *instance) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !in.ready {
		in.ready, in.lastUsed = true, time.Now()
		p.notify()
	}
}

// collectLogs returns when the command has exited or the instance is gone.
func (p *pool) collectLogs(ctx context.Context, in *instance) {
	backoff := retry.Backoff{Min: shortPoll, Max: time.Second}
	for polls, exited := 0, false; ; polls++ {
		logErr := p.svc.Runner.Logs(ctx, in.ID, p.log.Add) // fails until the command has started
		status, err := p.svc.Runner.Status(ctx, in.ID)
		if exited || status.Exited && logErr == nil || status.Absent || errs.Is(err, errs.NotExist) || backoff.Sleep(ctx, polls) != nil {
			return
		}
		exited = status.Exited
	}
}
