package sandbox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/internal/worker"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// SandboxOverlay is the public form of a sandbox's overlay.
type SandboxOverlay struct {
	From      string `json:"from" doc:"DRIVE or DRIVE@SNAPSHOT"`
	DrivePath string `json:"drivePath"`
	MountPath string `json:"mountPath"`
	CommitTo  string `json:"commitTo,omitempty" doc:"The fork that gets the changes when the sandbox ends"`
	Discarded bool   `json:"discarded,omitempty" doc:"In the reply to a deletion: the overlay had changes that no commit has taken"`
}

func renderOverlay(o ownfork.Overlay) *SandboxOverlay {
	if !o.Exists() {
		return nil
	}
	out := &SandboxOverlay{From: o.From, DrivePath: o.DrivePath, MountPath: o.MountPath}
	if o.AtEnd != "" {
		out.CommitTo = o.Name
	}
	return out
}

// checkOverlay refuses an overlay that a new sandbox cannot have.
func (s *Service) checkOverlay(ctx context.Context, r *resource) error {
	o := r.Spec.Forks.Overlay
	if !o.Exists() {
		return nil
	}
	if s.Overlays == nil {
		return api.NotImplemented("overlays of drives", "use a fork instead")
	}
	if o.SizeMiB != 0 && r.Spec.StorageMiB != 0 {
		return errs.Invalidf("the overlay's changes are on the sandbox's storage, whose size is their limit; remove %s", node.OverlaySizeLabel)
	}
	for _, v := range r.Spec.Volumes {
		if o.Covers(v.MountPath) {
			return errs.Invalidf("the overlay at %s would hide volume %s; mount the volume elsewhere", o.MountPath, v.Name)
		}
	}
	err := s.Overlays.Check(ctx, identityOf(r, 1), o)
	if errs.Is(err, errs.Unsupported) { // the reply to a creation has no hint, and this one suggests a fork
		return errs.E("", errs.Unsupported, api.PublicText(err), nil)
	}
	return err
}

// checkRecreatable is checkReplaceable for an update, whose new instance would also lose the changes of an overlay.
func checkRecreatable(r *resource) error {
	if o := r.Spec.Forks.Overlay; o.Exists() && r.Status.Instance > 0 {
		return errs.E("", errs.Busy, "this would recreate sandbox "+r.Name+" without the changes of its overlay at "+o.MountPath, nil).
			WithHint("commit them, and create another sandbox with an overlay of that fork")
	}
	return checkReplaceable(r)
}

// describeRecreation begins the event for the restart of a sandbox that has an overlay and no storage.
func (s *Service) describeRecreation() string {
	if host, ok := s.Agent.(node.OverlayAgent); ok && host.KeepsLayers() {
		return "recreated without its files, except those of its overlay: "
	}
	return "recreated without its files, and the uncommitted changes of its overlay were lost: "
}

// startInstance starts the instance of r that spec describes. restore is as in node.Overlay.
func (s *Service) startInstance(
	ctx context.Context, r *resource, spec node.Spec, restore func(context.Context, func(io.Reader) error) error,
) (st node.State, err error) {
	if !r.Spec.Forks.Overlay.Exists() {
		return s.Agent.Start(ctx, spec)
	}
	who := identityOf(r, 0)
	who.ID = spec.ID
	err = s.Overlays.Start(ctx, r.UID, who, r.Spec.Forks.Overlay, func(o *node.Overlay) (err error) {
		spec.Overlay, o.Restore = o, restore
		st, err = s.Agent.Start(ctx, spec)
		return err
	})
	return st, err
}

// overlayInstance describes the instance that has the overlay's changes, for node.OverlayAgent.FoldOverlay.
func overlayInstance(r *resource) node.Spec {
	return node.Spec{ID: instance(r, r.Status.Instance), Workspace: r.Workspace, Holder: holderName(r), Volumes: r.Spec.mounts()}
}

