package drive

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// origin says where a fork came from.
type origin struct {
	Drive    meta.DriveID `json:"drive"`
	Snapshot string       `json:"snapshot,omitempty"`
	Forked   int64        `json:"forked"`         // Unix nanoseconds
	Name     string       `json:"name,omitempty"` // of the record from which the fork has inherited
}

// ancestors lists those of a drive of the cluster, the parent first.
func (s *Service) ancestors(ctx context.Context, clusterName string) ([]meta.Ancestor, error) {
	if s.Meta == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 3*metaclient.GroupPatience) // a listing may be waiting
	defer cancel()
	h, err := s.Meta.History(ctx, clusterName, false)
	if errs.Is(err, errs.Unsupported) { // servers of a release without forks
		return nil, nil
	}
	return h.Ancestors, err
}

// inherit gives the new record of a fork the settings of its nearest ancestor that has a record.
func (s *Service) inherit(ctx context.Context, r *resource) error {
	ancestors, err := s.ancestors(ctx, s.ClusterName(r.Workspace, r.Name))
	if err != nil || len(ancestors) == 0 {
		return err
	}
	r.Status.Origin = origin{Drive: ancestors[0].ID, Snapshot: ancestors[0].Snapshot, Forked: ancestors[0].Forked}
	for _, a := range ancestors {
		from, err := s.recordOf(ctx, a)
		if errs.Is(err, errs.NotExist) {
			continue
		} else if err != nil {
			return err
		}
		r.Spec, r.Status.Origin.Name = from.Spec, from.Name
		r.Spec.Expires, r.Spec.Kept = time.Time{}, false
		if from.Workspace != r.Workspace { // labels mean something else here, so admit no workload
			r.Spec.Permissions = []Permission{{Labels: map[string]string{"blaxel-workspace": from.Workspace}, Mode: modeRead, Path: "/"}}
		}
		r.Status.Size, r.Status.Permissions = r.Spec.Size, r.Spec.Permissions // the cluster has copied the quota
		s.rules.note(r)
		break
	}
	return nil
}

// recordOf finds the record of an ancestor in any workspace, even after its deletion. errs.NotExist.
func (s *Service) recordOf(ctx context.Context, a meta.Ancestor) (found *resource, err error) {
	match := func(r *resource) error {
		if r.Status.Drive == a.ID {
			found = r
		}
		return nil
	}
	records, err := s.recordsOf(ctx, a.Drive)
	for _, r := range records {
		if r.Status.Drive == a.ID {
			return r, err
		}
	}
	if err == nil {
		err = s.DeletedParents.Each(ctx, "", match)
	}
	if found == nil && err == nil {
		err = missing(a.Drive)
	}
	return found, err
}

// forget removes the record of a deleted drive. It keeps a copy if a fork has yet to inherit from it.
func (s *Service) forget(ctx context.Context, r *resource) error {
	needed, err := s.hasUnseenFork(ctx, r)
	if needed {
		err = s.DeletedParents.Create(ctx, &resource{Workspace: r.Workspace, Name: fmt.Sprint(uint64(r.Status.Drive)), Spec: r.Spec, Status: r.Status})
	}
	if err != nil && !errs.Is(err, errs.Exist) {
		return err
	}
	return s.Drives.Remove(ctx, r)
}

// sameInherited compares the settings that forks inherit.
func sameInherited(a, b Stored) bool {
	a.Expires, a.Kept = b.Expires, b.Kept
	return reflect.DeepEqual(a, b)
}

// hasParentSettings reports whether the forks of r would inherit the same from its parent, and so need no record of r.
func (s *Service) hasParentSettings(ctx context.Context, r *resource) bool {
	parent, err := s.Drives.Get(ctx, r.Workspace, r.Status.Origin.Name)
	return err == nil && parent.Status.Drive == r.Status.Origin.Drive && sameInherited(parent.Spec, r.Spec)
}

// hasUnseenFork reports whether a drive without a record may descend from r.
func (s *Service) hasUnseenFork(ctx context.Context, r *resource) (bool, error) {
	hasDefaults := r.Workspace == s.Workspace && r.Spec.Region == s.Regions.Default() && r.Spec.Size == 0 && len(r.Spec.Permissions) == 0
	if s.Meta == nil || hasDefaults || s.hasParentSettings(ctx, r) {
		return false, nil
	}
	_, unseen, err := s.descendants(ctx, r)
	if errs.Is(err, errs.Unsupported) {
		return true, nil // a needless copy is harmless
	}
	return len(unseen) > 0, err
}

// ancestorIn returns a living ancestor as a drive of the workspace, or errs.NotExist.
func (s *Service) ancestorIn(ctx context.Context, workspace string, a meta.Ancestor) (*resource, error) {
	if a.Deleted { // a long chain has thousands, and recordOf may read all records for each
		return nil, missing(a.Drive)
	}
	r, err := s.get(ctx, workspace, strings.TrimPrefix(a.Drive, workspace+between))
	if errs.Is(err, errs.NotExist) { // its name may have been shortened
		r, err = s.recordOf(ctx, a)
	}
	if err == nil && (r.Workspace != workspace || r.Status.Drive != a.ID) {
		err = missing(a.Drive)
	}
	return r, err
}
