package kube

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
)

// overlayLabel marks a pod that has an overlay of a drive.
const overlayLabel = "agentdrive/overlay"

// mountOverlay comes after the pod has its root and its volumes.
func (b *Backend) mountOverlay(ctx context.Context, p *pod, s node.Spec) error {
	if s.Overlay == nil {
		return nil
	}
	r := b.about(p)
	r.Volumes = volumesOf(s)
	r.Overlay = podhost.Overlay{Mount: *s.Overlay, Restore: s.Overlay.Restore != nil && !hasRootVolume(s)}
	send := func(layer io.Reader) error {
		return b.streamNode(ctx, p.hostIP, podhost.OpOverlay, r, ctl.Stream{Reader: layer})
	}
	err := whileAgentRestarts(ctx, func() error {
		if r.Overlay.Restore {
			return s.Overlay.Restore(ctx, send)
		}
		return send(nil)
	})
	if errs.Is(err, errs.Unsupported) && errs.HintOf(err) == "" { // an agent that knows the operation gives a remedy
		return node.NoOverlays(fmt.Sprintf("the agent of node %s is too old (%v)", p.node, err))
	}
	return err
}

// endOverlay takes a pod that is gone. It frees the base at once, which the node's sweep would do later.
func (b *Backend) endOverlay(ctx context.Context, p *pod) {
	if !p.overlay || p.hostIP == "" {
		return
	}
	if err := b.callNode(ctx, p.hostIP, podhost.OpEndOverlay, podhost.Request{Pod: p.uid}, nil); err != nil {
		b.Log.Warn("cannot release the overlay of a pod; its node will do that", "node", p.node, "err", err)
	}
}

// remoteOverlays implements agent.Overlays. An overlay belongs to a pod, so podRuntime mounts and ends it,
// and remoteVolumes.Check reports its failure. Only a layer on the root volume goes on to the next pod.
type remoteOverlays struct{ *Backend }

func (remoteOverlays) Prepare(context.Context, node.Spec) error              { return nil }
func (remoteOverlays) Attach(context.Context, node.Spec, node.State) error   { return nil }
func (remoteOverlays) Failures(context.Context, ...string) map[string]string { return nil }
func (remoteOverlays) Suspend(context.Context, string) error                 { return nil }
func (remoteOverlays) Release(context.Context, string) error                 { return nil }
func (remoteOverlays) KeepsLayers() bool                                     { return false }

func (o remoteOverlays) CheckOverlays() error {
	switch {
	case o.VM != nil:
		return node.NoOverlays("virtual machines cannot share their node's files")
	case o.GVisor:
		return node.NoOverlays("its pods run under gVisor")
	case o.UserNamespaces:
		return node.NoOverlays("its pods have user namespaces")
	}
	return nil
}

func (o remoteOverlays) OverlayChanged(ctx context.Context, id string, since time.Time) (changed bool, err error) {
	p, _ := o.pods.cached(id)
	if p == nil || p.container == "" || !o.isBooted(p) { // no node is sure to have the layer
		return true, nil
	}
	ctx, cancel := context.WithTimeout(ctx, thawLimit)
	defer cancel()
	err = o.callNode(ctx, p.hostIP, podhost.OpOverlayChanged, podhost.Request{Pod: p.uid, Overlay: podhost.Overlay{Since: since}}, &changed)
	return changed, err
}

func (o remoteOverlays) SaveOverlay(ctx context.Context, id string, w io.Writer) error {
	p, err := o.find(id)
	if err != nil {
		return err
	}
	return o.streamNode(ctx, p.hostIP, podhost.OpSaveOverlay, o.about(p), ctl.Stream{Writer: w})
}

func errLayerEnded() error {
	return errs.E("", errs.NotExist, "the overlay's changes were lost with the pod", nil)
}

func (o remoteOverlays) FoldOverlay(ctx context.Context, s node.Spec, f node.Fold) (node.Folded, error) {
	unlock, err := o.moving.Lock(ctx, s.ID)
	if err != nil {
		return node.Folded{}, err
	}
	defer unlock()
	p, err := o.pods.get(ctx, s.ID)
	if err != nil {
		return node.Folded{}, err
	}
	if !hasRootVolume(s) {
		if p == nil || p.hostIP == "" {
			return node.Folded{}, errLayerEnded()
		}
		return o.foldInPod(ctx, p, s, f)
	}
	placed, err := o.placements.Get(ctx, scope, s.ID)
	switch {
	case errs.Is(err, errs.NotExist):
		return node.Folded{}, errLayerEnded()
	case err != nil:
		return node.Folded{}, err
	case p != nil && p.uid == placed.Spec.Pod:
		return o.foldInPod(ctx, p, s, f)
	}
	return o.foldWithoutPod(ctx, placed.Spec.HostIP, s, f)
}

func (o remoteOverlays) foldInPod(ctx context.Context, p *pod, s node.Spec, f node.Fold) (out node.Folded, err error) {
	if p.container != "" {
		if _, busy := o.saving.LoadOrStore(p.uid, true); busy && !f.Last {
			return out, errs.E("", errs.Busy, "the sandbox is being saved or deleted", nil).WithHint("try again")
		}
		o.saving.Store(p.uid, true) // an earlier attempt may still await its thaw
		defer func() {
			if err != nil || !f.Last {
				err = errors.Join(err, podRuntime(o).Continue(p.id))
			}
		}()
		if err := o.callFreezing(ctx, p, podhost.OpPause, nil); err != nil {
			return out, err
		}
	}
	r := o.about(p)
	r.Volumes, r.Overlay.Fold = volumesOf(s), f
	err = o.callNode(ctx, p.hostIP, podhost.OpFoldOverlay, r, &out)
	return out, err
}

// foldWithoutPod attaches the root volume to a node for the time of a fold. Its placement
// names a pod that does not exist, so the next leader releases it as that of any pod that is gone.
func (o remoteOverlays) foldWithoutPod(ctx context.Context, lastIP string, s node.Spec, f node.Fold) (out node.Folded, err error) {
	volumes := remoteVolumes(o)
	if err := volumes.detach(ctx, s.ID, keepRoot); err != nil {
		return out, err
	}
	ip, status, err := o.anyNode(ctx, lastIP)
	if err != nil {
		return out, err
	}
	var uid [18]byte
	rand.Read(uid[:])
	r := podhost.Request{Pod: fmt.Sprintf("%x", uid), Volumes: volumesOf(s), Overlay: podhost.Overlay{Fold: f}}
	if err := o.placements.SetSpec(ctx, scope, s.ID, placement{r.Pod, ip, status.Host, r.Volumes}); err != nil {
		return out, err
	}
	err = o.callNode(ctx, ip, podhost.OpFoldOverlay, r, &out)
	return out, errors.Join(err, volumes.detach(ctx, s.ID, keepRoot))
}

// anyNode returns the first node that answers, of the preferred one and those that this leader has called.
func (b *Backend) anyNode(ctx context.Context, preferred string) (ip string, status podhost.Status, err error) {
	b.mu.Lock()
	candidates := slices.AppendSeq([]string{preferred}, maps.Keys(b.nodes))
	b.mu.Unlock()
	for _, ip := range slices.DeleteFunc(candidates, func(ip string) bool { return ip == "" }) {
		if status, err = b.nodeStatus(ctx, ip); err == nil {
			return ip, status, nil
		}
	}
	return "", status, errs.E("", errs.Unavailable, "no node can read the sandbox's storage", err)
}
