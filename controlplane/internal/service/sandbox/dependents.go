package sandbox

import (
	"context"
	"errors"
	"net/http"
)

// UID identifies the current life of a sandbox, for the resources that belong to
// it. It returns errs.NotExist once the sandbox is deleted or has expired.
func (s *Service) UID(ctx context.Context, workspace, name string) (string, error) {
	r, err := s.get(ctx, workspace, name)
	if err != nil {
		return "", err
	}
	if r.Deleted != nil || r.Phase == Terminated {
		return "", missing(name)
	}
	return r.UID, nil
}

// ServeUID is Serve, but never reaches a later sandbox with the same name.
func (s *Service) ServeUID(workspace, name, uid string, w http.ResponseWriter, r *http.Request) error {
	a, err := s.reach(r.Context(), workspace, name)
	if err != nil {
		return err
	}
	if a.uid != uid {
		return missing(name)
	}
	return s.serve(a, w, r)
}

func (s *Service) removeDependents(ctx context.Context, r *resource) (err error) {
	for _, remove := range s.Ended {
		err = errors.Join(err, remove(ctx, r.UID))
	}
	return err
}
