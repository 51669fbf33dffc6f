package roles

import (
	"context"
	"time"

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

// Issue implements drive.Tokens.
func (s signer) Issue(d meta.DriveInfo, path string, mode meta.MountMode, bearer string) (string, error) {
	return s.IssueNamed(d, path, mode, bearer, "")
}

// IssueNamed is Issue for a workload whose name the servers display.
func (s signer) IssueNamed(d meta.DriveInfo, path string, mode meta.MountMode, bearer, name string) (string, error) {
	return s.sign(claimsFor(d, path, mode, bearer, meta.LabelWorkload, name))
}

// IssueAs is Issue for a session whose changes are recorded as those of author.
func (s signer) IssueAs(d meta.DriveInfo, path string, mode meta.MountMode, bearer, author string) (string, error) {
	return s.sign(claimsFor(d, path, mode, bearer, meta.LabelAuthor, author))
}

// IssueUntil is IssueAs for a token that leaves the control plane.
func (s signer) IssueUntil(d meta.DriveInfo, path string, mode meta.MountMode, bearer, author string, expires time.Time) (string, error) {
	k := claimsFor(d, path, mode, bearer, meta.LabelAuthor, author)
	k.Expires = expires.Unix()
	return s.sign(k)
}

func (s signer) sign(k capability.Claims) (string, error) {
	if s.key == nil {
		return "", errs.E("token.issue", errs.Refused, "the control plane does not have the cluster's key", nil).
			WithHint("start it with --key")
	}
	return capability.Sign(s.key, k)
}

func claimsFor(d meta.DriveInfo, path string, mode meta.MountMode, bearer, label, name string) capability.Claims {
	k := capability.Claims{
		Drive: d.ID, Group: d.Group, Path: path, Mode: mode,
		Labels: map[string]string{meta.LabelBearer: bearer},
	}
	if name != "" {
		k.Labels[label] = name
	}
	return k
}

// Revoke implements drive.Tokens.
func (s signer) Revoke(ctx context.Context, d meta.DriveInfo, bearer string) error {
	tokens := meta.Tokens{Labels: map[string]string{meta.LabelBearer: bearer}}
	return s.mc.Leader(ctx, d.Group, meta.CallRevoke, &meta.RevokeCall{Group: d.Group, Drive: d.ID, Tokens: tokens, Workload: true}, new(meta.RevokeReply))
}

// Retire lets the servers drop the revocations of all bearers but live.
func (s signer) Retire(ctx context.Context, d meta.DriveInfo, listed time.Time, live []string) error {
	call := &meta.RetireBearersCall{Group: d.Group, Drive: d.ID, Listed: listed.UnixNano(), Live: live}
	return s.mc.Leader(ctx, d.Group, meta.CallRetireBearers, call, new(meta.Empty))
}
