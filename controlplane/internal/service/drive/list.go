package drive

import (
	"context"
	"maps"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// listPatience is how long a listing waits for a drive group.
var listPatience = metaclient.GroupPatience

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	query := req.List
	query.Nested = req.Query.Get("group") != ""
	page, err := s.syncedPage(ctx, req.Workspace, query)
	if err == nil && s.doubt(req.Workspace, page.Items) {
		page, err = s.syncedPage(ctx, req.Workspace, query)
	}
	if err != nil {
		return nil, err
	}
	states := s.forkStates(ctx, req.Workspace, page.Items)
	return api.ListOf(page, func(r *resource) Drive {
		d := s.render(req, r)
		d.ForkOf, d.ForkState = page.Parents[r.Name], string(states[r.Status.Drive])
		return d
	}), nil
}

func (s *Service) syncedPage(ctx context.Context, workspace string, query kernel.Query) (kernel.Page[Stored, State], error) {
	if err := s.sync(ctx, workspace, ""); err != nil {
		return kernel.Page[Stored, State]{}, err
	}
	return s.indexed().List(ctx, workspace, query, nil)
}

// forkStatePatience is how long a listing waits for the states of its forks.
const forkStatePatience = 5 * time.Second

// forkStates returns a state for each fork of a page. It takes their groups from the cluster's drives, since a resource does not follow a move.
func (s *Service) forkStates(ctx context.Context, workspace string, page []*resource) map[meta.DriveID]meta.ForkState {
	states := map[meta.DriveID]meta.ForkState{}
	var forks []meta.DriveInfo
	for _, r := range page {
		if r.Status.Drive != 0 && r.Status.Origin.Drive != 0 {
			states[r.Status.Drive] = meta.ForkUnknown
			if d := s.drivesOf(workspace).find(s.ClusterName(workspace, r.Name)); d.ID == r.Status.Drive {
				forks = append(forks, d)
			}
		}
	}
	if len(states) == 0 || s.Meta == nil {
		return states
	}
	ctx, cancel := context.WithTimeout(ctx, forkStatePatience)
	defer cancel()
	checked, _ := s.Meta.ForkStates(ctx, forks) // the others stay unknown
	maps.Copy(states, checked)
	return states
}

// namesByID returns the names of a workspace's drives that exist in the cluster.
func (s *Service) namesByID(ctx context.Context, workspace string) (map[meta.DriveID]string, error) {
	names := map[meta.DriveID]string{}
	return names, s.Drives.Each(ctx, workspace, func(r *resource) error {
		if r.Status.Drive != 0 {
			names[r.Status.Drive] = r.Name
		}
		return nil
	})
}

// external finds the newest drive with an external id.
func (s *Service) external(ctx context.Context, req *api.Request) (any, error) {
	id := req.Path["externalId"]
	page, err := s.indexed().List(ctx, req.Workspace, kernel.Query{ExternalID: id, Limit: 1}, nil)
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
