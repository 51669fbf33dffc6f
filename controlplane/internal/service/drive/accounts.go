package drive

import (
	"context"
	"time"

	"agentdrive/controlplane/identity"
	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
	"agentdrive/metaserver/meta"
)

// accountTokenLife bounds how long a token outlives the API key or the role with which it was obtained.
const accountTokenLife = 5 * time.Minute

// expiringTokens are Tokens that can be handed to users.
type expiringTokens interface {
	IssueUntil(d meta.DriveInfo, path string, mode meta.MountMode, bearer, author string, expires time.Time) (string, error)
}

// memberLister is an Issuer that knows the accounts of a workspace.
type memberLister interface {
	Members(ctx context.Context, workspace string, kind identity.Kind) ([]*identity.AccountRecord, error)
}

// accountBearer differs from the bearer of an account's S3 and MCP sessions, which need no revocation.
func accountBearer(id string) string { return "account/" + id }

// grantFiles issues a token for all that the account may do with a drive's files.
func (c relay) grantFiles(ctx context.Context, call *remote.GrantCall) (g remote.Grant, _ error) {
	tokens, ok := c.Tokens.(expiringTokens)
	if !ok {
		return g, errs.E("", errs.Unsupported, "this control plane issues no tokens to accounts", nil)
	}
	m, err := c.Meta.Map(ctx)
	if err != nil {
		return g, err
	}
	for _, server := range m.MetaServers {
		g.Servers = append(g.Servers, server.Address)
	}
	g.Seconds = int(accountTokenLife.Seconds())
	// As in Grant, the loop ends once the permissions are unchanged after the token was issued.
	for issuedFor := (*resource)(nil); ; {
		r, clusterName, err := c.openVersion(ctx, c.req, call.Drive, toUseFiles)
		if err != nil || issuedFor != nil && issuedFor.UID == r.UID && issuedFor.Generation == r.Generation {
			return g, err
		}
		granted, err := c.allowed(ctx, c.req, r, toUseFiles)
		if err != nil {
			return g, err
		}
		d, err := c.Cluster.Find(ctx, clusterName)
		if err != nil {
			return g, err
		}
		if d.ID.IsSnapshot() {
			granted.mode = meta.ReadOnly
		}
		who := c.req.Principal
		if g.Token, err = tokens.IssueUntil(d, granted.path, granted.mode, accountBearer(who.ID), Author(who), time.Now().Add(accountTokenLife)); err != nil {
			return g, err
		}
		issuedFor = r
	}
}

// withdrawFromAccounts revokes the tokens of the members whom a drive's new permissions allow less.
func (s *Service) withdrawFromAccounts(ctx context.Context, r *resource) error {
	directory, hasMembers := s.Issuer.(memberLister)
	if _, issues := s.Tokens.(expiringTokens); !issues || !hasMembers {
		return nil
	}
	for _, kind := range []identity.Kind{identity.User, identity.ServiceAccount} {
		members, err := directory.Members(ctx, r.Workspace, kind)
		if err != nil {
			return err
		}
		for _, m := range members {
			labels := accountAsWorkload(identity.Principal{Kind: kind, Name: m.Spec.Name, Workspace: r.Workspace}, r).labels()
			if m.Spec.Roles[r.Workspace] == identity.RoleAdmin || !decide(r.Spec.Permissions, labels).narrower(decide(r.Status.Permissions, labels)) {
				continue
			}
			if err := s.Tokens.Revoke(ctx, s.info(r), accountBearer(m.Name)); err != nil {
				return err
			}
		}
	}
	return nil
}