func (s *Service) commit(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.get(ctx, req.Workspace, req.Path["sandboxName"])
	switch {
	case err != nil:
		return nil, err
	case !r.Spec.Forks.Overlay.Exists():
		return nil, errs.Invalidf("sandbox %s has no overlay to commit; create one with --drive-overlay, or the label %s", r.Name, node.OverlayLabel)
	case r.Phase == Terminated || r.Status.Instance == 0:
		return nil, checkRunning(r)
	}
	if err := checkReplaceable(r); err != nil {
		return nil, err
	}
	done, _ := s.uses.begin(r.UID)
	defer done()
	ctx, cancel := context.WithTimeout(ctx, copyLimit)
	defer cancel()
	out, err := s.Overlays.Commit(ctx, req, r.UID, identityOf(r, r.Status.Instance), overlayInstance(r), *req.Body.(*ownfork.Commit))
	if errs.Is(err, errs.NotExist) { // would be taken for an unknown sandbox
		err = errs.E("", errs.Busy, "", err)
	}
	return out, err
}

// discardsChanges reports whether the end of r loses changes of its overlay.
func (s *Service) discardsChanges(ctx context.Context, r *resource) bool {
	o := r.Spec.Forks.Overlay
	if !o.Exists() || o.AtEnd != "" || r.Status.Instance == 0 || r.Phase == Terminated {
		return false
	}
	return r.Phase == Archived || s.Overlays.Uncommitted(ctx, r.Workspace, r.UID, instance(r, r.Status.Instance))
}

// explainEnd completes the reply to a deletion. discarded is the result of discardsChanges before the deletion.
func (s *Service) explainEnd(ctx context.Context, r *resource, out *SandboxOverlay, discarded, ended bool) {
	if out == nil {
		return
	}
	out.Discarded = discarded
	if ended && out.CommitTo != "" && !s.Overlays.HasFork(ctx, r.Workspace, out.CommitTo) { // its base or its layer was gone
		out.CommitTo, out.Discarded = "", r.Status.Instance > 0 && r.Phase != Terminated
	}
}

// deniedOverlay returns errs.Access if a sandbox that has run may no longer read its overlay.
func (s *Service) deniedOverlay(ctx context.Context, r *resource) error {
	o := r.Spec.Forks.Overlay
	o.AtEnd = ""
	if o.Exists() && r.Status.Instance > 0 {
		if err := s.Overlays.Check(ctx, identityOf(r, r.Status.Instance), o); errs.Is(err, errs.Access) {
			return err
		}
	}
	return nil
}

// cancelCommit lets a sandbox end although the commit at its end keeps failing.
func (s *Service) cancelCommit(ctx context.Context, r *resource) (*resource, error) {
	return s.Resources.Update(ctx, r.Workspace, r.Name, func(now *resource) error {
		if now.UID != r.UID {
			return missing(r.Name)
		}
		now.Spec.Forks.Overlay.AtEnd = ""
		return nil
	})
}

func errCommitRefused(r *resource) error {
	return errs.E("", errs.Busy, "sandbox "+r.Name+" cannot end, because its overlay cannot be committed: "+r.Status.CommitRefused, nil).
		WithHint("the commit is retried; to give up the changes, delete the sandbox with discardOverlay=true (--discard-overlay)")
}

// endOrExplain is end, but does not wait for a commit that was refused.
func (s *Service) endOrExplain(ctx context.Context, r *resource) error {
	marked, err := s.markDeleted(ctx, r)
	if err != nil {
		return ignoreNotExist(err)
	}
	now, err := s.Resources.WaitFrom(ctx, marked, func(now *resource) bool {
		return now.UID != r.UID || now.Status.CommitRefused != "" && !now.Status.Committed && now.Spec.Forks.Overlay.AtEnd != ""
	})
	if err != nil || now.UID != r.UID {
		return ignoreNotExist(err)
	}
	return errCommitRefused(now)
}

