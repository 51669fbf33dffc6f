package kube

import (
	"context"
	"errors"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/disks"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// scope takes the place of the workspace in record keys.
const scope = "all"

// placement says where a workload's volumes are attached. It is stored first, so
// that they can be released when the pod, its node and this leader are gone.
type placement struct {
	Pod    string `json:"pod"` // UID
	HostIP string `json:"hostIP"`
	Host   string `json:"host"`
	podhost.Volumes
}

func (b *Backend) attachVolumes(ctx context.Context, p *pod, s node.Spec) error {
	if len(s.Volumes) == 0 {
		return nil
	}
	wanted := podhost.Volumes{Workspace: s.Workspace, Holder: s.Holder, Mounts: s.Volumes}
	if old, err := b.placements.Get(ctx, scope, s.ID); err != nil || old.Spec.Pod != p.uid {
		if err := (remoteVolumes{b}).Release(ctx, s.ID); err != nil {
			return err
		}
		status, err := b.nodeStatus(ctx, p.hostIP)
		if err != nil {
			return err
		}
		record := &kernel.Resource[placement, struct{}]{Workspace: scope, Name: s.ID, Spec: placement{p.uid, p.hostIP, status.Host, wanted}}
		if err := b.placements.Create(ctx, record); err != nil {
			return err
		}
	}
	return b.callNode(ctx, p.hostIP, podhost.OpAttach, podhost.Request{Pod: p.uid, Container: p.container, GVisor: p.gvisor, Volumes: wanted}, nil)
}

// remoteVolumes implements agent.Volumes. Volumes belong to a pod: podRuntime
// attaches them once its node is known, and they are released with it.
type remoteVolumes struct{ *Backend }

func (remoteVolumes) Attach(_ context.Context, s node.Spec) ([]node.VolumeMount, error) {
	return s.Volumes, nil
}

func (v remoteVolumes) Check(_ context.Context, id string) string {
	p, _ := v.pods.cached(id)
	if p == nil {
		return ""
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	n := v.node(p.hostIP)
	// A volume that is still being attached looks like one that has failed.
	if boot := v.boots[p.uid]; !boot.done || n.checked.Before(boot.asked) {
		return ""
	}
	return n.failure[p.uid]
}

func (v remoteVolumes) Suspend(ctx context.Context, id string) error { return v.Release(ctx, id) }
func (v remoteVolumes) Reset(ctx context.Context, id string) error   { return v.Release(ctx, id) }

func (v remoteVolumes) Release(ctx context.Context, id string) error {
	record, err := v.placements.Get(ctx, scope, id)
	if errs.Is(err, errs.NotExist) {
		return nil
	} else if err != nil {
		return err
	}
	err = v.callNode(ctx, record.Spec.HostIP, podhost.OpDetach, podhost.Request{Pod: record.Spec.Pod}, nil)
	if err == nil || errors.Is(err, errNodeLost) { // a node that answers may have been reinstalled
		err = v.fence(ctx, record.Spec)
	}
	if err != nil {
		return err
	}
	return v.placements.Remove(ctx, record)
}

// fence takes the volumes that a node has not released.
func (v remoteVolumes) fence(ctx context.Context, p placement) error {
	for _, m := range p.Mounts {
		ref := volumes.Ref{Workspace: p.Workspace, Name: m.Name}
		if m.EphemeralMiB != 0 {
			ref.Workspace = disks.EphemeralWorkspace(p.Pod)
		}
		found, err := v.Catalog.Get(ctx, ref)
		switch {
		case err != nil:
		case m.EphemeralMiB != 0:
			_, err = v.Catalog.Delete(ctx, ref, true)
		case found.Status.Holder != nil && found.Status.Holder.Name == p.Holder && found.Status.Holder.Host == p.Host:
			v.Log.Warn("fencing a node that has not released its volume", "volume", m.Name, "node", p.Host)
			err = v.Catalog.Release(ctx, ref, found.Status.Holder.Token)
		}
		if err != nil && !errs.Is(err, errs.NotExist) {
			return err
		}
	}
	return nil
}
