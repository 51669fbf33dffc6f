//go:build linux

package membercmd

import (
	"fmt"
	"strings"
	"testing"

	"agentdrive/cmd/internal/admin"
)

func TestServersToRetire(t *testing.T) {
	st := admin.Status{Copies: 1, Servers: []admin.Server{
		{Role: "metaserver", ID: 1, Address: "10.0.0.1:7001"},
		{Role: "chunkserver", ID: 4, Address: "10.0.0.1:7002", Domain: "zone/one", Membership: "out"},
		{Role: "chunkserver", ID: 5, Address: "10.0.0.2:7002", Domain: "two", Membership: "active"},
	}}
	for host, want := range map[string]string{
		"10.0.0.1": "[metaserver-1 chunkserver-4]", " ONE": "[metaserver-1 chunkserver-4]",
		"two": "0 chunk servers would be left", "10.0.0.3": "has no server", "": "has no server", ".": "has no server",
	} {
		if got := fmt.Sprint(serversToRetire(st, host)); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", host, got, want)
		}
	}
}
