package sandbox

import (
	"cmp"
	"context"
	"errors"
	"io"
	"reflect"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/statestore"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// copyLimit bounds the time to save a sandbox, or to start one from a snapshot.
const copyLimit = 10 * time.Minute

// Snapshots is the service of snapshots, forks and archives, and the kernel.Reconciler of its Records.
type Snapshots struct {
	Records *kernel.Collection[snapshotSpec, struct{}]

	sandboxes *Service
	agent     node.SavingAgent // nil if the host's agent is none
	store     statestore.Store
	drives    DriveVersions

	mu    sync.Mutex     // leaf
	holds map[string]int // by snapshot ID, the calls in this process that use it
}

// snapshotSpec is stored before anything that it names is made.
type snapshotSpec struct {
	ID        string `json:"id"`
	Source    string `json:"source"`
	SourceUID string `json:"sourceUid"`
	// Internal snapshots serve one fork or archive, and users do not see them.
	Internal   bool              `json:"internal,omitempty"`
	Sandbox    Stored            `json:"sandbox"`
	Mounts     []node.DriveMount `json:"mounts,omitempty"`
	WithDrives bool              `json:"withDrives,omitempty"`

	Ready bool       `json:"ready,omitempty"`
	Saved node.Saved `json:"saved"`
	Bytes int64      `json:"bytes"`
}

// A snapshot's record is named NAME+SOURCE-UID. Its Meta has the name, and the sandbox's labels.
type snapshot = kernel.Resource[snapshotSpec, struct{}]

// NewSnapshots adds snapshots to a service that does not run yet. Without a catalog they are refused.
func NewSnapshots(s *Service, records kernel.Records, catalog *volumes.Catalog, drives DriveVersions) *Snapshots {
	s.snapshots = &Snapshots{
		Records:   kernel.NewCollection[snapshotSpec, struct{}](records, "sandbox-snapshot"),
		sandboxes: s, store: statestore.Store{Catalog: catalog}, drives: drives, holds: map[string]int{},
	}
	s.snapshots.Records.IndexBy(snapshotKeys)
	s.snapshots.agent, _ = s.Agent.(node.SavingAgent)
	return s.snapshots
}

// checkSupported refuses a host that can load neither files nor memory.
func (s *Snapshots) checkSupported() error {
	if s.agent == nil || s.store.Catalog == nil || s.agent.CheckSaved(node.Saved{}) != nil && s.agent.CheckSaved(node.Saved{Memory: true}) != nil {
		return api.NotImplemented("snapshots, forks and archives of sandboxes on this host", "snapshot or fork their drives instead")
	}
	return nil
}

// hold keeps a snapshot from being collected, unless it is deleted already.
func (s *Snapshots) hold(snap *snapshot) (release func()) {
	id := snap.Spec.ID
	add := func(n int) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.holds[id] += n; s.holds[id] == 0 {
			delete(s.holds, id)
		}
	}
	add(1)
	return func() { add(-1) }
}

func (s *Snapshots) held(snap *snapshot) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.holds[snap.Spec.ID] > 0
}

// checkUsable says why no sandbox can start from a held snapshot.
func (s *Snapshots) checkUsable(ctx context.Context, snap *snapshot) error {
	switch now, err := s.Records.Get(ctx, snap.Workspace, snap.Name); {
	case ignoreNotExist(err) != nil:
		return err
	case err != nil || now.UID != snap.UID || now.Deleted != nil:
		return missingSnapshot(snap.Meta.DisplayName)
	case !snap.Spec.Ready:
		return errs.E("", errs.Busy, "snapshot "+snap.Meta.DisplayName+" is still being taken", nil)
	}
	if err := s.checkSupported(); err != nil {
		return err
	}
	if err := s.agent.CheckSaved(snap.Spec.Saved); err != nil {
		return err
	}
	return s.agent.RetainImage(snap.Spec.Saved.Image, snap.Spec.imageOwner())
}

func (s *snapshotSpec) imageOwner() string { return "snapshot-" + s.ID }

func checkRunning(r *resource) error {
	status := publicStatus(r)
	if status == Deployed && r.Status.Build != r.Spec.Build {
		status = Deploying
	}
	if r.Deleted != nil || r.Phase != Deployed || r.Status.Build != r.Spec.Build || r.Spec.Archive.active() {
		return errs.E("", errs.Busy, "sandbox "+r.Name+" is not running: it is "+strings.ToLower(status), nil)
	}
	return nil
}

// plan describes a snapshot of r that is yet to be taken. The default name is its ID.
func (s *Snapshots) plan(ctx context.Context, r *resource, name string, withDrives bool) (_ *snapshot, err error) {
	if err := s.checkSupported(); err != nil {
		return nil, err
	}
	spec := snapshotSpec{ID: kernel.NewUID(), Source: r.Name, SourceUID: r.UID, Sandbox: r.Spec, WithDrives: withDrives}
	spec.Sandbox.Deployment, spec.Sandbox.From, spec.Sandbox.Archive = deployment{}, origin{}, archiveState{}
	spec.Mounts, err = s.agent.DriveMounts(ctx, instance(r, r.Status.Instance))
	name = cmp.Or(name, spec.ID)
	return &snapshot{Workspace: r.Workspace, Name: name + "+" + r.UID, Meta: kernel.Meta{DisplayName: name, Labels: r.Meta.Labels}, Spec: spec}, err
}

