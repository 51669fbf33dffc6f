// Package disks attaches block volumes to this host on behalf of workloads.
//
// A volume is mounted at DIR/WORKLOAD-ID/WORKSPACE.NAME. That directory is created
// before the volume and its attachment and removed after them, so it is all the
// state needed to clean up after a crash. An attachment belongs to a workload only
// if it is mounted there or, for a raw one, if the link DIR/WORKSPACE.NAME leads there.
//
// An ephemeral volume is an ordinary volume in the workspace "tmp-WORKLOAD-ID",
// which no user is a member of.
//
// This package is not a supported API.
package disks

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
	"agentdrive/volumes"
	"agentdrive/volumes/attach"
)

const (
	checkTimeout  = 250 * time.Millisecond
	detachTimeout = 2 * time.Minute // the daemon continues, and the caller retries
)

// Manager implements agent.Volumes. Calls for different workloads may be concurrent.
type Manager struct {
	Dir  string       // absolute, without symlinks
	Host *attach.Host // Suspend and Check need no Catalog
	Log  *slog.Logger
	Raw  bool // attach block devices, for virtual machines

	busy keylock.Locks[volumes.Ref]
}

// EphemeralWorkspace holds the ephemeral volumes of a workload.
func EphemeralWorkspace(id string) string { return "tmp-" + id }

func (m *Manager) mountPoint(id string, ref volumes.Ref) string {
	return filepath.Join(m.Dir, id, ref.Workspace+"."+ref.Name)
}

// each calls f for the volumes that a workload has, or has tried to attach.
func (m *Manager) each(id string, f func(volumes.Ref) error) error {
	entries, err := os.ReadDir(filepath.Join(m.Dir, id))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		workspace, name, _ := strings.Cut(e.Name(), ".")
		err = errors.Join(err, f(volumes.Ref{Workspace: workspace, Name: name}))
	}
	return err
}

// lock keeps other workloads from attaching or detaching a volume.
func (m *Manager) lock(ctx context.Context, ref volumes.Ref) (unlock func(), err error) {
	if unlock, err = m.busy.Lock(ctx, ref); err != nil {
		return nil, errs.E("", errs.Busy, "volume "+ref.Name+" is being attached or detached", err)
	}
	return unlock, nil
}

// Attach implements agent.Volumes.
func (m *Manager) Attach(ctx context.Context, s node.Spec) ([]node.VolumeMount, error) {
	return m.AttachAs(ctx, s, s.ID, m.Raw)
}

// AttachAs is Attach for a workload that the other methods know by another ID. Its ephemeral
// volumes outlive the Release of that one, and the caller deletes them. raw takes the place of m.Raw.
func (m *Manager) AttachAs(ctx context.Context, s node.Spec, id string, raw bool) ([]node.VolumeMount, error) {
	// With a fixed order, one of several workloads that race for volumes wins.
	mounts := slices.Clone(s.Volumes)
	slices.SortFunc(mounts, func(a, b node.VolumeMount) int { return strings.Compare(a.Name, b.Name) })
	for i, v := range mounts {
		r := attach.Request{Ref: volumes.Ref{Workspace: s.Workspace, Name: v.Name}, ReadOnly: v.ReadOnly, Tenant: s.Holder}
		if v.EphemeralMiB != 0 {
			r.Workspace = EphemeralWorkspace(s.ID)
		}
		r.Dir = m.mountPoint(id, r.Ref)
		source, err := m.attach(ctx, r, uint64(v.EphemeralMiB)<<20, raw)
		if errs.Is(err, errs.NotExist) || errs.Is(err, errs.Refused) {
			return nil, errs.E("", errs.Invalid, "", err)
		} else if err != nil {
			return nil, err
		}
		mounts[i].Source = source
	}
	return mounts, nil
}

func (m *Manager) attach(ctx context.Context, r attach.Request, ephemeralSize uint64, raw bool) (source string, err error) {
	if r.Tenant == "" { // the volume would be mounted as if for the operator
		return "", errs.E("", errs.Invalid, "a workload with volumes needs a holder name", nil)
	}
	unlock, err := m.lock(ctx, r.Ref)
	if err != nil {
		return "", err
	}
	defer unlock()
	switch a, err := m.Host.Get(r.Ref); {
	case errs.Is(err, errs.NotExist):
		if err := os.MkdirAll(r.Dir, 0o700); err != nil {
			return "", err
		}
	case err != nil:
		return "", err
	case m.place(a) != r.Dir && a.Tenant != "": // also if its daemon has died
		return "", errs.E("", errs.Busy, "volume "+r.Name+" is already attached to "+a.Tenant, nil)
	case m.place(a) != r.Dir:
		return "", errs.E("", errs.Busy, "volume "+r.Name+" is already attached to the host", nil).WithHint("run `agentdrive volume detach`")
	}
	if ephemeralSize != 0 {
		if err := m.ensureEphemeral(ctx, r.Ref, ephemeralSize); err != nil {
			return "", err
		}
	}
	if raw {
		return m.attachRaw(ctx, r)
	}
	_, err = m.Host.Attach(ctx, r)
	return r.Dir, err
}

