package serving

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/secrets"
	"agentdrive/controlplane/internal/upload"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	all, one, title := "/"+s.Kind+"s", "/"+s.Kind+"s/{name}", strings.ToUpper(s.Kind[:1])+s.Kind[1:]
	uploads := []api.Param{upload.Param}
	return []api.Route{
		{Method: http.MethodGet, Path: all, ID: "List" + title + "s", Doc: "List " + s.Kind + "s.", Reply: Deployment{}, Paged: api.Pages, Do: s.list,
			Query: []api.Param{{
				Name: "status", Doc: "Only these statuses", Many: true, Enum: []string{
					deploy.Uploading, deploy.Building, deploying, deployed, failed, deactivated, deleting,
				},
			}}},
		{
			Method: http.MethodPost, Path: all, ID: "Create" + title, Doc: "Start the first deployment.",
			Body: Deployment{}, Reply: Deployment{}, Do: s.create, Query: uploads,
		},
		{Method: http.MethodGet, Path: one, ID: "Get" + title, Doc: "Get the status and the active revision.", Reply: Deployment{}, Do: s.get,
			Access: api.Deployed,
			Query:  []api.Param{{Name: "show_secrets", Enum: []string{"true", "false"}, Doc: "true is refused: secrets are never returned"}}},
		{
			Method: http.MethodPut, Path: one, ID: "Update" + title,
			Doc:  "Deploy a new revision, or move traffic between revisions.",
			Body: Deployment{}, Reply: Deployment{}, Do: s.update, Query: uploads,
		},
		{Method: http.MethodDelete, Path: one, ID: "Delete" + title, Doc: "Delete the " + s.Kind + " and its logs.", Reply: Deployment{}, Do: s.delete},
		{
			Method: http.MethodGet, Path: one + "/revisions", ID: "List" + title + "Revisions",
			Doc: "List revisions, newest first.", Reply: RevisionMetadata{}, Paged: api.BareArray, Do: s.revisions,
		},
	}
}

// prepare validates the request against r, and only then starts its build, if any.
func (s *Service) prepare(ctx context.Context, req *api.Request, r *resource) (buildID string, err error) {
	if err := s.apply(ctx, req, r); err != nil {
		return "", err
	}
	if upload.Requested(req) {
		return s.Builds.Begin(ctx, req, s.target(r))
	}
	rev := r.Spec.Revisions[len(r.Spec.Revisions)-1]
	if rev.Image != "" {
		return "", nil
	}
	source, err := s.Catalog.Source(rev.Recipe)
	if err != nil {
		return "", err
	}
	return s.Builds.BeginWith(ctx, s.target(r), source)
}

