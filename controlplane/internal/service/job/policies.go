package job

import (
	"cmp"
	"context"

	"agentdrive/controlplane/internal/deploy"
)

// place returns the region and the policies that a request gives r. An omitted list
// of policies keeps the stored one.
func (s *Service) place(ctx context.Context, r *resource, in JobSpec) (region string, policies []string, err error) {
	if policies = in.Policies; policies == nil {
		policies = r.Spec.Policies
	}
	wanted := cmp.Or(in.Region, r.Spec.Region)
	if region, err = s.Regions.Choose(wanted); err == nil && len(policies) > 0 {
		region, err = s.Policies.Place(ctx, deploy.Attachment{Target: target(r), Region: wanted, Policies: policies})
	}
	return region, policies, err
}

// Attachments lists the policies of a workspace's jobs.
func (s *Service) Attachments(ctx context.Context, workspace string) (list []deploy.Attachment, err error) {
	err = s.jobs.Each(ctx, workspace, func(r *resource) error {
		list = append(list, deploy.Attachment{Target: target(r), Region: r.Spec.Region, Policies: r.Spec.Policies})
		return nil
	})
	return list, err
}

// PoliciesOf returns the names of a job's policies.
func (s *Service) PoliciesOf(ctx context.Context, workspace, name string) ([]string, error) {
	r, err := s.jobs.Get(ctx, workspace, name)
	if err != nil {
		return nil, err
	}
	return r.Spec.Policies, nil
}