// settleOverlay comes before the end of r. It makes the commit that r has asked for, or notes that changes are lost.
func (s *Service) settleOverlay(ctx context.Context, r *resource) error {
	o := r.Spec.Forks.Overlay
	if r.Deleted == nil && s.discardsChanges(ctx, r) { // a deletion says so in its reply
		r.Note(kernel.Event{Type: "warning", Message: "discarded the uncommitted changes of the overlay at " + o.MountPath})
	}
	if o.AtEnd == "" || r.Status.Instance == 0 || r.Status.Committed {
		return nil
	}
	defer worker.ReleaseAfter(ctx, time.Second)()
	limited, cancel := context.WithTimeout(ctx, copyLimit)
	defer cancel()
	event := kernel.Event{Type: "commit", Message: "committed the overlay to drive " + o.Name}
	switch err := s.Overlays.CommitAtEnd(limited, r.UID, identityOf(r, r.Status.Instance), overlayInstance(r), o, nil); {
	case errs.Is(err, errs.NotExist):
		event = kernel.Event{Type: "warning", Message: "the overlay was not committed: " + api.PublicText(err)}
	case errs.Is(err, errs.Access), errs.Is(err, errs.Quota), errs.Is(err, errs.NoSpace), errs.Is(err, errs.Exist), errs.Is(err, errs.Invalid):
		r.Status.CommitRefused = api.PublicMessage(err)
		return errors.Join(errCommitRefused(r), s.Resources.Save(ctx, r))
	case err != nil:
		return fmt.Errorf("cannot commit the overlay: %w", err)
	}
	r.Note(event)
	r.Status.Committed = true
	return s.Resources.Save(ctx, r)
}

func (s *Service) releaseOverlay(ctx context.Context, r *resource) error {
	if !r.Spec.Forks.Overlay.Exists() {
		return nil
	}
	return s.Overlays.Release(ctx, r.Workspace, r.UID)
}

// overlayOwner owns the base and the saved layer of a snapshot's overlay.
func (s *snapshotSpec) overlayOwner() string { return s.ID + "-overlay" }

// captureOverlay saves the overlay of a paused instance. A layer on the sandbox's storage is in the fork of that volume.
func (s *Snapshots) captureOverlay(ctx context.Context, snap *snapshot, instance string) (size int64, err error) {
	spec := &snap.Spec
	agent, ok := s.agent.(node.OverlayAgent)
	if !spec.Sandbox.Forks.Overlay.Exists() {
		return 0, nil
	} else if !ok {
		return 0, node.NoOverlays("it cannot run such sandboxes")
	}
	if err := s.sandboxes.Overlays.Share(ctx, snap.Workspace, spec.SourceUID, spec.overlayOwner()); err != nil || spec.Sandbox.StorageMiB != 0 {
		return 0, err
	}
	return s.store.Write(ctx, spec.overlayOwner(), func(w io.Writer) error { return agent.SaveOverlay(ctx, instance, w) })
}

func (s *Snapshots) deleteOverlay(ctx context.Context, snap *snapshot) error {
	if !snap.Spec.Sandbox.Forks.Overlay.Exists() {
		return nil
	}
	if err := s.store.Delete(ctx, snap.Spec.overlayOwner()); err != nil {
		return err
	}
	return s.sandboxes.Overlays.Release(ctx, snap.Workspace, snap.Spec.overlayOwner())
}

// startFrom starts an instance of r from a snapshot.
func (s *Snapshots) startFrom(ctx context.Context, r *resource, snap *snapshot, spec node.Spec) (node.State, error) {
	owner := snap.Spec.overlayOwner()
	// A sandbox that returns from its archive can continue its last commit. One that goes back in time cannot.
	if isArchive := snap.Spec.Internal && snap.Spec.SourceUID == r.UID; r.Spec.Forks.Overlay.Exists() && !isArchive {
		if err := s.sandboxes.Overlays.Share(ctx, r.Workspace, owner, r.UID); err != nil {
			return node.State{}, err
		}
	}
	return s.sandboxes.startInstance(ctx, r, spec, func(ctx context.Context, read func(io.Reader) error) error {
		return s.store.ReadShared(ctx, owner, spec.ID, read)
	})
}