func (s *Service) create(ctx context.Context, req *api.Request) (any, error) {
	defer s.Paths.lock(req)()
	r := &resource{Workspace: req.Workspace, Name: req.Body.(*Deployment).Metadata.Name}
	if err := object.CheckName(s.Kind, r.Name); err != nil {
		return nil, err
	}
	unlock, err := s.creating.Lock(ctx, [2]string{r.Workspace, r.Name})
	if err != nil {
		return nil, err
	}
	defer unlock()
	_, err = s.resources.Get(ctx, r.Workspace, r.Name)
	if err == nil {
		return nil, errs.E("", errs.Exist, s.Kind+" "+r.Name+" already exists", nil)
	} else if !errs.Is(err, errs.NotExist) {
		return nil, err
	}
	if r.Spec.BuildID, err = s.prepare(ctx, req, r); err != nil {
		return nil, err
	}
	defer s.aliases.stale.Store(true)
	if err := s.resources.Create(ctx, r); err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

func (s *Service) update(ctx context.Context, req *api.Request) (any, error) {
	defer s.Paths.lock(req)()
	r, err := s.resources.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, err
	}
	if name := req.Body.(*Deployment).Metadata.Name; name != "" && name != r.Name {
		return nil, errs.Invalidf("cannot rename %s %s", s.Kind, r.Name)
	}
	buildID, err := s.prepare(ctx, req, r)
	if err != nil {
		return nil, err
	}
	defer s.aliases.stale.Store(true)
	r, err = s.resources.Update(ctx, r.Workspace, r.Name, func(r *resource) error {
		err := s.apply(ctx, req, r)
		r.Spec.BuildID = buildID
		return err
	})
	if err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

func (s *Service) get(ctx context.Context, req *api.Request) (any, error) {
	if strings.EqualFold(req.Query.Get("show_secrets"), "true") {
		return nil, api.NotImplemented("show_secrets", "secrets of "+s.Kind+"s are never returned")
	}
	r, err := s.resources.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	statuses := req.List.Phases
	req.List.Phases = nil
	page, err := s.resources.List(ctx, req.Workspace, req.List, func(r *resource) bool {
		return statuses == nil || slices.ContainsFunc(statuses, func(want string) bool { return strings.EqualFold(want, status(r)) })
	})
	return api.ListOf(page, func(r *resource) Deployment { return s.render(req, r) }), err
}

func (s *Service) delete(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.resources.MarkDeleted(ctx, req.Workspace, req.Path["name"])
	s.aliases.stale.Store(true)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	// Usually the name and volumes are free on return. The deletion continues either way.
	_, _ = s.resources.Wait(ctx, r.Workspace, r.Name, func(now *resource) bool { return now.UID != r.UID })
	return s.render(req, r), nil
}

func (s *Service) revisions(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.resources.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, err
	}
	list, route := []RevisionMetadata{}, r.Status.Routing
	share := map[string]int{route.Active: 100 - route.Percent, route.Canary: route.Percent}
	for _, rev := range slices.Backward(r.Spec.Revisions) {
		if rev.Image != "" {
			list = append(list, RevisionMetadata{
				ID: rev.ID, Active: rev.ID == route.Active, Canary: rev.ID == route.Canary, PreviousActive: rev.ID == r.Status.Previous,
				TrafficPercent: share[rev.ID], CreatedAt: object.Time(rev.CreatedAt), CreatedBy: rev.CreatedBy,
			})
		}
	}
	return list, nil
}

func status(r *resource) string {
	switch {
	case r.Deleted != nil:
		return deleting
	case !rollingOut(r):
		return r.Phase
	case r.Spec.BuildID == "":
		return deploying
	case r.Phase == deploy.Building:
		return r.Phase
	}
	return deploy.Uploading
}

func (s *Service) render(req *api.Request, r *resource) Deployment {
	route := current(r)
	rev := r.Spec.revision(route.Active)
	meta := r.Meta
	meta.Labels = rev.Labels
	out := Deployment{
		Metadata: object.MetadataOf(r.Workspace, r.Name, meta), Status: status(r), Events: object.Events(r.Events),
		Spec: DeploymentSpec{
			Enabled: new(!r.Spec.Disabled), Public: &route.Public, Region: r.Spec.Region, Volumes: workload.RenderVolumes(rev.Volumes), Drives: rev.Drives,
			Runtime:  DeploymentRuntime{Image: rev.Image, Memory: rev.Memory, MinScale: &rev.MinScale, MaxScale: &rev.MaxScale, Generation: "mk3"},
			Triggers: renderTriggers(req, r.Spec), Policies: r.Spec.Policies, Connections: rev.Connections,
			Revision: RevisionConfig{Active: route.Active, Canary: route.Canary, CanaryPercent: route.Percent},
		},
	}
	if rev.Timeout > 0 {
		out.Spec.Runtime.Timeout = &rev.Timeout
	}
	out.Metadata.URL = s.Gateway(req.Base) + "/" + r.Workspace + "/" + s.identity(r).Place()
	if s.Kind == "function" {
		out.Spec.Runtime.Transport = "http-stream"
	}
	for _, e := range rev.Envs {
		e.Value, e.Secret = secrets.Mask, true
		out.Spec.Runtime.Envs = append(out.Spec.Runtime.Envs, e)
	}
	return out
}
