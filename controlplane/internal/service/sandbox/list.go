package sandbox

import (
	"context"
	"slices"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	keep := func(r *resource) bool { return r.Phase != Terminated }
	if req.Query.Get("showTerminated") == "true" {
		keep = nil
	}
	if statuses := req.List.Phases; statuses != nil {
		req.List.Phases = nil
		keep = func(r *resource) bool {
			return slices.ContainsFunc(statuses, func(status string) bool { return strings.EqualFold(status, publicStatus(r)) })
		}
	}
	page, err := s.Resources.List(ctx, req.Workspace, req.List, keep)
	if err != nil {
		return nil, err
	}
	gateway := s.Gateway(req.Base)
	return api.ListOf(page, func(r *resource) Sandbox { return s.render(r, gateway, false) }), nil
}

// external finds the newest sandbox with an external id that has not ended.
func (s *Service) external(ctx context.Context, req *api.Request) (any, error) {
	id := req.Path["externalId"]
	page, err := s.Resources.List(ctx, req.Workspace, kernel.Query{ExternalID: id, Limit: 1},
		func(r *resource) bool { return r.Phase != Terminated && r.Deleted == nil })
	if err != nil {
		return nil, err
	}
	if len(page.Items) == 0 {
		return nil, errs.E("", errs.NotExist, "no sandbox has the external ID "+id, nil)
	}
	return s.render(page.Items[0], s.Gateway(req.Base), false), nil
}
