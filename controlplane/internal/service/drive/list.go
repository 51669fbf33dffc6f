package drive

import (
	"context"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	if err := s.sync(ctx, req.Workspace); err != nil {
		return nil, err
	}
	page, err := s.Drives.List(ctx, req.Workspace, req.List, nil)
	if err != nil {
		return nil, err
	}
	return api.ListOf(page, func(r *resource) Drive { return s.render(req, r) }), nil
}

// external finds the newest drive with an external id.
func (s *Service) external(ctx context.Context, req *api.Request) (any, error) {
	id := req.Path["externalId"]
	page, err := s.Drives.List(ctx, req.Workspace, kernel.Query{ExternalID: id, Limit: 1}, nil)
	if err != nil {
		return nil, err
	}
	if len(page.Items) == 0 {
		return nil, errs.E("", errs.NotExist, "no drive has the external ID "+id, nil)
	}
	r, err := s.get(ctx, req.Workspace, page.Items[0].Name)
	if err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}
