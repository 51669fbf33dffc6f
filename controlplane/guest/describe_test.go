package guest

import (
	"slices"
	"testing"

	"agentdrive/controlplane/internal/proxytrust"
	"agentdrive/controlplane/node"
)

func TestEveryRouteForClientsIsDescribed(t *testing.T) {
	// These are for the host, or speak another protocol.
	others := []string{"/", "/entrypoint", "/entrypoint/output", "/entrypoint/ready", node.MountedPath, node.EnvironmentPath, proxytrust.Path, "/terminal/ws"}
	for _, r := range new(Handler).table() {
		if _, ok := descriptions[r.method+" "+r.pattern]; !ok && r.method != "" && !slices.Contains(others, r.pattern) {
			t.Errorf("add %s %s to descriptions", r.method, r.pattern)
		}
	}
	if len(Routes()) != len(descriptions) {
		t.Errorf("%d descriptions match only %d routes", len(descriptions), len(Routes()))
	}
}
