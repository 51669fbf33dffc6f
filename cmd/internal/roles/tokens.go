package roles

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// signer is drive.Tokens: capabilities signed with the cluster's key. The bearer
// is a label of each, by which they are revoked.
type signer struct {
	key *trust.Key
	mc  *metaclient.Client
}

const bearerLabel = "bearer"

// Issue implements drive.Tokens.
func (s signer) Issue(d meta.DriveInfo, path string, mode meta.MountMode, bearer string) (string, error) {
	return s.IssueNamed(d, path, mode, bearer, "")
}

// IssueNamed is Issue for a workload whose name the servers display.
func (s signer) IssueNamed(d meta.DriveInfo, path string, mode meta.MountMode, bearer, name string) (string, error) {
	if s.key == nil {
		return "", errs.E("token.issue", errs.Refused, "the control plane does not have the cluster's key", nil).
			WithHint("start it with --key")
	}
	k := capability.Claims{
		Drive: d.ID, Group: d.Group, Path: path, Mode: mode,
		Labels: map[string]string{bearerLabel: bearer},
	}
	if name != "" {
		k.Labels[meta.LabelWorkload] = name
	}
	return capability.Sign(s.key, k)
}

// Revoke implements drive.Tokens.
func (s signer) Revoke(ctx context.Context, d meta.DriveInfo, bearer string) error {
	_, err := s.mc.Revoke(ctx, d, meta.Tokens{Labels: map[string]string{bearerLabel: bearer}}, 0)
	return err
}
