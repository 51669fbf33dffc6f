package kube

import (
	"context"
	"errors"
	"slices"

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
	Pod    string `json:"pod"` // UID; "" if they wait for the next one
	HostIP string `json:"hostIP"`
	Host   string `json:"host"`
	podhost.Volumes
}

func (p placement) refOf(id string, m node.VolumeMount) volumes.Ref {
	if m.EphemeralMiB != 0 {
		return volumes.Ref{Workspace: disks.EphemeralWorkspace(id), Name: m.Name}
	}
	return volumes.Ref{Workspace: p.Workspace, Name: m.Name}
}

func volumesOf(s node.Spec) podhost.Volumes {
	return podhost.Volumes{Workspace: s.Workspace, Holder: s.Holder, Mounts: s.Volumes, Owner: s.ID}
}

// placeVolumes takes a workload's volumes from its previous pod, and notes the new one.
func (b *Backend) placeVolumes(ctx context.Context, p *pod, s node.Spec) error {
	if len(s.Volumes) == 0 {
		return nil
	}
	if old, err := b.placements.Get(ctx, scope, s.ID); err == nil && old.Spec.Pod == p.uid {
		return nil
	} else if err != nil && !errs.Is(err, errs.NotExist) { // Suspend could take them from this pod
		return err
	}
	keep := keepRoot
	if s.From != nil && s.From.Memory {
		keep = keepAll
	}
	if err := (remoteVolumes{b}).detach(ctx, s.ID, keep); err != nil {
		return err
	}
	status, err := b.nodeStatus(ctx, p.hostIP)
	if err != nil {
		return err
	}
	return b.placements.SetSpec(ctx, scope, s.ID, placement{p.uid, p.hostIP, status.Host, volumesOf(s)})
}

func (b *Backend) attachVolumes(ctx context.Context, p *pod, s node.Spec) error {
	if len(s.Volumes) == 0 {
		return nil
	}
	r := b.about(p)
	r.Volumes = volumesOf(s)
	return b.callNode(ctx, p.hostIP, podhost.OpAttach, r, nil)
}

// remoteVolumes implements agent.Volumes. Volumes belong to a pod: podRuntime
// attaches them once its node is known, and they are released with it. Of the ephemeral
// ones, only node.RootVolume goes on to the workload's next pod, unless that continues its memory.
type remoteVolumes struct{ *Backend }

func (remoteVolumes) Attach(_ context.Context, s node.Spec) ([]node.VolumeMount, error) {
	return s.Volumes, nil
}

func (v remoteVolumes) Check(_ context.Context, id string) string {
	p, _ := v.pods.cached(id)
	if p == nil || v.hibernations.has(id) {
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

// keeping says which volumes wait for a workload's next pod.
type keeping int

const (
	keepNone keeping = iota
	keepRoot
	keepAll // unchanged, as saved memory needs them
)

func (v remoteVolumes) Suspend(ctx context.Context, id string) error {
	if v.hibernations.has(id) {
		return v.end(ctx, id, keepAll)
	}
	return v.end(ctx, id, keepRoot)
}

func (v remoteVolumes) Reset(ctx context.Context, id string) error {
	return v.end(ctx, id, keepRoot)
}
func (v remoteVolumes) Release(ctx context.Context, id string) error {
	return v.end(ctx, id, keepNone)
}

func (v remoteVolumes) end(ctx context.Context, id string, keep keeping) error {
	unlock, err := v.moving.Lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	return v.detach(ctx, id, keep)
}

// detach needs the workload's lock in Backend.moving.
func (v remoteVolumes) detach(ctx context.Context, id string, keep keeping) error {
	record, err := v.placements.Get(ctx, scope, id)
	if errs.Is(err, errs.NotExist) {
		return nil
	} else if err != nil {
		return err
	}
	p := record.Spec
	if keep == keepAll {
		if p.Pod == "" {
			return nil
		} else if err := v.reserve(ctx, id, p); err != nil {
			return err
		}
	}
	if p.Pod != "" {
		err := v.callNode(ctx, p.HostIP, podhost.OpDetach, podhost.Request{Pod: p.Pod}, nil)
		if err != nil && !errors.Is(err, errNodeLost) {
			return err
		}
	}
	var kept []node.VolumeMount
	for _, m := range p.Mounts { // a node that answers may have been reinstalled
		switch ref := p.refOf(id, m); {
		case keep == keepAll || keep == keepRoot && m.EphemeralMiB != 0 && m.Name == node.RootVolume:
			kept, err = append(kept, m), v.fence(ctx, p, ref)
		case m.EphemeralMiB == 0:
			err = errors.Join(v.fence(ctx, p, ref), v.Catalog.EndReservation(ctx, ref, id))
		default:
			err = v.deleteEphemeral(ctx, m.Name, id, p.Pod)
		}
		if err != nil {
			return err
		}
	}
	if len(kept) == 0 {
		return v.placements.Remove(ctx, record)
	}
	return v.placements.SetSpec(ctx, scope, id, placement{HostIP: p.HostIP, Volumes: podhost.Volumes{Workspace: p.Workspace, Mounts: kept}})
}

// reserve keeps others from the persistent volumes that a workload is about to release.
func (v remoteVolumes) reserve(ctx context.Context, id string, p placement) error {
	for _, m := range p.Mounts {
		ref := p.refOf(id, m)
		holder, err := v.holderOf(ctx, p, ref)
		if holder != nil && m.EphemeralMiB == 0 {
			err = v.Catalog.ReserveFor(ctx, ref, holder.Token, id)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// deleteEphemeral tries each owner, because agents up to release 5fe0fb56 name the volumes after the pod.
func (v remoteVolumes) deleteEphemeral(ctx context.Context, name string, owners ...string) error {
	for _, owner := range slices.DeleteFunc(owners, func(o string) bool { return o == "" }) {
		_, err := v.Catalog.Delete(ctx, volumes.Ref{Workspace: disks.EphemeralWorkspace(owner), Name: name}, true)
		if err != nil && !errs.Is(err, errs.NotExist) {
			return err
		}
	}
	return nil
}

// holderOf returns nil unless a volume is attached as p says.
func (v remoteVolumes) holderOf(ctx context.Context, p placement, ref volumes.Ref) (*volumes.Holder, error) {
	found, err := v.Catalog.Get(ctx, ref)
	if errs.Is(err, errs.NotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	if h := found.Status.Holder; h != nil && h.Name == p.Holder && h.Host == p.Host {
		return h, nil
	}
	return nil, nil
}

// fence takes a volume that a node has not released.
func (v remoteVolumes) fence(ctx context.Context, p placement, ref volumes.Ref) error {
	holder, err := v.holderOf(ctx, p, ref)
	if holder != nil {
		v.Log.Warn("fencing a node that has not released its volume", "volume", ref.Name, "node", p.Host)
		err = v.Catalog.Release(ctx, ref, holder.Token)
	}
	if errs.Is(err, errs.NotExist) {
		return nil
	}
	return err
}
