package mounter

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// Each mount has its own scope at the keeper, with a savedMount.
const (
	mountScope = "mount-"
	keptMount  = "mount"
)

type savedMount struct {
	Mount        Mount
	Space        uint64
	Leaving      bool
	Name         string        // empty from a daemon of an earlier release
	RaisesEvents bool          // likewise
	Workspace    string        // likewise
	Cgroup       procfs.Cgroup // likewise
	Container    container     // likewise
}

func (d *server) save(m *mount, leaving bool) {
	if err := keeper.Save(m.scope, keptMount, savedMount{m.Mount, m.space, leaving, m.name, m.events, m.workspace, m.cgroup, m.container}); err != nil {
		d.cfg.Log.Error("cannot record a mount for the next daemon", "mount", m.name, "err", err)
	}
}

// takeOver continues the mounts of the previous daemon. After an error the process
// must exit, and leave them to the next one.
func (d *server) takeOver(ctx context.Context) (err error) {
	if d.pages, err = openSharedPages(d.cfg); err != nil {
		return err
	}
	var all []*mount
	leaving := map[*mount]bool{}
	for _, name := range d.cfg.Holder.Scopes() {
		if !strings.HasPrefix(name, mountScope) || name == sharedPagesScope {
			continue
		}
		scope := d.cfg.Holder.Scope(name)
		s, err := keeper.Load[savedMount](scope, keptMount)
		if err != nil {
			return err
		} else if s == nil { // it was being set up, and never used
			scope.Drop("")
			continue
		}
		m := &mount{Mount: s.Mount, space: s.Space, cgroup: s.Cgroup, closed: make(chan struct{}), scope: scope, name: cmp.Or(s.Name, s.Mount.Label())}
		m.events, m.workspace, m.container = s.RaisesEvents || s.Mount.Inotify, s.Workspace, s.Container
		all, leaving[m] = append(all, m), s.Leaving
	}
	if err := forEachMount(all, func(m *mount) error { return d.resume(ctx, m) }); err != nil {
		return err
	}
	d.pages.Resume()
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, m := range all {
		if m.tree == nil {
			continue
		}
		b := d.sandboxLocked(m.Sandbox)
		if leaving[m] {
			b.leaving = append(b.leaving, m)
		} else {
			b.mounts[m.At] = m
		}
		d.serving[m.tree.Device()] = m
	}
	for _, m := range all {
		if m.tree == nil {
			continue
		}
		b := d.sandboxes[m.Sandbox]
		for _, h := range m.tree.InheritedHolds() {
			if old := b.nested[h.Label()]; old != nil { // it was being replaced
				go old.hold.Release()
			}
			b.nested[h.Label()] = &nestedPoint{outer: m, hold: h, m: b.mounts[h.Label()]}
		}
		go d.closeWhenUnmounted(b, m)
	}
	return nil
}

// resume serves a mount again. If its connection is gone, m.tree stays nil and
// its buffered writes are stored in the background. m.tree also stays nil if
// its saved state is damaged, which must not take the other mounts down.
func (d *server) resume(ctx context.Context, m *mount) (err error) {
	m.client, err = fuseclient.Open(ctx, d.clientConfig(m, ""))
	if err == nil && kernel.CanTakeOver(m.scope) {
		m.tree, err = kernel.TakeOver(m.client, d.kernelConfig(m))
	} else if err == nil {
		m.client.TakeOver(nil)
		go func() {
			if err := errors.Join(m.client.Close(d.flushCtx), m.client.Lost()); err != nil {
				d.cfg.Log.Error("buffered writes of the previous daemon were lost", "mount", m.name, "err", err)
			}
			m.scope.Drop("")
		}()
	}
	if errs.Is(err, errs.Corrupt) {
		d.cfg.Log.Error("cannot take over a mount; its buffered writes are lost", "mount", m.name, "err", err)
		m.scope.Drop("")
		return nil
	}
	return err
}

// restart replaces the daemon, unless that would disconnect the mounts.
func (d *server) restart(ctx context.Context, replace func() error) error {
	d.mu.Lock()
	var all []*mount
	for _, b := range d.sandboxes {
		for _, m := range b.mounts {
			all = append(all, m)
		}
	}
	d.mu.Unlock()
	err := forEachMount(all, func(m *mount) error {
		if m.scope != nil && !kernel.CanTakeOver(m.scope) {
			return errs.E("restart", errs.Unsupported, "open files would fail, because this kernel is older than Linux 6.9", nil).
				WithHint("use `agentdrive down` and `agentdrive up`")
		}
		return m.flush(ctx)
	})
	if err != nil {
		return err
	}
	return replace()
}
