package podhost

import (
	"context"
	"io"
	"slices"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Operations on the overlay of a pod, whose UID is its ID at overlays.Manager.
const (
	OpOverlay        = "overlay"         // mounts Overlay.Mount into a pod that has not booted
	OpFoldOverlay    = "fold-overlay"    // -> node.Folded; the pod is paused, or does not run
	OpOverlayChanged = "overlay-changed" // -> as node.OverlayAgent
	OpSaveOverlay    = "save-overlay"    // writes the layer of a paused pod to a stream
	OpEndOverlay     = "end-overlay"     // releases the overlay of a pod that has ended; so does OpDetach
)

// Overlay has the arguments of those operations. The layer is on the volume at / if Request.Volumes has one.
type Overlay struct {
	Mount   node.Overlay `json:",omitzero"`
	Restore bool         `json:",omitempty"` // fill the layer from the stream
	Fold    node.Fold    `json:",omitzero"`
	Since   time.Time    `json:",omitzero"`
}

// withLayer calls do while nothing else uses or releases the pod's overlay. volume is as for overlays.Manager.Prepare.
func (a *Agent) withLayer(ctx context.Context, r Request, do func(volume string) error) error {
	unlock, err := a.layers.Lock(ctx, r.Pod)
	if err != nil {
		return err
	}
	defer unlock()
	volumes, err := a.attachToNode(ctx, r)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(volumes, isRoot); i >= 0 {
		return do(volumes[i].Source)
	}
	return do("")
}

func (a *Agent) mountOverlay(ctx context.Context, c container) error {
	if _, err := c.group(); err != nil {
		return node.NoOverlays("it has no cgroup v2 to pause a pod for a commit")
	}
	o := c.Overlay.Mount
	if c.Overlay.Restore {
		stream, err := streamOf(ctx)
		if err != nil {
			return err
		}
		o.Restore = func(_ context.Context, read func(io.Reader) error) error { return read(stream) }
	}
	return a.withLayer(ctx, c.Request, func(volume string) error {
		if err := a.Overlays.Prepare(ctx, c.Pod, o, volume); err != nil {
			return err
		}
		return a.Overlays.Attach(ctx, c.Pod, o.MountPath, c.pid, nil)
	})
}

func (a *Agent) foldOverlay(ctx context.Context, c container) (out node.Folded, err error) {
	err = a.withLayer(ctx, c.Request, func(volume string) (err error) {
		out, err = a.Overlays.Fold(ctx, c.Pod, volume, c.Overlay.Fold)
		return err
	})
	if err != nil || c.pid == 0 {
		return out, err
	}
	group, err := c.group()
	if err != nil {
		return out, errs.E("", errs.Busy, "the sandbox ended during the commit", nil).WithHint("try again")
	}
	if frozen, err := group.Frozen(); !frozen { // a new leader thaws all pods
		return out, errs.E("", errs.Busy, "the sandbox continued during the commit", err).WithHint("try again")
	}
	return out, nil
}

func (a *Agent) saveOverlay(ctx context.Context, r Request) error {
	stream, err := streamOf(ctx)
	if err != nil {
		return err
	}
	return a.withLayer(ctx, r, func(string) error { return a.Overlays.Save(ctx, r.Pod, stream) })
}

func (a *Agent) endOverlay(ctx context.Context, pod string) error {
	return a.withLayer(ctx, Request{Pod: pod}, func(string) error { return a.Overlays.Release(ctx, pod) })
}
