package drive

import (
	"context"
	"net/http"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/metaserver/meta"
)

func (s *Service) lockRoutes() []api.Route {
	return []api.Route{{
		Method: http.MethodGet, Path: "/drives/{driveName}/locks", ID: "ListDriveLocks", Access: api.Workload,
		Doc: "List the locked files of a drive, with the mounts that hold each lock and those that wait for it.", Reply: meta.LocksReply{}, Do: s.locks,
		Query: []api.Param{{Name: "path", Doc: "Only this file or directory tree; the default is all that the caller may read"}},
	}}
}

func (s *Service) locks(ctx context.Context, req *api.Request) (any, error) {
	r, sel, err := s.openSelection(ctx, req, toRead, selectionText{path: req.Query.Get("path")})
	if err != nil {
		return nil, err
	}
	return s.Meta.Locks(ctx, s.info(r).Name, meta.LocksCall{Path: sel.Path, Root: sel.Root, Account: s.viewer(req.Principal)})
}

func (c relay) listLocks(ctx context.Context, call *meta.LocksCall) (meta.LocksReply, error) {
	r, err := c.confined(ctx, call.Drive, toRead, &call.Root, &call.Path)
	if err != nil {
		return meta.LocksReply{}, err
	}
	call.Token, call.Account = "", c.viewer(c.req.Principal)
	return forward[meta.LocksReply](ctx, c, r, &call.Group, call)
}

// viewer returns the Account of a meta.LocksCall or meta.TimelineCall. Only the administrators of the default workspace see all hosts.
func (s *Service) viewer(who identity.Principal) string {
	if who.Role == identity.RoleAdmin && who.Workspace == s.Workspace {
		return ""
	}
	return Author(who)
}
