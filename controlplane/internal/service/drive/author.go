package drive

import (
	"context"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Author names a principal in the history of a drive. A workload has the same name as its mounts.
func Author(who identity.Principal) string {
	kind := strings.ReplaceAll(string(who.Kind), "_", "-")
	if kinds, _, _ := strings.Cut(who.Place, "/"); kinds == "sandboxes" {
		kind = "sandbox"
	} else if kinds != "" {
		kind = strings.TrimSuffix(kinds, "s")
	}
	name := kind + "/" + who.Name
	return strings.ToValidUTF8(name[:min(len(name), capability.MaxLabel)], "")
}

// Actor names a job's task below its author, as in its mounts. It is empty for other principals.
func Actor(who identity.Principal) string {
	if strings.HasPrefix(who.Place, "jobs/") {
		return who.ID
	}
	return ""
}

func asCaller(ctx context.Context, req *api.Request) context.Context {
	return metaclient.WithActor(metaclient.WithAuthor(ctx, Author(req.Principal)), Actor(req.Principal))
}

// authorTokens are Tokens that can also carry meta.LabelAuthor.
type authorTokens interface {
	IssueAs(d meta.DriveInfo, path string, mode meta.MountMode, bearer, author string) (string, error)
}

// IssueAs is Tokens.Issue for a session that the control plane opens for a principal.
func IssueAs(t Tokens, who identity.Principal, d meta.DriveInfo, path string, mode meta.MountMode, bearer string) (string, error) {
	if named, ok := t.(authorTokens); ok {
		return named.IssueAs(d, path, mode, bearer, Author(who))
	}
	return t.Issue(d, path, mode, bearer)
}
