//go:build linux

package planeflags

import (
	"slices"
	"testing"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

func TestPoolsFlag(t *testing.T) {
	var c plane.Config
	err := (&Options{pools: "blaxel/node=2, team@app:v1=3x512"}).readPools(&c)
	want := []node.Pool{{Workspace: "default", Image: "blaxel/node", Size: 2, MemoryMiB: 4096}, {Workspace: "team", Image: "app:v1", Size: 3, MemoryMiB: 512}}
	if err != nil || !slices.Equal(c.Pools, want) {
		t.Errorf("got %+v, %v", c.Pools, err)
	}
	for text, c := range map[string]plane.Config{"app": {}, "app=-1": {}, "app=1x1": {}, "app=1x2GiB": {}, "app=9999": {}, "A::=1": {}, "app=1": {GVisor: true}} {
		if err := (&Options{pools: text}).readPools(&c); !errs.Is(err, errs.Usage) {
			t.Errorf("%s: %v", text, err)
		}
	}
}
