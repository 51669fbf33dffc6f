package kube

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"slices"
	"syscall"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const (
	// evictionLimit is how long an evicted pod waits for its virtual machine to be hibernated.
	evictionLimit = 10 * time.Minute
	// signalGrace is how long an evicted workload that cannot hibernate has after its SIGTERM.
	signalGrace = 10 * time.Second
)

var _ node.Machines = podRuntime{}

func (r podRuntime) convertImage(ctx context.Context, p *pod) error {
	request := r.about(p)
	request.Machine.Image = p.image
	err := whileAgentRestarts(ctx, func() error { return r.callNode(ctx, p.hostIP, podhost.OpImage, request, nil) })
	if errs.Is(err, errs.Timeout) {
		return errs.E("", errs.Unavailable, "node "+p.node+" is still converting the image; try again", nil)
	}
	return blameNode(p, err)
}

func blameNode(p *pod, err error) error {
	if errs.Is(err, errs.Mismatch) {
		return unfitNode{err, p.node}
	}
	return err
}

// startMachine leaves a guest frozen that starts from saved memory.
func (r podRuntime) startMachine(ctx context.Context, p *pod, s node.Spec) (weaker []string, err error) {
	request := r.about(p)
	request.Volumes, request.Machine.Image, request.Machine.Spec = volumesOf(s), p.image, s
	var reply bytes.Buffer
	send := func(memory io.Reader) error {
		return r.streamNode(ctx, p.hostIP, podhost.OpStart, request, ctl.Stream{Reader: memory, Writer: &reply})
	}
	if s.From == nil {
		err = send(nil)
	} else {
		r.frozen.Store(p.uid, true)
		request.Machine.Restore, request.Machine.Own = true, s.From.Own
		err = s.From.Read(ctx, send)
	}
	if errs.Is(err, errs.Timeout) {
		return nil, errs.E("", errs.Timeout, "its virtual machine did not start in time on node "+p.node, err)
	} else if err != nil {
		return nil, blameNode(p, err)
	}
	err = json.Unmarshal(reply.Bytes(), &weaker)
	return weaker, err
}

// endMachine spares a pod the rest of its grace period. Otherwise the kubelet ends the machine with the pod's cgroup.
func (r podRuntime) endMachine(ctx context.Context, p *pod) {
	if !p.vm || p.hostIP == "" {
		return
	}
	if err := r.callNode(ctx, p.hostIP, podhost.OpEnd, r.about(p), nil); err != nil {
		r.Log.Warn("cannot end a virtual machine", "pod", podPrefix+p.key, "node", p.node, "err", err)
	}
}

// IsVM implements node.Machines.
func (r podRuntime) IsVM(id string) bool {
	p, _ := r.pods.cached(id)
	return p != nil && p.vm || r.hibernations.has(id)
}

// GrowVolumes implements node.Machines. Each node does that by itself.
func (podRuntime) GrowVolumes(context.Context, string) error { return nil }

// Hibernation implements node.Machines.
func (r podRuntime) Hibernation(id string) *node.Hibernation {
	if h := r.hibernations.get(id); h != nil {
		return &h.Hibernation.Hibernation
	}
	return nil
}

// Hibernate implements node.Machines. It leaves the pod to tend.
func (r podRuntime) Hibernate(ctx context.Context, id string) (bool, error) {
	if r.hibernations.has(id) {
		return true, nil
	}
	p, _ := r.pods.cached(id)
	if p == nil || !p.vm || p.container == "" || !r.isBooted(p) {
		return false, nil
	}
	var h *podhost.Hibernation
	if err := r.callFreezing(ctx, p, podhost.OpHibernate, &h); err != nil || h == nil {
		return false, err
	}
	if rules, known := r.hibernations.rules.Load(id); known {
		h.HasRules = rules.(*node.Egress) != nil
	}
	err := r.hibernations.add(ctx, hibernated{*h, p.image})
	return err == nil, err
}