// take carries out a plan, which the caller holds. Reconcile collects what a failure leaves.
// A sandbox that is being archived stays paused, because its later changes would be lost.
func (s *Snapshots) take(ctx context.Context, r *resource, snap *snapshot) (err error) {
	ctx, cancel := context.WithTimeout(ctx, copyLimit)
	defer cancel()
	done, _ := s.sandboxes.uses.begin(r.UID)
	defer done()
	if err := s.createRecord(ctx, snap); err != nil {
		return err
	}
	spec, id := &snap.Spec, instance(r, r.Status.Instance)
	var overlayBytes int64
	spec.Bytes, err = s.store.Write(ctx, spec.ID, func(w io.Writer) (err error) {
		var unfrozen string
		spec.Saved, err = s.agent.Save(ctx, id, w, r.Spec.Archive.active(), func() error {
			mounts, err := s.agent.DriveMounts(ctx, id)
			if err != nil || !reflect.DeepEqual(mounts, spec.Mounts) {
				return errs.E("", errs.Busy, "the drives of sandbox "+r.Name+" were mounted or unmounted meanwhile", err).WithHint("try again")
			}
			if overlayBytes, err = s.captureOverlay(ctx, snap, id); err != nil {
				return err
			}
			unfrozen, err = s.captureStorage(ctx, snap, id)
			return err
		})
		if err != nil {
			return err
		}
		if unfrozen != "" && !spec.Saved.Memory { // a virtual machine freezes its own filesystems
			return errs.E("", errs.Busy, "volume "+unfrozen+" could not be flushed in time", nil).WithHint("try again")
		}
		return s.agent.RetainImage(spec.Saved.Image, spec.imageOwner())
	})
	if err != nil {
		return err
	}
	spec.Ready, spec.Bytes = true, spec.Bytes+overlayBytes
	_, err = s.Records.Update(ctx, snap.Workspace, snap.Name, func(now *snapshot) error {
		if now.UID != snap.UID || now.Deleted != nil {
			return errs.E("", errs.Busy, "the snapshot was deleted while it was taken", nil)
		}
		now.Spec = *spec
		return nil
	})
	return err
}

// createRecord waits for the name of a snapshot that has failed or is being deleted.
func (s *Snapshots) createRecord(ctx context.Context, snap *snapshot) error {
	err := s.Records.Create(ctx, snap)
	if errs.Is(err, errs.Exist) {
		limited, cancel := context.WithTimeout(ctx, deleteLimit)
		defer cancel()
		_, _ = s.Records.Wait(limited, snap.Workspace, snap.Name, func(old *snapshot) bool { return old.Spec.Ready && old.Deleted == nil }) // Create decides
		err = s.Records.Create(ctx, snap)
	}
	if errs.Is(err, errs.Exist) {
		return errs.E("", errs.Exist, "sandbox "+snap.Spec.Source+" already has a snapshot "+snap.Meta.DisplayName, nil).WithHint("choose another name")
	}
	return err
}

// Reconcile collects a deleted, unfinished or internal snapshot once nothing uses it.
func (s *Snapshots) Reconcile(ctx context.Context, snap *snapshot) (time.Time, error) {
	if snap.Spec.Ready && !snap.Spec.Internal && snap.Deleted == nil {
		return time.Time{}, nil
	}
	now := time.Now()
	if s.held(snap) { // first, because a holder stores its reference before it lets go
		return now.Add(drainPoll), nil
	}
	restoring, err := s.sandboxes.Resources.Find(ctx, snap.Workspace, 1, restoreTerm(snap.Name))
	if len(restoring) > 0 || err != nil {
		age := now.Sub(*cmp.Or(snap.Deleted, &snap.Meta.UpdatedAt))
		return now.Add(min(max(age, drainPoll), time.Hour)), err
	}
	if snap.Deleted == nil {
		_, err := s.Records.Update(ctx, snap.Workspace, snap.Name, func(latest *snapshot) error {
			if !latest.Spec.Ready || latest.Spec.Internal {
				latest.Deleted = &now
			}
			return nil
		})
		return now, err
	}
	if s.agent == nil || s.store.Catalog == nil {
		return time.Time{}, s.checkSupported()
	}
	return time.Time{}, errors.Join(s.deleteStorage(ctx, snap), s.deleteOverlay(ctx, snap), s.agent.ReleaseImage(snap.Spec.imageOwner()))
}

func ignoreNotExist(err error) error {
	if errs.Is(err, errs.NotExist) {
		return nil
	}
	return err
}
