package sandbox

import (
	"context"
	"errors"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// archiveWait is how long a request waits for the outcome. Clients poll after that.
const archiveWait = 20 * time.Second

// archiveState is the progress of an archive, whose data is the snapshot in Stored.From.
type archiveState struct {
	Requested time.Time `json:"requested,omitzero"`
	Saved     time.Time `json:"saved,omitzero"`
	Recalled  time.Time `json:"recalled,omitzero"` // when unarchiving began
	Bytes     int64     `json:"bytes,omitempty"`
	Memory    bool      `json:"memory,omitempty"`
	Failure   string    `json:"failure,omitempty"` // of the last request
}

// SandboxArchive is the public form of an archive.
type SandboxArchive struct {
	StartedAt        string `json:"startedAt"`
	CreatedAt        string `json:"createdAt,omitempty"`
	RestoreStartedAt string `json:"restoreStartedAt,omitempty"`
	Size             int64  `json:"size" doc:"Compressed bytes, without volumes"`
	IncludesMemory   bool   `json:"includesMemory" doc:"false: files only"`
}

func (a archiveState) active() bool { return !a.Requested.IsZero() }

func (a archiveState) public() *SandboxArchive {
	if !a.active() {
		return nil
	}
	return &SandboxArchive{object.Time(a.Requested), object.Time(a.Saved), object.Time(a.Recalled), a.Bytes, a.Memory}
}

// archiveStatus is "" for a sandbox without an archive.
func archiveStatus(r *resource) string {
	switch a := r.Spec.Archive; {
	case !a.active() || r.Deleted != nil || r.Phase == Terminated:
		return ""
	case !a.Recalled.IsZero():
		return Unarchiving
	case r.Phase == Archived:
		return Archived
	}
	return Archiving
}

func (s *Snapshots) archive(ctx context.Context, req *api.Request) (any, error) {
	return s.requestArchiveStep(ctx, req, Archiving, func(r *resource) error {
		err := s.checkSupported()
		if err == nil {
			err = checkRunning(r)
		}
		if err == nil && r.Spec.Forks.Overlay.AtEnd != "" {
			err = errs.Invalidf("an archived sandbox could not commit its overlay when it ends; set the label %s to false first", node.OverlayCommitLabel)
		}
		if err == nil {
			err = supersedeDeployment(r)
		}
		r.Spec.Archive = archiveState{Requested: time.Now().UTC()}
		return err
	})
}

func (s *Snapshots) unarchive(ctx context.Context, req *api.Request) (any, error) {
	return s.requestArchiveStep(ctx, req, Unarchiving, func(r *resource) error {
		if archiveStatus(r) != Archived {
			return errs.E("", errs.Busy, "sandbox "+r.Name+" is not archived", nil)
		}
		if err := s.checkSupported(); err != nil {
			return err
		}
		r.Spec.Archive.Recalled, r.Spec.Archive.Failure = time.Now().UTC(), ""
		return s.agent.CheckSaved(node.Saved{Memory: r.Spec.Archive.Memory})
	})
}

// requestArchiveStep begins a step unless it is under way, and waits a while for its end.
func (s *Snapshots) requestArchiveStep(ctx context.Context, req *api.Request, step string, begin func(*resource) error) (any, error) {
	r, err := s.sandboxes.get(ctx, req.Workspace, req.Path["sandboxName"])
	if err != nil {
		return nil, err
	}
	r, err = s.sandboxes.change(ctx, r, func(r *resource) error {
		if archiveStatus(r) == step {
			return nil
		}
		return begin(r)
	})
	if err != nil {
		return nil, err
	}
	limited, cancel := context.WithTimeout(ctx, archiveWait)
	defer cancel()
	switch now, err := s.sandboxes.Resources.Wait(limited, r.Workspace, r.Name, func(now *resource) bool { return archiveStatus(now) != step }); {
	case err != nil && limited.Err() != nil:
	case err != nil:
		return nil, err
	case now.UID != r.UID || now.Deleted != nil:
		return nil, missing(r.Name)
	case now.Spec.Archive.Failure != "":
		return nil, errs.E("", errs.Busy, now.Spec.Archive.Failure, nil)
	default:
		r = now
	}
	return s.sandboxes.render(r, s.sandboxes.Gateway(req.Base), false), nil
}

// reconcileArchive takes the next step for a sandbox that has or wants an archive.
func (s *Snapshots) reconcileArchive(ctx context.Context, r *resource) error {
	next := r.Spec.Archive
	switch {
	case next.Saved.IsZero():
		err := s.saveArchive(ctx, r)
		if err == nil {
			return s.sandboxes.stop(ctx, r, s.sandboxes.Agent.Delete)
		}
		if s.agent != nil {
			err = errors.Join(err, s.agent.Continue(instance(r, r.Status.Instance)))
		}
		if ctx.Err() != nil {
			return err
		}
		next = archiveState{Failure: "the sandbox was not archived: " + api.PublicText(err)}
	case next.Recalled.IsZero():
		if r.Phase == Archived {
			return nil
		}
		if err := s.clear(ctx, r); err != nil {
			return err
		}
		r.Phase = Archived
		r.Note(kernel.Event{Type: "archive", Status: Archived, Message: "archived"})
		return nil
	case awaitsRestore(r):
		if err := s.startRestored(ctx, r); err != nil {
			return err
		}
		if r.Phase != Failed {
			return s.reconcileArchive(ctx, r)
		}
		r.Phase, next.Recalled, next.Failure = Archived, time.Time{}, "the sandbox stays archived: "+r.Status.Reason
	default:
		next = archiveState{}
	}
	_, err := s.sandboxes.change(ctx, r, func(now *resource) error {
		if now.Spec.Archive.Saved.Equal(r.Spec.Archive.Saved) { // else it was saved, and only the reply was lost
			now.Spec.Archive, now.Phase = next, r.Phase
		}
		return nil
	})
	if next.Failure != "" {
		r.Note(kernel.Event{Type: "archive", Status: r.Phase, Message: next.Failure})
	}
	return err
}

func (s *Snapshots) saveArchive(ctx context.Context, r *resource) error {
	s.sandboxes.live.remove(r) // later writes would be lost
	snap, err := s.plan(ctx, r, "", false)
	if err != nil {
		return err
	}
	snap.Spec.Internal = true
	defer s.hold(snap)()
	if err := s.take(ctx, r, snap); err != nil {
		return err
	}
	_, err = s.sandboxes.change(ctx, r, func(now *resource) error {
		a := &now.Spec.Archive
		a.Saved, a.Bytes, a.Memory = time.Now().UTC(), snap.Spec.Bytes, snap.Spec.Saved.Memory
		now.Spec.startFrom(snap)
		return nil
	})
	return err
}
