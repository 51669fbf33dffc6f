package deploy

import "agentdrive/controlplane/api"

// PrintedByCLI reports whether the agent, function or job in a request comes from the
// output of `bl get`. That has zero values for the fields that the API left out, such as
// the one tested here, and lacks the fields that bl does not know.
func PrintedByCLI(req *api.Request) bool {
	return req.Sent("spec.revision.stickySessionTtl") != nil
}
