package kube

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
)

const sandboxKind = "sandbox"

var _ node.Saver = podRuntime{}

func isRootVolume(m node.VolumeMount) bool { return m.MountPath == "/" }

func hasRootVolume(s node.Spec) bool { return slices.ContainsFunc(s.Volumes, isRootVolume) }

func needsOwnRoot(s node.Spec) bool { return s.From != nil || hasRootVolume(s) }

func (b *Backend) getsOwnRoot(s node.Spec) bool {
	return b.hasOwnRoots() && (kindOf(s) == sandboxKind || needsOwnRoot(s))
}

// replaceRoot gives a pod a podhost.Root. If only a later snapshot would need one, it returns a failure as for node.State.Weaker.
func (b *Backend) replaceRoot(ctx context.Context, p *pod, s node.Spec) (weaker []string, err error) {
	if !b.getsOwnRoot(s) {
		return nil, nil
	}
	r := b.about(p)
	r.Volumes, r.Root.Restore = volumesOf(s), s.From != nil && !hasRootVolume(s)
	if p.pool != "" {
		r.Root.Hostname = strings.ToLower(s.Name)
	}
	send := func(files io.Reader) error {
		return b.streamNode(ctx, p.hostIP, podhost.OpRoot, r, ctl.Stream{Reader: files})
	}
	err = whileAgentRestarts(ctx, func() error {
		if r.Root.Restore {
			return s.From.Read(ctx, send)
		}
		return send(nil)
	})
	if !errs.Is(err, errs.Unsupported) {
		return nil, err
	} else if needsOwnRoot(s) { // a sandbox whose files are on a volume must not fail for good
		return nil, errs.E("", errs.Unavailable, "on node "+p.node+": "+err.Error(), nil).WithHint(errs.HintOf(err))
	}
	if p.pool != "" {
		weaker = []string{"may have the host name of its pool's pod"}
	}
	return append(weaker, "cannot be snapshotted, forked or archived: "+err.Error()), nil
}

// imageOf returns the very image of a saved sandbox, whose name may stand for another one by now.
func (b *Backend) imageOf(ctx context.Context, s node.Spec) (stored, error) {
	if s.From != nil {
		return stored{Image: s.From.Config, Source: s.From.Image}, nil
	}
	return b.catalog.find(ctx, s.Workspace, s.Image)
}

// CheckSaved implements node.Saver. Saved.Image is a reference by digest.
func (r podRuntime) CheckSaved(s node.Saved) error {
	switch {
	case !r.hasOwnRoots():
		return errs.E("", errs.Unsupported, "sandboxes cannot be saved under gVisor or with userNamespaces", nil)
	case s.Image != "" && !strings.Contains(s.Image, "@"):
		return errs.E("", errs.Unsupported, "the state was saved on a single host, and pods cannot start from it", nil)
	case s.Memory && r.VM == nil:
		return errs.E("", errs.Unsupported, "the saved state is that of a virtual machine", nil).WithHint("set workloads.vm.enabled")
	case !s.Memory && r.VM != nil:
		return errs.E("", errs.Unsupported, "the saved state is that of a container", nil).WithHint("start it in a cluster without workloads.vm")
	}
	return nil
}

// Save implements node.Saver.
func (r podRuntime) Save(ctx context.Context, id string, w io.Writer, last bool, paused func() error) (_ node.Saved, err error) {
	p, err := r.find(id)
	if err != nil || p.ended != "" || !r.isBooted(p) {
		return node.Saved{}, errs.E("", errs.Busy, "the sandbox is not running", err)
	}
	img, err := r.catalog.describe(ctx, p.image)
	if err != nil {
		return node.Saved{}, err
	}
	if _, busy := r.saving.LoadOrStore(p.uid, true); busy {
		return node.Saved{}, errs.E("", errs.Busy, "the sandbox is being saved", nil).WithHint("try again")
	}
	defer func() {
		if err != nil || !last {
			err = errors.Join(err, r.Continue(id))
		}
	}()
	if err := r.callFreezing(ctx, p, podhost.OpPause, nil); err != nil {
		return node.Saved{}, err
	}
	if err := paused(); err != nil {
		return node.Saved{}, err
	}
	request := r.about(p)
	request.Machine.Last = last
	return node.Saved{Memory: p.vm, Image: img.Source, Config: img.Image}, r.streamNode(ctx, p.hostIP, podhost.OpSave, request, ctl.Stream{Writer: w})
}

// Continue implements node.Saver. If it fails, supervise goes on trying.
func (r podRuntime) Continue(id string) error {
	p, _ := r.pods.cached(id)
	if p == nil || !r.saving.CompareAndSwap(p.uid, true, false) {
		return nil
	}
	err := r.Thaw(id)
	if err == nil {
		r.saving.Delete(p.uid)
	}
	return err
}

// describe returns the image that a pod runs.
func (c *catalog) describe(ctx context.Context, source string) (stored, error) {
	all, err := c.all(ctx)
	if i := slices.IndexFunc(all, func(img stored) bool { return img.Source == source }); i >= 0 {
		return all[i], nil
	} else if err != nil {
		return stored{}, err
	}
	img, _, err := c.from.Describe(ctx, source, source) // its tag has moved on
	return stored{Image: img, Source: source}, err
}

// Retain implements node.ImageRetainer. Nothing is deleted from a registry.
func (*catalog) Retain(string, string) (string, error) { return "", nil }

// Release implements node.ImageRetainer.
func (*catalog) Release(string) error { return nil }
