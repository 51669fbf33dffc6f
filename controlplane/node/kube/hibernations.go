package kube

import (
	"context"
	"sync"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/internal/errs"
)

// hibernated is the record that makes a sandbox's saved memory count. It is created after the
// machine has ended, and removed before the next one is thawed, so no memory runs twice.
type hibernated struct {
	podhost.Hibernation
	Image string // by digest
}

type hibernatedRecord = kernel.Resource[hibernated, struct{}]

// hibernation is a record in the leader's memory.
type hibernation struct {
	hibernated            // only HasRules changes, under mu
	mu         sync.Mutex // held while the sandbox's pod is removed or started
}

// hibernations are those of the cluster.
type hibernations struct {
	records  *kernel.Collection[hibernated, struct{}]
	memories node.StateStore
	byID     sync.Map // -> *hibernation
	rules    sync.Map // by the ID of any workload: the *node.Egress that this leader was given, which has secrets
}

func loadHibernations(ctx context.Context, records kernel.Records, memories node.StateStore) (*hibernations, error) {
	all := &hibernations{records: kernel.NewCollection[hibernated, struct{}](records, "pod-hibernations"), memories: memories}
	return all, all.records.Each(ctx, scope, func(r *hibernatedRecord) error {
		all.byID.Store(r.Name, &hibernation{hibernated: r.Spec})
		return nil
	})
}

func (all *hibernations) get(id string) *hibernation {
	value, _ := all.byID.Load(id)
	h, _ := value.(*hibernation)
	return h
}

func (all *hibernations) has(id string) bool { return all.get(id) != nil }

func (all *hibernations) ids() (ids []string) {
	for id := range all.byID.Range {
		ids = append(ids, id.(string))
	}
	return ids
}

// lock returns nil unless the sandbox is hibernated. Call unlock in either case.
func (all *hibernations) lock(id string) (_ *hibernation, unlock func()) {
	for h := all.get(id); h != nil; h = all.get(id) {
		h.mu.Lock()
		if all.get(id) == h {
			return h, h.mu.Unlock
		}
		h.mu.Unlock()
	}
	return nil, func() {}
}

func (all *hibernations) add(ctx context.Context, h hibernated) error {
	err := all.records.SetSpec(ctx, scope, h.Spec.ID, h)
	if err == nil {
		all.byID.Store(h.Spec.ID, &hibernation{hibernated: h})
	}
	return err
}

// noteRules tells later leaders whether to wait for rules before they wake a sandbox. It needs h.mu.
func (all *hibernations) noteRules(ctx context.Context, h *hibernation, hasRules bool) (err error) {
	if changed := h.hibernated; changed.HasRules != hasRules {
		changed.HasRules = hasRules
		if err = all.records.SetSpec(ctx, scope, changed.Spec.ID, changed); err == nil {
			h.HasRules = hasRules
		}
	}
	return err
}

// remove needs the lock of the hibernation, if there is one.
func (all *hibernations) remove(ctx context.Context, id string) error {
	record, err := all.records.Get(ctx, scope, id)
	if err == nil {
		err = all.records.Remove(ctx, record)
	}
	if err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	all.byID.Delete(id)
	return nil
}

// discard forgets a workload without a pod. One that has been a machine may have memory without a record.
func (all *hibernations) discard(ctx context.Context, id string, mayBeMachine bool) error {
	all.rules.Delete(id)
	if !mayBeMachine && !all.has(id) {
		return nil
	}
	if err := all.memories.Delete(ctx, id); err != nil {
		return err
	}
	return all.remove(ctx, id)
}

func hibernatedState(id string) node.State {
	return node.State{ID: id, Phase: node.Running, Isolation: node.IsolationVM}
}
