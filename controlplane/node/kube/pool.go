package kube

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/pool"
	"agentdrive/controlplane/node/podinit"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// poolLabel marks a pod that was made before its workload. Its value is the result of fingerprint.
const poolLabel = "agentdrive/pool"

// Pool keeps pods running that have not booted, so that sandboxes start without waiting for one.
type Pool = node.Pool

// claim is the record of a workload that has taken a pod from a pool. It stays until that pod is gone.
// A label would not do, because a deposed leader can still set one.
type claim struct {
	Key string `json:"key"`
}

// pools implements Settings.Pools.
type pools struct {
	*Backend
	claims *kernel.Collection[claim, struct{}]
}

// fingerprint is equal for pods that can stand in for each other.
func fingerprint(p *corev1.Pod) string {
	spec := p.Spec.DeepCopy()
	spec.Hostname, spec.Containers[0].Env = "", nil
	text, _ := json.Marshal(corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{Annotations: p.Annotations}, Spec: *spec}) // it has no type that fails
	return fmt.Sprintf("%.16x", sha256.Sum256(text))
}

// load must come before the first listing of pods.
func (w pools) load(ctx context.Context) error {
	return w.claims.Each(ctx, scope, func(r *kernel.Resource[claim, struct{}]) error {
		w.pods.keys[r.Name], w.pods.owners[r.Spec.Key] = r.Spec.Key, r.Name
		return nil
	})
}

// take gives a workload that has no pod one like spec, or returns nil.
func (w pools) take(ctx context.Context, id string, spec *corev1.Pod) *pod {
	p := w.reserve(id, fingerprint(spec))
	if p == nil {
		return nil
	}
	var booted bool
	if err := w.callPod(ctx, p, podinit.OpClaim, podinit.Request{}, &booted); err != nil || booted {
		w.Log.Warn("a pod of a pool cannot be used", "pod", podPrefix+p.key, "node", p.node, "err", err)
		w.withdraw(p)
		w.unreserve(id)
		return nil
	}
	return p
}

// confirm must come before a pod from a pool boots.
func (w pools) confirm(ctx context.Context, p *pod, s node.Spec) error {
	if p.pool == "" {
		return nil
	}
	if err := w.claims.SetSpec(ctx, scope, p.id, claim{p.key}); err != nil { // an attempt that timed out may have stored an earlier pod
		return err
	}
	return w.pods.label(ctx, p, labelsOf(s))
}

func (w pools) reserve(id, pool string) (taken *pod) {
	w.pods.update(func() {
		for key, p := range w.pods.byID {
			if p.isFree() && p.pool == pool && p.container != "" && p.ended == "" && !w.pods.withdrawn[p.uid] {
				delete(w.pods.byID, key)
				w.pods.keys[id], w.pods.owners[key], taken = key, id, new(*p)
				w.pods.store(taken)
				return
			}
		}
	})
	return taken
}

// unreserve takes a workload whose pod is gone or withdrawn.
func (w pools) unreserve(id string) {
	w.pods.update(func() {
		p := w.pods.byID[id]
		delete(w.pods.byID, id)
		delete(w.pods.owners, w.pods.keys[id])
		delete(w.pods.keys, id)
		if p != nil && w.pods.withdrawn[p.uid] { // for pool.Fill to delete it, or the watch to forget it
			w.pods.store(new(*p))
		}
	})
}

// release forgets the claim of a workload whose pod is gone, if it has one.
func (w pools) release(ctx context.Context, id string) error {
	if w.pods.keyOf(id) == id {
		return nil
	}
	record, err := w.claims.Get(ctx, scope, id)
	if err == nil {
		err = w.claims.Remove(ctx, record)
	}
	if err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	w.unreserve(id)
	return nil
}

// watchBlocked calls reportBlocked until ctx ends.
func (w pools) watchBlocked(ctx context.Context) {
	for reported := map[string]bool(nil); retry.Sleep(ctx, superviseEvery) == nil; {
		reported = w.reportBlocked(reported)
	}
}

// reportBlocked logs the free pods that cannot start, unless the previous call has returned them.
func (w pools) reportBlocked(reported map[string]bool) map[string]bool {
	blocked := map[string]bool{}
	for _, p := range w.pods.matching(func(p *pod) bool { return p.isFree() && (p.stuck || p.isUnschedulable()) }) {
		blocked[p.uid] = true
		if !reported[p.uid] {
			w.Log.Warn("a pod of a pool cannot start", "pod", podPrefix+p.key, "why", p.waiting)
		}
	}
	return blocked
}

// Waiting implements pool.Runtime.
func (w pools) Waiting() (waiting []pool.Warm[*pod]) {
	for _, p := range w.pods.matching((*pod).isFree) {
		warm := pool.Warm[*pod]{Value: p}
		if p.ended == "" && !w.isWithdrawn(p) {
			warm.Kind = p.pool
		}
		waiting = append(waiting, warm)
	}
	return waiting
}

// Template implements pool.Runtime.
func (w pools) Template(ctx context.Context, p Pool) (pool.Template, error) {
	img, err := w.catalog.find(ctx, p.Workspace, p.Image)
	if err != nil {
		return pool.Template{}, err
	}
	add := func(ctx context.Context) error { return w.add(ctx, w.freePod(p, img)) }
	return pool.Template{Kind: fingerprint(w.freePod(p, img)), Add: add}, nil
}

func (w pools) freePod(pool Pool, img stored) *corev1.Pod {
	id := "pool-" + strings.ToLower(rand.Text())
	p := w.podSpec(node.Spec{ID: id, Name: id, Holder: sandboxKind + ":", MemoryMiB: pool.MemoryMiB, Region: pool.Region}, img)
	p.Labels = map[string]string{idLabel: id, poolLabel: fingerprint(p)}
	if w.VM != nil {
		p.Labels[vmLabel] = "true"
	}
	p.Spec.Containers[0].Env = append(p.Spec.Containers[0].Env, corev1.EnvVar{Name: podinit.WarmVariable, Value: "1"})
	return p
}

func (w pools) add(ctx context.Context, spec *corev1.Pod) error {
	if err := w.CheckTerm(ctx); err != nil {
		return err
	}
	p, err := w.pods.create(ctx, spec)
	if err == nil { // the next fill must count it
		_, err = w.pods.await(ctx, p, func(*pod) bool { return true })
	}
	return err
}

// Discard implements pool.Runtime. It fails for a pod that has ended by itself, which may happen again.
func (w pools) Discard(ctx context.Context, p *pod) error {
	if p.deleted || !w.withdraw(p) {
		return nil
	}
	err := w.CheckTerm(ctx)
	if err == nil {
		err = w.pods.delete(ctx, p)
	}
	if err == nil && p.ended != "" {
		err = fmt.Errorf("pod %s%s has ended: %s", podPrefix, p.key, p.ended)
	}
	return err
}

// withdraw keeps workloads from taking a pod, and reports whether none has.
func (w pools) withdraw(p *pod) (isFree bool) {
	w.pods.mu.Lock()
	defer w.pods.mu.Unlock()
	w.pods.withdrawn[p.uid] = true
	return w.pods.owners[p.key] == ""
}

func (w pools) isWithdrawn(p *pod) bool {
	w.pods.mu.Lock()
	defer w.pods.mu.Unlock()
	return w.pods.withdrawn[p.uid]
}
