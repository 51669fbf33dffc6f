package agent

import (
	"context"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

const transferLimit = 10 * time.Minute // for saving or loading a sandbox's memory

// UseHibernation moves the memory of virtual machines to the cluster after delay in
// standby. It must be called before requests are served.
func (a *Agent) UseHibernation(delay time.Duration) { a.standby.hibernateAfter = delay }

// hibernation returns nil unless the sandbox is hibernated.
func (a *Agent) hibernation(id string) *node.Hibernation {
	if a.machines == nil {
		return nil
	}
	return a.machines.Hibernation(id)
}

func (a *Agent) isVM(id string) bool { return a.machines != nil && a.machines.IsVM(id) }

// thaw needs the lock of the sandbox's gate.
func (a *Agent) thaw(id string) error {
	if h := a.hibernation(id); h != nil {
		ctx, cancel := context.WithTimeout(context.Background(), transferLimit)
		defer cancel()
		volumes, err := a.reattach(ctx, h.Spec)
		if err == nil {
			err = a.machines.Revive(ctx, id, volumes)
		}
		if err != nil {
			return err
		}
	}
	if err := a.standby.freezer.Thaw(id); err != nil || a.hibernation(id) == nil {
		return err
	}
	return errs.E("", errs.Unavailable, "its virtual machine ended while it woke; its saved memory is kept", nil)
}

// reattach loses nothing by replacing a failed attachment: hibernation has flushed it.
func (a *Agent) reattach(ctx context.Context, s node.Spec) ([]node.VolumeMount, error) {
	if a.CheckSaved(node.Saved{Memory: true}) != nil {
		return nil, errs.E("", errs.Unsupported, "its saved memory is kept, but needs a host with --sandbox-runtime vm, or workloads.vm on Kubernetes", nil)
	}
	if a.volumes.Check(ctx, s.ID) != "" {
		if err := a.volumes.Suspend(ctx, s.ID); err != nil {
			return nil, err
		}
	}
	return a.volumes.Attach(ctx, s)
}

// volumeReserver is implemented by the Volumes of a host that has virtual machines.
type volumeReserver interface {
	Reserve(ctx context.Context, id string) error
}

// detachHibernated ends the daemons of a hibernated sandbox's volumes. It reserves them first,
// because a change would make the saved memory unusable.
func (a *Agent) detachHibernated(ctx context.Context, id string) error {
	if r, ok := a.volumes.(volumeReserver); ok {
		if err := r.Reserve(ctx, id); err != nil {
			return err
		}
	}
	return a.volumes.Suspend(ctx, id)
}

// hibernateIfDue runs on the timer of a frozen gate, with its lock.
func (a *Agent) hibernateIfDue(id string, g *gate) {
	delay := a.standby.hibernateAfter
	if delay == 0 || !a.isVM(id) {
		return
	} else if wait := time.Until(g.frozenAt.Add(delay)); wait > 0 {
		g.timer.Reset(wait)
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), transferLimit)
	defer cancel()
	saved, err := a.machines.Hibernate(ctx, id)
	if err == nil && saved {
		err = a.detachHibernated(ctx, id)
	}
	if err != nil {
		a.standby.log.Warn("cannot hibernate a sandbox; will retry", "sandbox", id, "err", err)
		g.timer.Reset(max(delay, time.Minute))
	}
}

// Shelve implements node.Shelver. Requests fail until the next AllowStandby.
func (a *Agent) Shelve(ctx context.Context, id string) error {
	g := a.standby.gate(id)
	if g == nil || !a.isVM(id) {
		return a.Suspend(ctx, id)
	}
	g.mu.Lock()
	saved, err := a.machines.Hibernate(ctx, id)
	frozen, _ := a.standby.freezer.Frozen(id) // false if it is gone
	g.frozen.Store(frozen)
	g.shelved = saved
	g.allowing.Store(false)
	g.mu.Unlock()
	switch {
	case err != nil:
		return err
	case saved:
		return a.detachHibernated(ctx, id)
	}
	return a.Suspend(ctx, id)
}

// Move hibernates a virtual machine, and wakes it again unless it was in standby. Requests wait
// meanwhile. It does nothing unless due, which it calls when no other move or wake is under way.
// It reports a workload that cannot hibernate.
func (a *Agent) Move(ctx context.Context, id string, due func() bool) (cannot bool, _ error) {
	g := a.standby.gate(id)
	if g == nil {
		return false, nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !due() {
		return false, nil
	}
	saved, err := a.machines.Hibernate(ctx, id)
	frozen, _ := a.standby.freezer.Frozen(id) // false if it is gone
	g.frozen.Store(frozen)
	a.unshelve(id, g)
	return err == nil && !saved, err
}

// unshelve wakes a hibernated sandbox that was not in standby. For another, it completes a
// hibernation that a crash may have interrupted. It needs the gate's lock.
func (a *Agent) unshelve(id string, g *gate) {
	g.shelved = false
	h := a.hibernation(id)
	if h == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var err error
	if h.WasAwake {
		err = a.standby.thawLocked(id, g)
	} else {
		err = a.detachHibernated(ctx, id)
	}
	if err != nil {
		a.standby.log.Warn("cannot take up a hibernated sandbox", "sandbox", id, "err", err)
	}
}

func (a *Agent) growVolumes(ctx context.Context, id string) {
	if a.machines == nil {
		return
	}
	if err := a.machines.GrowVolumes(ctx, id); err != nil {
		a.standby.log.Warn("cannot grow the volumes of a virtual machine", "sandbox", id, "err", err)
	}
}

// clockSyncer is implemented by a Runtime whose guests have clocks of their own.
type clockSyncer interface {
	SyncClock(ctx context.Context, id string) error
}

// maintainGuest passes changes of the host on to a virtual machine.
func (a *Agent) maintainGuest(ctx context.Context, id string) {
	a.growVolumes(ctx, id)
	if s, ok := a.runtime.(clockSyncer); ok {
		if err := s.SyncClock(ctx, id); err != nil {
			a.standby.log.Warn("cannot correct the clock of a virtual machine", "sandbox", id, "err", err)
		}
	}
}
