package kube

import (
	"context"
	"sync"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/internal/errs"
)

// thawLimit covers a restart of the node's agent.
const thawLimit = 30 * time.Second

var _ node.Freezer = podRuntime{}

// Frozen implements node.Freezer. A leader thaws the pods that it adopts, so it knows all that are frozen.
func (r podRuntime) Frozen(id string) (bool, error) {
	if r.hibernations.has(id) {
		return true, nil
	}
	p, err := r.find(id)
	if err != nil {
		return false, err
	}
	return r.mayBeFrozen(p), nil
}

// lockFreezer keeps what the leader knows of a pod's freezer in step with its calls to the node.
func (b *Backend) lockFreezer(p *pod) (unlock func()) {
	mu, _ := b.freezerLocks.LoadOrStore(p.uid, new(sync.Mutex))
	mu.(*sync.Mutex).Lock()
	return mu.(*sync.Mutex).Unlock
}

// callFreezing is for an operation after which a pod may be frozen, even if it fails.
func (b *Backend) callFreezing(ctx context.Context, p *pod, op string, result any) error {
	defer b.lockFreezer(p)()
	b.frozen.Store(p.uid, true)
	return b.callNode(ctx, p.hostIP, op, b.about(p), result)
}

func (b *Backend) mayBeFrozen(p *pod) bool {
	_, found := b.frozen.Load(p.uid)
	return found
}

// Freeze implements node.Freezer. A pod that its node cannot freeze keeps running.
func (r podRuntime) Freeze(id string) (frozen bool, _ error) {
	p, err := r.find(id)
	if err != nil || p.gvisor || p.ended != "" || !r.isBooted(p) {
		return false, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), thawLimit)
	defer cancel()
	if !r.agentAnswers(p.hostIP) { // or requests would wait for it
		return false, nil
	}
	defer r.lockFreezer(p)()
	r.frozen.Store(p.uid, true)
	err = r.callNode(ctx, p.hostIP, podhost.OpFreeze, r.about(p), &frozen)
	if err != nil && !errs.Is(err, errs.Unsupported) {
		return true, err // its reply may have been lost, so the next request thaws it
	}
	if !frozen {
		r.frozen.Delete(p.uid)
	}
	return frozen, nil
}

func (b *Backend) isBooted(p *pod) bool {
	booted, _ := b.bootOf(p)
	return booted
}

// Thaw implements node.Freezer.
func (r podRuntime) Thaw(id string) error {
	ctx, cancel := context.WithTimeout(context.Background(), thawLimit)
	defer cancel()
	return whileAgentRestarts(ctx, func() error {
		if p, _ := r.pods.cached(id); p != nil && r.mayBeFrozen(p) {
			return r.thaw(ctx, p)
		}
		return nil
	})
}

// thaw never lets a guest run while its saved memory counts.
func (b *Backend) thaw(ctx context.Context, p *pod) error {
	if b.hibernations.has(p.id) {
		return nil
	}
	defer b.lockFreezer(p)()
	err := b.callNode(ctx, p.hostIP, podhost.OpThaw, b.about(p), nil)
	if err != nil && !errs.Is(err, errs.Unsupported) { // an agent that has not been upgraded has frozen nothing
		return err
	}
	b.frozen.Delete(p.uid)
	return nil
}
