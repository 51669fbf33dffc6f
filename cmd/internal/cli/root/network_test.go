package root

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"strings"
	"testing"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/metaserver/health"
)

func TestStatusIsDegradedWithoutANetworkForSandboxes(t *testing.T) {
	data := t.TempDir()
	dir, key := plane.In(cluster.Dir(data)), data+"/key"
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err := errors.Join(err, dir.Store(plane.Config{})); err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	control, err := ctl.Listen(dir.Socket(), func(context.Context, string, json.RawMessage) (any, error) {
		return plane.State{ControlPlane: plane.Part{State: plane.Up}, NoNetwork: &health.Problem{Cause: "no network", Remedy: "open the firewall"}}, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	defer control.Close()
	runApp(fakeDeps(), nil, "key", key)
	r := runApp(fakeDeps(), nil, "status", "--data", data, "--servers", server.Addr().String(), "--key", key)
	if r.code == cli.ExitDone || !strings.HasPrefix(r.out, "DEGRADED, serving\n  - no network\n    remedy: open the firewall") {
		t.Error(r)
	}
}
