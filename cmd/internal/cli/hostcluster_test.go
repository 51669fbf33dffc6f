package cli

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/hostconfig"
	"agentdrive/cmd/internal/plane"
)

func TestChooseCluster(t *testing.T) {
	t.Chdir(t.TempDir())
	a := &App{Deps: Deps{HostConfig: "etc"}}
	err := errors.Join(
		a.HostConfig.Update(hostconfig.Client, hostconfig.Settings{"SERVERS": "host:1", "KEY": "host.key", "DATA": "client"}),
		plane.In("plane").Store(plane.Config{Servers: []string{"plane:1"}, KeyFile: "plane.key"}),
	)
	if err != nil {
		t.Fatal(err)
	}
	expect := func(want string, env ...string) {
		t.Helper()
		in := new(Input)
		for _, f := range in.AdminFlags(in.TokenFileFlag(), in.ProxyFlag()) {
			in.Flags = append(in.Flags, &FlagValue{Flag: f})
		}
		err := errors.Join(new(Command).Complete(in, env), a.ChooseCluster(in))
		if got := fmt.Sprintf("%s %v %s", in.Data, in.Servers, in.Key); err != nil || got != want {
			t.Errorf("with %v: got %q, %v; want %q", env, got, err, want)
		}
	}
	expect("client [host:1] host.key")
	expect("client [host:1] host.key", "AGENTDRIVE_DATA=client")
	expect("client [host:1] mine", "AGENTDRIVE_KEY=mine")
	expect("client [host:1] ", "AGENTDRIVE_TOKEN_FILE=token")
	expect("./data [other:1] ", "AGENTDRIVE_SERVERS=other:1")
	expect("./data [] ", "AGENTDRIVE_PROXY=other:1")
	expect("./data [] ", "BL_API_URL=https://example.org", "BL_API_KEY=k")
	expect("other [] ", "AGENTDRIVE_DATA=other")
	expect("plane [plane:1] plane.key", "AGENTDRIVE_DATA=plane")

	local := cluster.Dir(DefaultData)
	if err := errors.Join(local.Make(), os.WriteFile(local.ConfigFile(), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	expect("./data [] ")
}
