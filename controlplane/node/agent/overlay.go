package agent

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/overlays"
	"agentdrive/internal/keylock"
)

// Overlays gives sandboxes their node.Overlay. All calls can be repeated.
type Overlays interface {
	node.OverlayAgent
	// Prepare runs beside the start of the sandbox, and Attach after both. The volumes of s are attached.
	Prepare(ctx context.Context, s node.Spec) error
	Attach(ctx context.Context, s node.Spec, st node.State) error
	// Failures says, by sandbox, why overlays have failed for good.
	Failures(ctx context.Context, ids ...string) map[string]string
	// Suspend and Release are as in Volumes.
	Suspend(ctx context.Context, id string) error
	Release(ctx context.Context, id string) error
}

var _ node.OverlayAgent = (*Agent)(nil)

// UseOverlays enables node.Spec.Overlay. Call it before any other method.
func (a *Agent) UseOverlays(o Overlays) { a.overlays = o }

// CheckOverlays implements node.OverlayAgent.
func (a *Agent) CheckOverlays() error {
	if a.overlays == nil {
		return node.NoOverlays("its runtime does not support them")
	}
	return a.overlays.CheckOverlays()
}

// KeepsLayers implements node.OverlayAgent.
func (a *Agent) KeepsLayers() bool { return a.overlays != nil && a.overlays.KeepsLayers() }

// FoldOverlay implements node.OverlayAgent.
func (a *Agent) FoldOverlay(ctx context.Context, s node.Spec, f node.Fold) (_ node.Folded, err error) {
	if err := a.CheckOverlays(); err != nil {
		return node.Folded{}, err
	}
	leave, err := a.standby.wake(s.ID, false)
	if err != nil {
		return node.Folded{}, err
	}
	defer leave()
	s.Volumes = slices.DeleteFunc(slices.Clone(s.Volumes), func(v node.VolumeMount) bool { return v.MountPath != "/" })
	if s.Volumes, err = a.volumes.Attach(ctx, s); err != nil { // the sandbox may be suspended
		return node.Folded{}, err
	}
	return a.overlays.FoldOverlay(ctx, s, f)
}

// OverlayChanged implements node.OverlayAgent.
func (a *Agent) OverlayChanged(ctx context.Context, id string, since time.Time) (bool, error) {
	if err := a.CheckOverlays(); err != nil {
		return false, err
	}
	return a.overlays.OverlayChanged(ctx, id, since)
}

// SaveOverlay implements node.OverlayAgent.
func (a *Agent) SaveOverlay(ctx context.Context, id string, w io.Writer) error {
	if err := a.CheckOverlays(); err != nil {
		return err
	}
	return a.overlays.SaveOverlay(ctx, id, w)
}

func (a *Agent) overlayFailures(ctx context.Context, ids ...string) map[string]string {
	if a.overlays == nil {
		return nil
	}
	return a.overlays.Failures(ctx, ids...)
}

// startWithOverlay calls start, and gives the sandbox its overlay if it has one.
func (a *Agent) startWithOverlay(ctx context.Context, s node.Spec, start func(node.Spec) (node.State, error)) (node.State, error) {
	if s.Overlay == nil {
		return start(s)
	}
	if err := a.CheckOverlays(); err != nil {
		return node.State{}, err
	}
	prepared := make(chan error, 1)
	go func() { prepared <- a.overlays.Prepare(ctx, s) }()
	waiting := s
	waiting.Mounts = append(slices.Clip(s.Mounts), s.Overlay.MountPath)
	st, err := start(waiting)
	if err := errors.Join(err, <-prepared); err != nil {
		return st, err
	}
	return st, a.overlays.Attach(ctx, s, st)
}

// OverlayRuntime is a runtime on this host whose sandboxes can have overlays.
type OverlayRuntime interface {
	CheckOverlays() error
	// LayerUsers returns the user namespace that maps the ids of a sandbox's layers.
	LayerUsers(id string) (*os.File, error)
	// WhilePaused calls do while no process of a sandbox runs. With last, the sandbox stays paused if do succeeds.
	WhilePaused(ctx context.Context, id string, last bool, do func() error) error
}

// LocalOverlays implements Overlays for the sandboxes of this host.
type LocalOverlays struct {
	OverlayRuntime
	Manager *overlays.Manager

	busy keylock.Locks[string] // by sandbox; taken before the runtime's lock
}

func rootVolume(s node.Spec) string {
	if i := slices.IndexFunc(s.Volumes, func(v node.VolumeMount) bool { return v.MountPath == "/" }); i >= 0 {
		return s.Volumes[i].Source
	}
	return ""
}

func (l *LocalOverlays) locked(ctx context.Context, id string, do func() error) error {
	unlock, err := l.busy.Lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	return do()
}

// KeepsLayers implements Overlays.
func (*LocalOverlays) KeepsLayers() bool { return true }

// Prepare implements Overlays.
func (l *LocalOverlays) Prepare(ctx context.Context, s node.Spec) error {
	return l.locked(ctx, s.ID, func() error { return l.Manager.Prepare(ctx, s.ID, *s.Overlay, rootVolume(s)) })
}

// Attach implements Overlays.
func (l *LocalOverlays) Attach(ctx context.Context, s node.Spec, st node.State) error {
	users, err := l.LayerUsers(s.ID)
	if err != nil {
		return err
	}
	defer users.Close()
	return l.locked(ctx, s.ID, func() error { return l.Manager.Attach(ctx, s.ID, s.Overlay.MountPath, st.PID, users) })
}

// FoldOverlay implements Overlays.
func (l *LocalOverlays) FoldOverlay(ctx context.Context, s node.Spec, f node.Fold) (out node.Folded, err error) {
	err = l.locked(ctx, s.ID, func() error {
		return l.WhilePaused(ctx, s.ID, f.Last, func() (err error) {
			out, err = l.Manager.Fold(ctx, s.ID, rootVolume(s), f)
			return err
		})
	})
	return out, err
}

// OverlayChanged implements Overlays.
func (l *LocalOverlays) OverlayChanged(_ context.Context, id string, since time.Time) (bool, error) {
	return l.Manager.Changed(id, since), nil
}

// SaveOverlay implements Overlays. The caller has the runtime's lock, which keeps the sandbox from ending.
func (l *LocalOverlays) SaveOverlay(ctx context.Context, id string, w io.Writer) error {
	return l.Manager.Save(ctx, id, w)
}

// Failures implements Overlays.
func (l *LocalOverlays) Failures(ctx context.Context, ids ...string) map[string]string {
	return l.Manager.Failures(ctx, ids...)
}

// Suspend implements Overlays.
func (l *LocalOverlays) Suspend(ctx context.Context, id string) error {
	return l.locked(ctx, id, func() error { return l.Manager.Suspend(ctx, id) })
}

// Release implements Overlays.
func (l *LocalOverlays) Release(ctx context.Context, id string) error {
	return l.locked(ctx, id, func() error { return l.Manager.Release(ctx, id) })
}
