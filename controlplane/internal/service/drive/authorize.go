package drive

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// authorize refuses a caller that could not mount the drive with the needed access. Members manage
// drives, so permissions bind them only where files are shown or changed, and administrators nowhere.
func (s *Service) authorize(ctx context.Context, req *api.Request, r *resource, need access) error {
	_, err := s.allowed(ctx, req, r, need)
	return err
}

// allowed is authorize, and also returns all that the caller may do.
func (s *Service) allowed(ctx context.Context, req *api.Request, r *resource, need access) (access, error) {
	if role := req.Principal.Role; role == identity.RoleAdmin || role == identity.RoleMember && !need.files {
		return access{path: "/", mode: meta.ReadWrite}, nil
	}
	w, err := asWorkload(ctx, s.Workloads, req.Principal, r)
	if err != nil {
		return access{denied: true}, err
	}
	return s.accessOf(w, r, need)
}

// asWorkload treats an account as a workload without labels of its own, in the drive's region.
func asWorkload(ctx context.Context, running Workloads, who identity.Principal, r *resource) (Workload, error) {
	if who.Kind == identity.Workload || who.Role == identity.RoleWorkload {
		return running.Find(ctx, node.Spec{ID: who.ID, Workspace: who.Workspace, Name: who.Name})
	}
	return accountAsWorkload(who, r), nil
}

func accountAsWorkload(who identity.Principal, r *resource) Workload {
	return Workload{Workspace: who.Workspace, Type: strings.ReplaceAll(string(who.Kind), "_", "-"), Name: who.Name, Region: r.Spec.Region}
}

// accessOf returns what a workload may do with a drive, or errs.Access if that is less than it needs.
func (s *Service) accessOf(w Workload, r *resource, need access) (access, error) {
	denied := func(format string, args ...any) (access, error) {
		return access{denied: true}, errs.E("drive.grant", errs.Access, "permission denied: "+fmt.Sprintf(format, args...), nil)
	}
	a := decide(r.Spec.Permissions, w.labels())
	switch {
	case !s.Regions.Same(r.Spec.Region, w.Region):
		return denied("drive %s is in region %s, but %s %s is in %s", r.Name, r.Spec.Region, w.Type, w.Name, w.Region)
	case a.denied || need.path != "" && !a.covers(need.path):
		return denied("%s %s may not use %s of drive %s, where %s", w.Type, w.Name, cmp.Or(need.path, "any part"), r.Name, describe(r.Spec.Permissions))
	case a.mode > need.mode:
		return denied("%s %s may not change drive %s, where %s", w.Type, w.Name, r.Name, describe(r.Spec.Permissions))
	}
	return a, nil
}

// open returns the drive in a request's path, if the caller has the needed access.
func (s *Service) open(ctx context.Context, req *api.Request, need access) (*resource, error) {
	name := req.Path["driveName"]
	if drive, _, ok := meta.SplitSnapshot(name); ok {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("%.130q is a snapshot; this route takes the drive alone: %.63s", name, drive), nil)
	}
	r, _, err := s.openVersion(ctx, req, name, need)
	return r, err
}

// openVersion is open for NAME or NAME@SNAPSHOT. It also returns the cluster's name for that.
func (s *Service) openVersion(ctx context.Context, req *api.Request, name string, need access) (*resource, string, error) {
	drive, _, _ := meta.SplitSnapshot(name)
	r, err := s.get(ctx, req.Workspace, drive)
	if err != nil {
		return nil, "", err
	}
	return r, s.info(r).Name + name[len(drive):], s.authorize(ctx, req, r, need)
}

// openParent is open for the parent of a fork.
func (s *Service) openParent(ctx context.Context, req *api.Request, fork *resource, need access) (*resource, error) {
	ancestors, err := s.ancestors(ctx, s.info(fork).Name)
	if err != nil {
		return nil, err
	}
	if len(ancestors) == 0 {
		return nil, errs.E("", errs.Invalid, "drive "+fork.Name+" is not a fork", nil)
	}
	parent, err := s.ancestorIn(ctx, req.Workspace, ancestors[0])
	if errs.Is(err, errs.NotExist) {
		return nil, errs.E("", errs.NotExist, "the parent of drive "+fork.Name+" was deleted or is in another workspace", nil)
	} else if err != nil {
		return nil, err
	}
	return parent, s.authorize(ctx, req, parent, need)
}
