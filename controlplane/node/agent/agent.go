// Package agent is the agent of a host: it joins the runtime of sandboxes with
// the drives in them, and answers for both.
//
// This package is not a supported API.
package agent

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"

	"agentdrive/controlplane/node"
	"agentdrive/internal/broadcast"
)

// Drives are the drives in sandboxes; package drives has them.
type Drives interface {
	node.Drives
	// Admit makes a sandbox known before drives are mounted into it.
	Admit(s node.Spec) error
	// Expected lists the paths at which Inherit and Restore will mount drives.
	Expected(ctx context.Context, s node.Spec) ([]string, error)
	// Inherit hands the drives of a suspended sandbox on to the one that takes its
	// place.
	Inherit(ctx context.Context, old, heir string) error
	// Restore mounts what should be mounted in a sandbox that was started again.
	Restore(ctx context.Context, sandbox string) error
}

// Images lists what sandboxes can be made of.
type Images interface {
	Images(ctx context.Context) ([]node.Image, error)
}

// Agent implements node.Agent.
type Agent struct {
	runtime node.Runtime
	drives  Drives
	volumes Volumes
	images  Images
	proxy   *proxy
	feeds   Feeds            // nil: watches hear of this sandbox's own writes only
	mounted broadcast.Signal // notified when drives were mounted or unmounted
	standby *standby

	overlays Overlays      // nil if the host has none
	machines node.Machines // nil if the runtime has none
}

var _ node.Agent = (*Agent)(nil)

// New joins the parts.
func New(r node.Runtime, d Drives, i Images) *Agent {
	freezer, _ := r.(node.Freezer)
	a := &Agent{runtime: r, drives: d, volumes: noVolumes{}, images: i, standby: &standby{freezer: freezer, gates: map[string]*gate{}}}
	a.proxy = newProxy(func(ctx context.Context, id string) (net.Conn, error) { return r.Dial(ctx, id) })
	a.machines, _ = r.(node.Machines)
	a.standby.thaw, a.standby.log = a.thaw, slog.Default()
	return a
}

// Follow has watches of mounted drives tell what anybody does there. It must be
// called before requests are served.
func (a *Agent) Follow(f Feeds) { a.feeds = f }

// Start implements node.Agent. One that has ended is started again, without its
// files but with its drives. A sandbox in which a drive lacks that should be
// there has not started: it would write to the folder beneath.
func (a *Agent) Start(ctx context.Context, s node.Spec) (node.State, error) {
	if s.Overlay != nil && len(a.overlayFailures(ctx, s.ID)) > 0 { // an overlay cannot change its layers
		if err := a.Suspend(ctx, s.ID); err != nil {
			return node.State{}, err
		}
	}
	var err error
	if s.Volumes, err = a.attachVolumes(ctx, s); err != nil {
		return node.State{}, err
	}
	remembered, err := a.drives.Expected(ctx, s)
	if err != nil {
		return node.State{}, err
	}
	s.Mounts = append(remembered, s.Mounts...)
	admitted := make(chan error, 1)
	go func() { admitted <- a.drives.Admit(s) }()
	st, err := a.startWithOverlay(ctx, s, func(s node.Spec) (node.State, error) {
		st, err := a.runtime.Start(ctx, s)
		if err == nil && st.Phase == node.Failed { // it ran before, and has ended
			if err = a.deleteSandbox(ctx, s.ID); err == nil {
				st, err = a.runtime.Start(ctx, s)
			}
		}
		return st, err
	})
	if err := errors.Join(err, <-admitted); err != nil {
		return st, err
	}
	if s.Replaces != "" {
		if err := a.drives.Inherit(ctx, s.Replaces, s.ID); err != nil {
			return st, err
		}
	}
	if err := a.drives.Restore(ctx, s.ID); err != nil {
		return st, err
	}
	if s.From != nil && s.From.Memory || a.InStandby(s.ID) { // it has waited for its drives, or its previous pod was frozen
		leave, err := a.standby.wake(s.ID, true)
		if err != nil {
			return st, err
		}
		leave()
	}
	return st, a.announceMounts(ctx, s.ID, remembered...)
}

// Delete implements node.Agent. It fails and deletes nothing while what the
// sandbox has written cannot be brought to its drives.
func (a *Agent) Delete(ctx context.Context, id string) error {
	return a.end(ctx, id, a.drives.Release, Overlays.Release, a.volumes.Release)
}

// Suspend implements node.Agent; it fails as Delete does.
func (a *Agent) Suspend(ctx context.Context, id string) error {
	return a.end(ctx, id, a.drives.Suspend, Overlays.Suspend, a.volumes.Suspend)
}

// ending is a step of Delete or Suspend.
type ending = func(ctx context.Context, id string) error

func (a *Agent) end(ctx context.Context, id string, unmount ending, endOverlay func(Overlays, context.Context, string) error, detach ending) error {
	if err := a.disallowStandby(id); err != nil {
		return err
	}
	if err := unmount(ctx, id); err != nil {
		return err
	}
	if err := a.deleteSandbox(ctx, id); err != nil {
		return err
	}
	err := unmount(ctx, id) // what files that were still open had
	if a.overlays != nil {
		err = errors.Join(err, endOverlay(a.overlays, ctx, id))
	}
	return errors.Join(err, detach(ctx, id))
}

func (a *Agent) deleteSandbox(ctx context.Context, id string) error {
	if err := a.disallowStandby(id); err != nil {
		return err
	}
	defer a.standby.forget(id)
	return a.runtime.Delete(ctx, id)
}

// List implements node.Agent.
func (a *Agent) List(ctx context.Context) ([]node.State, error) {
	states, err := a.runtime.List(ctx)
	var ids []string
	for _, st := range states {
		if st.Phase == node.Running {
			ids = append(ids, st.ID)
		}
	}
	overlays := a.overlayFailures(ctx, ids...)
	for i, st := range states {
		if st.Phase != node.Running || st.Isolation == node.IsolationVM && st.PID == 0 { // a hibernated one survives its attachments
			continue
		}
		if st.Isolation == node.IsolationVM {
			go a.maintainGuest(ctx, st.ID) // a guest must not hold up the list
		}
		if failure := cmp.Or(a.volumes.Check(ctx, st.ID), overlays[st.ID]); failure != "" {
			states[i].Phase, states[i].Reason = node.Failed, failure
		}
	}
	return states, err
}

// Images implements node.Agent.
func (a *Agent) Images(ctx context.Context) ([]node.Image, error) { return a.images.Images(ctx) }
