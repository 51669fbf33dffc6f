package sandbox

import (
	"context"
	"net/http"

	"agentdrive/controlplane/internal/slots"
	"agentdrive/internal/errs"
)

// Hold implements slots.Holder.
func (s *Service) Hold(ctx context.Context, t slots.Target) (slots.Held, error) {
	a, err := s.reach(ctx, t.Workspace, t.Name)
	if err != nil {
		return slots.Held{}, err
	} else if t.UID != "" && t.UID != a.uid {
		return slots.Held{}, missing(t.Name)
	}
	done, err := s.admit(a)
	return slots.Held{Instance: slots.Instance{ID: a.id}, Release: done, Retired: func() bool {
		now, _ := s.live.find(t.Workspace, t.Name)
		return now != a
	}}, err
}

// Follower is the gateway backend in a replica that does not lead. Its Service only reads records.
type Follower struct {
	*Service
	Slots *slots.Client
}

// Serve implements gateway.Backend.
func (f Follower) Serve(workspace, name string, w http.ResponseWriter, r *http.Request) error {
	return f.ServeUID(workspace, name, "", w, r)
}

// ServeUID is as for a Service.
func (f Follower) ServeUID(workspace, name, uid string, w http.ResponseWriter, r *http.Request) error {
	if !f.Slots.Passes(r) {
		slots.Forward(r)
		return nil
	}
	found, err := f.Resources.Get(r.Context(), workspace, name)
	if errs.Is(err, errs.NotExist) {
		return missing(name)
	} else if err != nil {
		return err
	}
	t := slots.Target{Kind: "sandboxes", Workspace: workspace, Name: name, UID: uid, Record: found.Revision, Once: found.Deleted != nil}
	return f.Slots.Serve(t, r, func(string) http.ResponseWriter { return w })
}
