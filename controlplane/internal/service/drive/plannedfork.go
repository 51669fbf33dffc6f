package drive

import (
	"cmp"
	"context"

	"agentdrive/internal/errs"
)

// forkAsPlanned stores a fork's lifetime and labels before the fork exists, so that no crash loses them.
func (s *Service) forkAsPlanned(ctx context.Context, planned *resource) (*resource, error) {
	name := s.info(planned).Name
	unlock, err := s.forking.Lock(ctx, name)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if err := s.Drives.Create(ctx, planned); err != nil {
		return nil, err
	}
	_, forkErr := s.Meta.Fork(ctx, planned.Status.ForkFrom, name)
	// Somebody else's drive must not get the lifetime. A workload's fork has a random name, so only an earlier attempt has made it.
	if errs.Is(forkErr, errs.Exist) && lifetimeOf(planned).EndsWith == "" {
		return nil, cmp.Or(s.Drives.Remove(ctx, planned), forkErr)
	}
	r, err := s.settleFork(ctx, planned)
	if err != nil {
		return nil, cmp.Or(forkErr, err)
	}
	return r, nil
}

// resumeFork waits for the request that has planned a fork, or does what that request has left undone.
func (s *Service) resumeFork(ctx context.Context, planned *resource) (*resource, error) {
	name := s.info(planned).Name
	unlock, err := s.forking.Lock(ctx, name)
	if err != nil {
		return nil, err
	}
	now, err := s.Drives.Get(ctx, planned.Workspace, planned.Name)
	if err == nil && now.UID == planned.UID {
		// The first call may still be under way in the servers. After a second, the fork either exists or cannot be made.
		_, _ = s.Meta.Fork(ctx, planned.Status.ForkFrom, name)
		_, err = s.settleFork(ctx, now)
	}
	unlock()
	if err != nil && !errs.Is(err, errs.NotExist) {
		return nil, err
	}
	return s.get(ctx, planned.Workspace, planned.Name)
}

// settleFork replaces a plan by the record of its fork. If there is no such fork, it removes the plan and returns errs.NotExist.
func (s *Service) settleFork(ctx context.Context, planned *resource) (*resource, error) {
	d, err := s.Cluster.Find(ctx, s.info(planned).Name)
	r := &resource{Workspace: planned.Workspace, Name: planned.Name, Meta: planned.Meta, Phase: deployed}
	r.Spec.Region, r.Status = s.Regions.Default(), State{Drive: d.ID, Group: d.Group}
	if err == nil {
		err = s.inherit(ctx, r)
	}
	if errs.Is(err, errs.NotExist) || err == nil && r.Status.Origin.Drive != planned.Status.Origin.Drive {
		if err := s.Drives.Remove(ctx, planned); err != nil {
			return nil, err
		}
		return nil, missing(planned.Name)
	} else if err != nil {
		return nil, err
	}
	r.Spec.Expires = planned.Spec.Expires
	return r, s.Drives.Replace(ctx, planned, r)
}
