package drive

import (
	"strings"
	"testing"

	"agentdrive/controlplane/identity"
	instance "agentdrive/controlplane/internal/workload"
)

func TestAuthor(t *testing.T) {
	want := map[string]identity.Principal{
		"user/a@example.org":               {Kind: identity.User, Name: "a@example.org"},
		"service-account/sandbox/red":      {Kind: identity.ServiceAccount, Name: "sandbox/red"},
		"user/" + strings.Repeat("é", 125): {Kind: identity.User, Name: strings.Repeat("é", 200)},
	}
	for _, kind := range []string{"sandbox", "agent", "function", "job"} { // as Grant names their mounts
		want[kind+"/red"] = identity.Principal{Kind: identity.Workload, Name: "red", Place: instance.Identity{Kind: kind, Name: "red"}.Place()}
	}
	for name, who := range want {
		if got := Author(who); got != name {
			t.Errorf("got %q, want %q", got, name)
		}
	}
}
