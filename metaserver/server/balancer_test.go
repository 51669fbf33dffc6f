package server

import (
	"testing"
	"time"

	"agentdrive/internal/testing/fakeclock"
	"agentdrive/metaserver/internal/layout"
)

func TestServerIsOutOnlyAfterOneLongOutage(t *testing.T) {
	now := fakeclock.New(time.Now())
	b := &balancer{cfg: &Config{Clock: now}}
	for i, step := range []struct{ up, out, returned bool }{{}, {}, {up: true, returned: true}, {up: true}, {}, {}, {out: true}, {out: true}} {
		servers := []layout.Server{{ID: 1, Up: step.up}}
		if returned := b.noteOutages(servers, 2*time.Minute); returned != step.returned || servers[0].Out != step.out {
			t.Errorf("minute %d: returned %v, out %v", i, returned, servers[0].Out)
		}
		now.Advance(time.Minute)
	}
}
