package sandbox

import (
	"context"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

// Terms of sandboxes.
const (
	listedTerm  = "listed"  // is not terminated
	aliveTerm   = "alive"   // nor being deleted
	runningTerm = "running" // or may be
)

func statusTerm(status string) string  { return "status " + strings.ToUpper(status) }
func aliveUIDTerm(uid string) string   { return "uid " + uid }
func volumeTerm(volume string) string  { return "volume " + volume }
func restoreTerm(record string) string { return "restores " + record }

func keysOf(r *resource) kernel.Keys {
	terms := []string{statusTerm(publicStatus(r))}
	if r.Phase != Terminated {
		terms = append(terms, listedTerm)
	}
	if r.Phase != Terminated && r.Deleted == nil {
		terms = append(terms, aliveTerm, aliveUIDTerm(r.UID))
	}
	if len(mayRun(r)) > 0 {
		terms = append(terms, runningTerm)
	}
	if awaitsRestore(r) {
		terms = append(terms, restoreTerm(r.Spec.From.Record))
	}
	for _, m := range r.Spec.Volumes {
		if m.EphemeralMiB == 0 && r.Status.Instance > 0 && (len(mayRun(r)) > 0 || r.Phase == Archived) {
			terms = append(terms, volumeTerm(m.Name))
		}
	}
	return kernel.Keys{Terms: terms}
}

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	query := req.List
	for _, status := range query.Phases {
		query.Among = append(query.Among, statusTerm(status))
	}
	query.Phases = nil
	if query.Among == nil && req.Query.Get("showTerminated") != "true" {
		query.Among = []string{listedTerm}
	}
	page, err := s.Resources.List(ctx, req.Workspace, query, nil)
	if err != nil {
		return nil, err
	}
	gateway := s.Gateway(req.Base)
	return api.ListOf(page, func(r *resource) Sandbox { return s.render(r, gateway, false) }), nil
}

// external finds the newest sandbox with an external id that has not ended.
func (s *Service) external(ctx context.Context, req *api.Request) (any, error) {
	id := req.Path["externalId"]
	page, err := s.Resources.List(ctx, req.Workspace, kernel.Query{ExternalID: id, Limit: 1, Among: []string{aliveTerm}}, nil)
	if err != nil {
		return nil, err
	}
	if len(page.Items) == 0 {
		return nil, errs.E("", errs.NotExist, "no sandbox has the external ID "+id, nil)
	}
	return s.render(page.Items[0], s.Gateway(req.Base), false), nil
}