func (m *Manager) ensureEphemeral(ctx context.Context, ref volumes.Ref, size uint64) error {
	v, err := m.Host.Catalog.Get(ctx, ref)
	if err == nil && v.Phase == volumes.PhaseReady && v.Spec.Size == size {
		return nil
	} else if err == nil { // left by an interrupted start
		_, err = m.Host.Catalog.Delete(ctx, ref, true)
	}
	if err == nil || errs.Is(err, errs.NotExist) {
		_, err = m.Host.Catalog.Create(ctx, ref, volumes.Meta{}, volumes.Spec{Size: size}, nil)
	}
	return err
}

// Check implements agent.Volumes. A daemon that is merely slow has not failed.
func (m *Manager) Check(ctx context.Context, id string) (failure string) {
	err := m.each(id, func(ref volumes.Ref) error {
		switch a, err := m.Host.Get(ref); {
		case err != nil && !errs.Is(err, errs.NotExist):
			return err
		case m.place(a) != m.mountPoint(id, ref):
			failure = "volume " + ref.Name + " was detached"
		case a.Pid == 0:
			failure = "the daemon of volume " + ref.Name + " died"
		default:
			ctx, cancel := context.WithTimeout(ctx, checkTimeout)
			defer cancel()
			if err := m.Host.Check(ctx, ref); errs.Is(err, errs.IO) {
				failure = "volume " + ref.Name + " failed: " + err.Error()
			}
		}
		return nil
	})
	if err != nil {
		m.Log.Warn("cannot check volumes", "workload", id, "err", err)
	}
	return failure
}

// Suspend implements agent.Volumes. It leaves the volume of a dead daemon for
// Attach or Release to free, so that a host can be stopped during an outage.
func (m *Manager) Suspend(ctx context.Context, id string) error {
	offline := &attach.Host{Dir: m.Host.Dir}
	return m.each(id, func(ref volumes.Ref) error { return m.detach(ctx, offline, id, ref) })
}

// Reserve keeps others from changing a workload's persistent volumes after Suspend, until
// Attach or Release.
func (m *Manager) Reserve(ctx context.Context, id string) error {
	return m.each(id, func(ref volumes.Ref) error {
		a, err := m.Host.Get(ref)
		if errs.Is(err, errs.NotExist) {
			return nil
		} else if err != nil || m.place(a) != m.mountPoint(id, ref) || ref.Workspace == EphemeralWorkspace(id) {
			return err
		}
		return m.Host.Catalog.ReserveFor(ctx, ref, a.Token, id)
	})
}

// Release implements agent.Volumes.
func (m *Manager) Release(ctx context.Context, id string) error {
	if err := m.each(id, func(ref volumes.Ref) error { return m.release(ctx, id, ref) }); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(m.Dir, id)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Reset implements agent.Volumes.
func (m *Manager) Reset(ctx context.Context, id string) error {
	return m.each(id, func(ref volumes.Ref) error {
		if ref.Workspace == EphemeralWorkspace(id) && ref.Name == node.RootVolume {
			return m.detach(ctx, m.Host, id, ref)
		}
		return m.release(ctx, id, ref)
	})
}

func (m *Manager) release(ctx context.Context, id string, ref volumes.Ref) error {
	if err := m.detach(ctx, m.Host, id, ref); err != nil {
		return err
	}
	if ref.Workspace == EphemeralWorkspace(id) {
		if _, err := m.Host.Catalog.Delete(ctx, ref, true); err != nil && !errs.Is(err, errs.NotExist) {
			return err
		}
	} else if err := m.Host.Catalog.EndReservation(ctx, ref, id); err != nil {
		return err
	}
	if strings.HasPrefix(ref.Workspace, EphemeralWorkspace("")) {
		if err := m.Host.Forget(ref); err != nil {
			return err
		}
	}
	return os.Remove(m.mountPoint(id, ref))
}

func (m *Manager) detach(ctx context.Context, host *attach.Host, id string, ref volumes.Ref) error {
	ctx, cancel := context.WithTimeout(ctx, detachTimeout)
	defer cancel()
	unlock, err := m.lock(ctx, ref)
	if err != nil {
		return err
	}
	defer unlock()
	a, err := host.Get(ref)
	if err == nil && m.place(a) == m.mountPoint(id, ref) {
		var unclean string
		if unclean, err = host.Detach(ctx, ref, attach.EvenIfBusy); unclean != "" {
			m.Log.Warn("volume was not unmounted cleanly", "workload", id, "volume", ref.Name, "why", unclean)
		}
	}
	if err != nil && !errs.Is(err, errs.NotExist) {
		return err
	} else if host.Catalog == nil { // a dead daemon's attachment remains
		return nil
	}
	return m.disown(ref, m.mountPoint(id, ref))
}
