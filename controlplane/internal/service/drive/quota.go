package drive

import (
	"context"

	"agentdrive/metaserver/meta"
)

// Quotas is implemented by a Cluster that can enforce Spec.Size.
type Quotas interface {
	SetQuota(ctx context.Context, d meta.DriveInfo, maxBytes uint64) error
}

// SetQuota implements Quotas.
func (s Servers) SetQuota(ctx context.Context, d meta.DriveInfo, maxBytes uint64) error {
	return s.Client.Leader(ctx, d.Group, meta.CallSetQuota, &meta.QuotaCall{Group: d.Group, Drive: d.ID, MaxBytes: &maxBytes}, &meta.Empty{})
}

// applySize acts only on a change, so that it keeps a quota set by an operator.
func (s *Service) applySize(ctx context.Context, r *resource) error {
	quotas, ok := s.Cluster.(Quotas)
	if !ok || r.Status.Size == r.Spec.Size {
		return nil
	}
	err := quotas.SetQuota(ctx, meta.DriveInfo{ID: r.Status.Drive, Group: r.Status.Group}, r.Spec.Size<<30)
	if err == nil {
		r.Status.Size = r.Spec.Size
	}
	return err
}
