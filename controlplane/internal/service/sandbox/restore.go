package sandbox

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// origin says that one build of a sandbox starts from a snapshot.
type origin struct {
	Record   string `json:"record"` // the name of the snapshot's record
	Internal bool   `json:"internal,omitempty"`
	Build    int    `json:"build"`
	Force    bool   `json:"force,omitempty"` // roll drives back although others use their files
}

// SandboxRestored is the result of a restore.
type SandboxRestored struct {
	Name         string `json:"name"`
	SnapshotID   string `json:"snapshotId"`
	UndoSnapshot string `json:"undoSnapshot,omitempty" doc:"The snapshot in which each volume and drive that was rolled back keeps its previous state"`
	SavedContents
}

// startFrom asks for a new instance with the state of a snapshot, which the caller holds.
func (s *Stored) startFrom(snap *snapshot) {
	s.Build++
	s.From = origin{Record: snap.Name, Internal: snap.Spec.Internal, Build: s.Build}
}

// awaitsRestore reports whether r still needs the snapshot in its spec.
func awaitsRestore(r *resource) bool {
	from := r.Spec.From
	return from.Record != "" && from.Build == r.Spec.Build && from.Build != r.Status.Restored && r.Phase != Terminated
}

func startFailed(r *resource) bool { return r.Phase == Failed && r.Status.Build == r.Spec.Build }

// checkReplaceable refuses a new instance that would discard saved state.
func checkReplaceable(r *resource) error {
	if status := archiveStatus(r); status != "" {
		return errs.E("", errs.Busy, "sandbox "+r.Name+" is "+strings.ToLower(status), nil).WithHint("unarchive it first")
	}
	if awaitsRestore(r) && !startFailed(r) {
		return errs.E("", errs.Busy, "sandbox "+r.Name+" is starting from a snapshot", nil).WithHint("wait until it runs")
	}
	return nil
}

// change updates the record of r, unless that sandbox has ended.
func (s *Service) change(ctx context.Context, r *resource, change func(*resource) error) (*resource, error) {
	return s.Resources.Update(ctx, r.Workspace, r.Name, func(now *resource) error {
		if now.UID != r.UID || now.Deleted != nil || now.Phase == Terminated {
			return missing(r.Name)
		}
		return change(now)
	})
}

func (s *Snapshots) restore(ctx context.Context, req *api.Request) (any, error) {
	r, snap, err := s.findOfSandbox(ctx, req, req.Path["snapshotId"])
	if err != nil {
		return nil, err
	}
	defer s.hold(snap)()
	if err := s.checkUsable(ctx, snap); err != nil {
		return nil, err
	}
	if err := s.checkRollback(ctx, snap); err != nil {
		return nil, err
	}
	if err := s.sandboxes.checkVolumes(ctx, r); err != nil {
		return nil, err
	}
	force := strings.EqualFold(req.Query.Get("force"), "true")
	if !force {
		if err := s.checkDrivesUnused(ctx, r, snap); err != nil {
			return nil, err
		}
	}
	r, err = s.sandboxes.change(ctx, r, func(r *resource) error {
		if awaitsRestore(r) && !startFailed(r) && r.Spec.From.Record == snap.Name {
			return nil // a repeated request
		}
		if err := checkReplaceable(r); err != nil {
			return err
		}
		if err := supersedeDeployment(r); err != nil {
			return err
		}
		then := snap.Spec.Sandbox
		if !slices.Equal(r.Spec.Volumes, then.Volumes) {
			return errs.E("", errs.Busy, "sandbox "+r.Name+" has other volumes than at the snapshot", nil).WithHint("fork the snapshot instead")
		}
		r.Spec.Image, r.Spec.Memory, r.Spec.StorageMiB = then.Image, then.Memory, then.StorageMiB
		r.Spec.startFrom(snap)
		r.Spec.From.Force = force
		return nil
	})
	if err == nil {
		r, err = s.sandboxes.ready(ctx, r, false)
	}
	if err != nil {
		return nil, err
	}
	if r.Phase == Failed {
		return nil, errs.E("", errs.Busy, "the sandbox failed to start: "+r.Status.Reason, nil).WithHint("the snapshot is kept; restore it again")
	}
	return SandboxRestored{r.Name, snap.Spec.ID, r.Status.Undo, snap.Spec.contents()}, nil
}

