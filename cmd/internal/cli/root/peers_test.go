package root

import (
	"context"
	"slices"
	"testing"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
)

func TestServerLists(t *testing.T) {
	var got []cluster.Peer
	deps := fakeDeps()
	deps.Run = func(_ context.Context, c cluster.ServerConfig) error { got = c.Peers; return nil }
	for role, want := range map[string][]cluster.Peer{
		"metaserver":  {{ID: 1, Address: "a:1"}, {ID: 2, Address: "[::1]:2"}},
		"chunkserver": {{Address: "a:1"}, {Address: "[::1]:2"}},
	} {
		for _, list := range []string{"a:1,[::1]:2", "1=a:1, 2=[::1]:2"} {
			if r := runApp(deps, nil, role, "--id", "1", "--listen", "a:1", "--peers", list); r.code != 0 || !slices.Equal(got, want) {
				t.Errorf("%s --peers %s: %v, %v", role, list, got, r)
			}
		}
		for _, list := range []string{"a", "a:", "a:70000", "x=a:1", "0=a:1", "1=2=a:1", "a:1,", "a b:1", "http://a:1", "a:1;b", "1=a:1,1=b:1"} {
			if r := runApp(deps, nil, role, "--id", "1", "--listen", "a:1", "--peers", list); r.code != cli.ExitUsage {
				t.Errorf("%s --peers %s: %v", role, list, r)
			}
		}
	}
}
