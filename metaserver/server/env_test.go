package server

import (
	"sync/atomic"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/metaserver/internal/maintenance"
)

// testEnv is the environment of maintenance tasks whose passes a test makes itself.
type testEnv struct {
	*maintenance.Env
	skipped atomic.Int64
}

func (w *world) env(group uint32) *testEnv {
	e := &testEnv{Env: w.srv.replicas.get(group).newEnv()}
	e.Clock = skippingClock{e.Clock, e}
	return e
}

// skip advances the tasks' monotonic time. The server's own timers do not fire.
func (e *testEnv) skip(d time.Duration) { e.skipped.Add(int64(d)) }

type skippingClock struct {
	clock.Clock
	env *testEnv
}

func (c skippingClock) Mono() int64 { return c.Clock.Mono() + c.env.skipped.Load() }