// Revive implements node.Machines. As a fork does, the guest gets new drive tokens. A failure leaves its pod to tend.
func (r podRuntime) Revive(ctx context.Context, id string, _ []node.VolumeMount) error {
	h, unlock := r.hibernations.lock(id)
	defer unlock()
	if h == nil {
		return nil
	}
	s := h.Spec
	s.From = &node.Origin{
		Saved: node.Saved{Memory: true, Image: h.Image}, Own: true,
		Read: func(ctx context.Context, read func(io.Reader) error) error { return r.Memories.Read(ctx, id, read) },
	}
	if rules, known := r.hibernations.rules.Load(id); known {
		s.Egress = rules.(*node.Egress)
	} else if h.HasRules {
		return errs.E("", errs.Unavailable, "its network rules are not in force yet; try again", nil)
	}
	if err := r.leavePod(ctx, id); err != nil {
		return err
	}
	if _, err := r.place(ctx, s); err != nil {
		return err
	}
	if err := r.Drives.Restore(ctx, id); err != nil {
		return err
	}
	if err := r.hibernations.remove(ctx, id); err != nil {
		return err
	}
	_ = r.Memories.Delete(ctx, id) // or it goes with the sandbox, or with the next hibernation
	return nil
}

// tend removes the pod of a hibernated sandbox, and takes a machine out of a pod that is evicted.
func (r podRuntime) tend(ctx context.Context, p *pod) {
	var err error
	if r.hibernations.has(p.id) {
		err = r.vacate(ctx, p.id)
	} else if r.mustLeave(p) {
		err = r.evacuate(ctx, p)
	}
	if err != nil && ctx.Err() == nil {
		r.Log.Warn("cannot take a virtual machine out of its pod; will retry", "pod", podPrefix+p.key, "node", p.node, "err", err)
	}
}

func (r podRuntime) vacate(ctx context.Context, id string) error {
	h, unlock := r.hibernations.lock(id)
	defer unlock()
	if h == nil {
		return nil
	}
	return r.leavePod(ctx, id)
}

// leavePod reserves a hibernated sandbox's volumes first, because a node releases those of a pod that has gone.
func (r podRuntime) leavePod(ctx context.Context, id string) error {
	record, err := r.placements.Get(ctx, scope, id)
	if err == nil {
		err = remoteVolumes(r).reserve(ctx, id, record.Spec)
	}
	if err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	if err := r.removePod(ctx, id); err != nil {
		return err
	}
	return remoteVolumes(r).Suspend(ctx, id)
}

// mustLeave is also true if the node has saved the machine's memory, and no leader has recorded that.
func (r podRuntime) mustLeave(p *pod) bool {
	now, _ := r.pods.cached(p.id)
	if _, saving := r.saving.Load(p.uid); saving || now == nil || now.uid != p.uid || !r.isBooted(p) || !r.agentAnswers(p.hostIP) {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Now().Before(now.graceEnds) || slices.Contains(r.node(p.hostIP).hibernated, p.uid)
}

// evacuate ends a workload that cannot hibernate as its container would be ended, and flushes its drives.
func (r podRuntime) evacuate(ctx context.Context, p *pod) error {
	ctx, cancel := context.WithTimeout(ctx, evictionLimit)
	defer cancel()
	if cannot, err := r.Move(ctx, p.id, func() bool { return r.mustLeave(p) }); !cannot {
		return err
	}
	deadline := time.Now().Add(min(signalGrace, time.Until(p.graceEnds)/2)) // the rest is for the flush
	for sig := syscall.SIGTERM; ; sig = 0 {
		left, err := r.Agent.Signal(p.id, sig)
		if err != nil || left == 0 || time.Now().After(deadline) || retry.Sleep(ctx, 100*time.Millisecond) != nil {
			break
		}
	}
	r.flushed.Store(p.uid, true)
	if err := r.Drives.Suspend(ctx, p.id); err != nil { // it waits for a mount in flight
		return err
	}
	return r.callNode(ctx, p.hostIP, podhost.OpEnd, r.about(p), nil)
}
