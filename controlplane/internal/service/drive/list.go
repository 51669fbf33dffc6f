package drive

import (
	"cmp"
	"context"
	"maps"
	"slices"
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
	drives, err := s.Cluster.List(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.syncWith(ctx, req.Workspace, drives, 0); err != nil {
		return nil, err
	}
	query := req.List
	if req.Query.Get("group") != "" {
		if query.Parents, err = s.parents(ctx, req.Workspace); err != nil {
			return nil, err
		}
	}
	page, err := s.Drives.List(ctx, req.Workspace, query, nil)
	if err != nil {
		return nil, err
	}
	parents := query.Parents // finding them reads all drives of the workspace, which only forks need
	if parents == nil && slices.ContainsFunc(page.Items, func(r *resource) bool { return r.Status.Origin.Drive != 0 }) {
		if parents, err = s.parents(ctx, req.Workspace); err != nil {
			return nil, err
		}
	}
	states := s.forkStates(ctx, page.Items, drives)
	return api.ListOf(page, func(r *resource) Drive {
		d := s.render(req, r)
		d.ForkOf, d.ForkState = parents[r.Name].Name, string(states[r.Status.Drive])
		return d
	}), nil
}

// forkStatePatience is how long a listing waits for the states of its forks.
const forkStatePatience = 5 * time.Second

// forkStates returns a state for each fork of a page. It takes their groups from the cluster's drives, since a resource does not follow a move.
func (s *Service) forkStates(ctx context.Context, page []*resource, drives []meta.DriveInfo) map[meta.DriveID]meta.ForkState {
	states := map[meta.DriveID]meta.ForkState{}
	for _, r := range page {
		if r.Status.Drive != 0 && r.Status.Origin.Drive != 0 {
			states[r.Status.Drive] = meta.ForkUnknown
		}
	}
	if len(states) == 0 || s.Meta == nil {
		return states
	}
	ctx, cancel := context.WithTimeout(ctx, forkStatePatience)
	defer cancel()
	forks := slices.DeleteFunc(slices.Clone(drives), func(d meta.DriveInfo) bool { return states[d.ID] == "" })
	checked, _ := s.Meta.ForkStates(ctx, forks) // the others stay unknown
	maps.Copy(states, checked)
	return states
}

// parents returns the parent of each fork, by the fork's name, if that parent is in the workspace.
func (s *Service) parents(ctx context.Context, workspace string) (map[string]kernel.Position, error) {
	drives, origins := map[meta.DriveID]kernel.Position{}, map[string]meta.DriveID{}
	err := s.Drives.Each(ctx, workspace, func(r *resource) error {
		if r.Status.Drive != 0 {
			drives[r.Status.Drive] = kernel.Position{Created: r.Meta.CreatedAt, Name: r.Name}
		}
		origins[r.Name] = r.Status.Origin.Drive
		return nil
	})
	parents := map[string]kernel.Position{}
	for name, origin := range origins {
		if parent, found := drives[origin]; found {
			parents[name] = parent
		}
	}
	return parents, err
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

// sync brings resources and the drives of the cluster together, for a list. It does without
// a group that does not answer, unless that has the drive needed and so its forks.
func (s *Service) sync(ctx context.Context, workspace string, needed meta.DriveID) error {
	drives, err := s.Cluster.List(ctx)
	if err != nil {
		return err
	}
	return s.syncWith(ctx, workspace, drives, needed)
}

// syncWith is sync with the cluster's drives.
func (s *Service) syncWith(ctx context.Context, workspace string, drives []meta.DriveInfo, needed meta.DriveID) error {
	there := make(map[string]meta.DriveInfo, len(drives))
	var neededGroup uint32
	for _, d := range drives {
		there[d.Name] = d
		if d.ID == needed {
			neededGroup = d.Group
		}
	}
	known := map[string]bool{}
	var odd []string // names whose resource does not fit the cluster
	err := s.Drives.Each(ctx, workspace, func(r *resource) error {
		name := s.ClusterName(workspace, r.Name)
		known[name] = true
		if r.Status.Drive == 0 || there[name].ID != r.Status.Drive {
			odd = append(odd, r.Name)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, d := range drives {
		if name, ours := s.nameIn(workspace, d.Name); ours && !known[d.Name] {
			odd = append(odd, name)
		}
	}
	silent := map[uint32]bool{} // groups; each of their drives would cost another wait
	for _, name := range odd {
		d := there[s.ClusterName(workspace, name)]
		if needed != 0 && d.Group == neededGroup {
			_, err = s.get(ctx, workspace, name)
		} else if !silent[d.Group] {
			asking, cancel := context.WithTimeout(ctx, listPatience)
			_, err = s.get(asking, workspace, name)
			silent[d.Group] = err != nil && asking.Err() != nil
			cancel()
		}
		if silent[d.Group] {
			err = s.await(ctx, workspace, name, d)
		}
		if err != nil && !errs.Is(err, errs.NotExist) && !isLost(err) {
			return err
		}
	}
	return nil
}

// await gives a drive of the cluster a resource that lists show, and that build completes.
func (s *Service) await(ctx context.Context, workspace, name string, d meta.DriveInfo) error {
	if ours, err := s.owns(ctx, workspace, name); !ours || d.ID == 0 || !clusterNameForm().MatchString(name) {
		return cmp.Or(err, ctx.Err())
	}
	r := &resource{Workspace: workspace, Name: name, Phase: deploying, Status: State{Awaited: d.ID}}
	r.Spec.Region = s.Regions.Default()
	r.Backdate(time.Unix(0, d.Created))
	if err := s.Drives.Create(ctx, r); !errs.Is(err, errs.Exist) {
		return err
	}
	return nil
}