// startRestored replaces r's instance by one with the state of its snapshot. After an
// interruption it starts over: no request has reached the new instance.
func (s *Snapshots) startRestored(ctx context.Context, r *resource) error {
	if startFailed(r) {
		return nil
	}
	r.Phase = Deploying
	if err := s.sandboxes.Resources.Save(ctx, r); err != nil {
		return err
	}
	if err := s.clear(ctx, r); err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, copyLimit)
	defer cancel()
	go s.sandboxes.unwanted(limited, *r, cancel)
	st, err := s.launch(limited, r)
	if err != nil {
		if errors.Is(limited.Err(), context.Canceled) {
			return err
		}
		if errs.Is(err, errs.NotExist) { // would be taken for an unknown image
			err = errs.E("", errs.Invalid, "", err)
		}
		return errors.Join(s.clear(ctx, r), s.sandboxes.fail(ctx, r, err))
	}
	markStarted(r, r.Status.Instance+1, st)
	r.Status.Restored, r.Status.LastUsed = r.Spec.Build, time.Now().UTC()
	if err := s.sandboxes.Resources.Save(ctx, r); err != nil {
		return err
	}
	s.sandboxes.live.add(r)
	return s.releaseOrigin(ctx, r)
}

// clear deletes r's instances, and what an unfinished start has made.
func (s *Snapshots) clear(ctx context.Context, r *resource) error {
	if err := s.sandboxes.stop(ctx, r, s.sandboxes.Agent.Delete); err != nil {
		return err
	}
	return s.discardStorage(ctx, r)
}

func (s *Snapshots) launch(ctx context.Context, r *resource) (st node.State, err error) {
	snap, err := s.Records.Get(ctx, r.Workspace, r.Spec.From.Record)
	if err != nil {
		return st, err
	}
	if err := s.checkSupported(); err != nil {
		return st, err
	}
	spec, err := s.sandboxes.nodeSpec(r, r.Status.Instance+1)
	if err != nil {
		return st, err
	}
	if err := s.agent.CheckSaved(snap.Spec.Saved); err != nil {
		return st, err
	}
	if err := s.sandboxes.confirmSource(ctx, r); err != nil {
		return st, err
	}
	spec.Replaces = ""
	spec.From = &node.Origin{Saved: snap.Spec.Saved, Read: func(ctx context.Context, read func(io.Reader) error) error {
		return s.store.ReadShared(ctx, snap.Spec.ID, spec.ID, read)
	}}
	r.Status.Undo = ""
	if spec.From.Drives, err = s.prepareStorage(ctx, r, snap); err != nil {
		return st, err
	}
	what := "snapshot " + snap.Meta.DisplayName
	if snap.Spec.Internal {
		what = "the saved state"
	}
	r.Note(kernel.Event{Type: "restore", Status: Deploying, Message: "starting from " + what + " of sandbox " + snap.Spec.Source})
	if st, err = s.startFrom(ctx, r, snap, spec); err == nil && r.Status.Undo != "" {
		if err := s.pruneUndos(ctx, snap); err != nil {
			r.Note(kernel.Event{Type: "error", Message: "cannot delete the snapshot of an earlier restore: " + api.PublicText(err)})
		}
	}
	return st, err
}

// releaseOrigin has an internal snapshot collected soon after r stops needing it.
func (s *Snapshots) releaseOrigin(ctx context.Context, r *resource) error {
	if !r.Spec.From.Internal {
		return nil
	}
	_, err := s.Records.MarkDeleted(ctx, r.Workspace, r.Spec.From.Record)
	return ignoreNotExist(err)
}
