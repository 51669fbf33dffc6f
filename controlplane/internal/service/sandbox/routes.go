package sandbox

import (
	"net/http"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/internal/upload"
)

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	boolean := []string{"true", "false"}
	secrets := []api.Param{{Name: "show_secrets", Enum: boolean, Doc: "true: with the values of secret variables"}}
	return []api.Route{
		{Method: http.MethodGet, Path: "/sandboxes", ID: "ListSandboxes",
			Doc: "List the sandboxes of the workspace.", Reply: Sandbox{}, Paged: api.Pages, Do: s.list,
			Query: []api.Param{
				{Name: "showTerminated", Enum: boolean, Doc: "true: also those that a policy ended"},
				api.LabelParam,
				{Name: "externalId", Doc: "Only sandboxes with this external id"},
				{
					Name: "status", Doc: "Only sandboxes with one of these statuses", Many: true, Enum: []string{
						deploy.Uploading, deploy.Building, Deploying, Deployed, Failed, Terminated, Deleting, Archiving, Archived, Unarchiving,
					},
				},
			}},
		{Method: http.MethodPost, Path: "/sandboxes", ID: "CreateSandbox",
			Doc: "Create a sandbox; the answer comes when it can be used.", Body: Sandbox{}, Reply: Sandbox{}, Do: s.create,
			Query: []api.Param{upload.Param, {Name: "createIfNotExist", Enum: boolean, Doc: "true: return the sandbox of that name if there is one"}}},
		{
			Method: http.MethodGet, Path: "/sandboxes/{sandboxName}", ID: "GetSandbox",
			Doc: "Get a sandbox. A workload gets only those that it may call.", Access: api.Workload, Reply: Sandbox{}, Do: s.read, Query: secrets,
		},
		{
			Method: http.MethodGet, Path: "/sandboxes/by-external-id/{externalId}", ID: "GetSandboxByExternalId",
			Doc: "Get the newest sandbox with an external id that has not ended.", Reply: Sandbox{}, Do: s.external,
		},
		{
			Method: http.MethodPut, Path: "/sandboxes/{sandboxName}", ID: "UpdateSandbox",
			Doc:  "Change a sandbox. Another image, memory or environment makes it anew, without its files.",
			Body: Sandbox{}, Reply: Sandbox{}, Do: s.update, Query: []api.Param{upload.Param},
		},
		{
			Method: http.MethodDelete, Path: "/sandboxes/{sandboxName}", ID: "DeleteSandbox",
			Doc: "Delete a sandbox and everything in it, at once.", Reply: Sandbox{}, Do: s.delete,
			Query: []api.Param{{Name: "discardOverlay", Enum: boolean, Doc: "true: without the commit that the label agentdrive-overlay-commit asks for"}},
		},
		{
			Method: http.MethodPost, Path: "/sandboxes/{sandboxName}/commit", ID: "CommitSandbox",
			Doc:  "Write the changes of a sandbox's overlay into a fork of its base, atomically. A fork that somebody else has changed gives status 409.",
			Body: ownfork.Commit{}, Reply: ownfork.Committed{}, Do: s.commit,
		},
	}
}
