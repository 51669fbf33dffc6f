package platform

import (
	"context"
	"errors"
	"sync"

	"agentdrive/controlplane/internal/service/sandbox"
	"agentdrive/controlplane/node"
)

// Resume lets the reconcile loops work, as they do from the start of Run.
func (p *Platform) Resume() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stop != nil || p.base == nil || p.base.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancel(p.base)
	var work sync.WaitGroup
	for _, l := range p.loops {
		work.Go(func() { l(ctx) })
	}
	p.stop = func() { cancel(); work.Wait() }
}

// hold ends the reconcile loops; requests that need them wait.
func (p *Platform) hold() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stop != nil {
		p.stop()
		p.stop = nil
	}
}

// endAtOnce is how many sandboxes are ended at the same time.
const endAtOnce = 8

// Empty ends everything that runs on this host, flushing drives first, and
// holds the reconcile loops until Resume. Records stay: what they ask for is
// made anew then, or by the next process.
func (p *Platform) Empty(ctx context.Context) error {
	p.hold()
	list, err := p.agent.List(ctx)
	if err != nil {
		return err
	}
	end := p.agent.Suspend
	if agent, ok := p.agent.(node.Shelver); ok {
		end = agent.Shelve
	}
	var work sync.WaitGroup
	slots, failed := make(chan struct{}, endAtOnce), make([]error, len(list))
	for i, st := range list {
		work.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			failed[i] = end(ctx, st.ID)
		})
	}
	work.Wait()
	return errors.Join(failed...)
}

// Running is a sandbox with what its host says about it.
type Running struct {
	Sandbox sandbox.Running // empty: nobody knows it, and it will be ended
	State   node.State
}

// Running lists what runs on this host.
func (p *Platform) Running(ctx context.Context) ([]Running, error) {
	states, err := p.agent.List(ctx)
	if err != nil {
		return nil, err
	}
	known, err := p.sandboxes.Running(ctx, "")
	if err != nil {
		return nil, err
	}
	byID := make(map[string]sandbox.Running, len(known))
	for _, r := range known {
		byID[r.ID] = r
	}
	instances, err := p.runner.List(ctx, "")
	if err != nil {
		return nil, err
	}
	for _, i := range instances {
		byID[i.ID] = sandbox.Running{ID: i.ID, Workspace: i.Workspace, Name: i.Place(), Region: i.Region, Labels: i.Labels}
	}
	var out []Running
	for _, st := range states {
		out = append(out, Running{byID[st.ID], st})
	}
	return out, nil
}
