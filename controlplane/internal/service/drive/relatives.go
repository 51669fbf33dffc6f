package drive

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// maxLookups is the number of records above which a listing is cheaper than a round trip for each.
const maxLookups = 64

// recordsOf returns the records, in any workspace, that have these names in the cluster. A record may repeat, or be that of a deleted drive.
func (s *Service) recordsOf(ctx context.Context, clusterNames ...string) (found []*resource, err error) {
	wanted, prefixes := map[string]bool{}, map[string]bool{}
	add := func(r *resource) error {
		if wanted[s.ClusterName(r.Workspace, r.Name)] {
			found = append(found, r)
		}
		return nil
	}
	lookUp := func(workspace, name string) error {
		r, err := s.Drives.Get(ctx, workspace, name)
		if gone, err := absent(err); gone || err != nil {
			return err
		}
		return add(r)
	}
	for _, full := range clusterNames {
		wanted[full] = true
		if len(clusterNames) > maxLookups {
			prefixes[""] = true
			continue
		}
		err = lookUp(s.Workspace, full)
		if shortenedForm.MatchString(full) {
			prefixes[recordPrefix(full)] = true
		} else if workspace, name, ambiguous := strings.Cut(full, between); ambiguous {
			err = errors.Join(err, lookUp(workspace, name))
		}
		if err != nil {
			return nil, err
		}
	}
	for prefix := range prefixes {
		err = errors.Join(err, s.Drives.EachWithPrefix(ctx, prefix, add))
	}
	return found, err
}

// recordPrefix returns what a shortened cluster name has kept of WORKSPACE/NAME.
func recordPrefix(shortened string) string {
	parts := strings.Split(shortened, between)
	if len(parts[0]) >= shortPart-1 { // it may have been cut, perhaps after a hyphen
		return parts[0]
	}
	return parts[0] + "/" + parts[1]
}

// descendants returns the records of r's living descendants, and the cluster names of those that have no record.
// Those include hidden drives, such as a CSI snapshot, whose forks inherit through it. r may be deleted.
// errs.Unsupported: the servers are of an earlier release.
func (s *Service) descendants(ctx context.Context, r *resource) (seen []*resource, unseen []string, err error) {
	var reply meta.DescendantsReply
	call := &meta.GroupDriveCall{Group: r.Status.Group, Drive: r.Status.Drive}
	if err := s.Meta.Leader(ctx, call.Group, meta.CallDescendants, call, &reply); err != nil {
		return nil, nil, err
	}
	records, err := s.recordsOf(ctx, slices.Collect(maps.Keys(reply.Drives))...)
	for _, record := range records {
		if d := s.info(record); d.ID != 0 && reply.Drives[d.Name] == d.ID {
			seen = append(seen, record)
			delete(reply.Drives, d.Name)
		}
	}
	return seen, slices.Sorted(maps.Keys(reply.Drives)), err
}

// adoptDescendants creates the missing records of r's descendants in its workspace. The result includes the records of all of them.
func (s *Service) adoptDescendants(ctx context.Context, r *resource) ([]*resource, error) {
	if s.Meta == nil {
		return nil, nil
	}
	records, unseen, err := s.descendants(ctx, r)
	if errs.Is(err, errs.Unsupported) {
		if err = s.sync(ctx, r.Workspace, s.info(r).Name); err == nil {
			err = s.Drives.Each(ctx, r.Workspace, func(r *resource) error { records = append(records, r); return nil })
		}
	}
	if err != nil {
		return nil, err
	}
	for _, full := range unseen {
		name, ours := s.nameIn(r.Workspace, full)
		if !ours {
			continue
		}
		if fork, err := s.get(ctx, r.Workspace, name); err == nil {
			records = append(records, fork)
		} else if !errs.Is(err, errs.NotExist) && !isLost(err) {
			return nil, err
		}
	}
	return records, nil
}
