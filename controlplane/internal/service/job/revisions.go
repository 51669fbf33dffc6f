package job

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"reflect"
	"slices"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/upload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

const maxRevisions = 5

// revision is a template that has been deployed. Its name is the template's id.
type revision = kernel.Resource[template, struct{}]

// JobRevisionConfig selects a revision. Responses leave it empty, so that sending back
// an older response is an ordinary update and not a rollback.
type JobRevisionConfig struct {
	Active        string `json:"active,omitempty" doc:"Roll back to this revision"`
	Canary        string `json:"canary,omitempty" doc:"Not implemented"`
	CanaryPercent int    `json:"canaryPercent,omitempty" doc:"Not implemented"`
	Traffic       int    `json:"traffic,omitempty" doc:"Only 100"`
}

// JobRevision is the public form of a revision.
type JobRevision struct {
	ID             string `json:"id"`
	Active         bool   `json:"active"`
	PreviousActive bool   `json:"previousActive"`
	TrafficPercent int    `json:"trafficPercent"`
	CreatedAt      string `json:"createdAt"`
	CreatedBy      string `json:"createdBy"`
}

// id derives from the content, so an update that changes nothing makes no revision.
func (t template) id() string {
	t.Triggers = renderTriggers(t.Triggers)
	text, _ := json.Marshal(t) // it is stored as JSON
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:6])
}

// recordRevision makes the deployed template the last of r.Status.Revisions.
func (s *Service) recordRevision(ctx context.Context, r *resource) error {
	id, ids := r.Status.Active.id(), slices.Clone(r.Status.Revisions)
	if r.Status.Active.Image == "" || len(ids) > 0 && ids[len(ids)-1] == id {
		return nil
	}
	rev := &revision{Workspace: r.UID, Name: id, Spec: r.Status.Active}
	rev.Meta.CreatedBy = r.Meta.UpdatedBy
	if err := s.revisions.Create(ctx, rev); err != nil && !errs.Is(err, errs.Exist) {
		return err
	}
	ids = append(slices.DeleteFunc(ids, func(old string) bool { return old == id }), id)
	r.Status.Revisions = ids[max(len(ids)-maxRevisions, 0):]
	return s.pruneRevisions(ctx, r, r.Status.Revisions)
}

func (s *Service) pruneRevisions(ctx context.Context, r *resource, keep []string) error {
	return s.revisions.Each(ctx, r.UID, func(rev *revision) error {
		if slices.Contains(keep, rev.Name) {
			return nil
		}
		return s.revisions.Remove(ctx, rev)
	})
}

// selectRevision applies spec.revision to sent, the template of the rest of the request.
func (s *Service) selectRevision(ctx context.Context, req *api.Request, r *resource, sent template) (template, error) {
	in, current := req.Body.(*Job).Spec, active(r)
	id := in.Revision.Active
	omitted := reflect.ValueOf(in.Runtime).IsZero() && len(in.Volumes)+len(in.Drives)+len(in.Triggers) == 0 && !upload.Requested(req)
	switch c := in.Revision; {
	case c.Canary != "" || c.CanaryPercent != 0 || c.Traffic != 0 && c.Traffic != 100:
		return sent, api.NotImplemented("canary revisions of jobs", "set only spec.revision.active")
	case id == "", id == current.id() && !omitted:
		return sent, nil
	case !slices.Contains(r.Status.Revisions, id):
		return sent, errs.Invalidf("job %s has no revision %.40q; list them at /jobs/%s/revisions", r.Name, id, r.Name)
	case upload.Requested(req), !omitted && sent.id() != current.id():
		return sent, errs.Invalidf("this request both creates a revision and selects another in spec.revision; remove its ID, or do one at a time")
	}
	rev, err := s.revisions.Get(ctx, r.UID, id)
	if err != nil {
		return sent, err
	}
	return rev.Spec, nil
}

func (s *Service) listRevisions(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.jobs.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, err
	}
	list := []JobRevision{}
	for _, id := range slices.Backward(r.Status.Revisions) {
		rev, err := s.revisions.Get(ctx, r.UID, id)
		if errs.Is(err, errs.NotExist) { // pruned just now
			continue
		} else if err != nil {
			return nil, err
		}
		made := object.MetadataOf(r.Workspace, id, rev.Meta)
		out := JobRevision{ID: id, Active: len(list) == 0, PreviousActive: len(list) == 1, CreatedAt: made.CreatedAt, CreatedBy: made.CreatedBy}
		if out.Active {
			out.TrafficPercent = 100
		}
		list = append(list, out)
	}
	slices.SortStableFunc(list, func(a, b JobRevision) int { return cmp.Compare(b.CreatedAt, a.CreatedAt) })
	return list, nil
}
