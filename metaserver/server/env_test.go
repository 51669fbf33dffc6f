package server

import (
	"context"
	"sync/atomic"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/state"
)

// testEnv is the environment of maintenance tasks whose passes a test makes itself.
type testEnv struct {
	*maintenance.Env
	skipped atomic.Int64
	// beforeMove is called once, before the next move of blocks is committed.
	beforeMove func()
}

func (w *world) env(group uint32) *testEnv {
	e := &testEnv{Env: w.srv.replicas.get(group).newEnv()}
	e.Clock, e.Group = skippingClock{e.Clock, e}, hookedGroup{e.Group, e}
	return e
}

// skip advances the tasks' monotonic time. The server's own timers do not fire.
func (e *testEnv) skip(d time.Duration) { e.skipped.Add(int64(d)) }

type skippingClock struct {
	clock.Clock
	env *testEnv
}

func (c skippingClock) Mono() int64 { return c.Clock.Mono() + c.env.skipped.Load() }

type hookedGroup struct {
	maintenance.Group
	env *testEnv
}

func (g hookedGroup) Submit(ctx context.Context, op state.Internal) error {
	if _, moves := op.(*state.MoveBlocks); moves && g.env.beforeMove != nil {
		g.env.beforeMove()
		g.env.beforeMove = nil
	}
	return g.Group.Submit(ctx, op)
}
