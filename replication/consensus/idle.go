package consensus

import (
	"time"

	"github.com/hashicorp/raft"

	"agentdrive/internal/clock"
)

// The library has two random timers for each follower of each group, and both fire every 50 to 100 ms.
// These waits keep them from waking the servers of an idle cluster hundreds of times a second.

// awaitTick is sleep for a loop with this period.
func (g *Group) awaitTick(period time.Duration) bool {
	return g.sleep(clock.UntilTick(time.Now(), period))
}

// heartbeatPeriod is the library's longest, so a follower's patience with a paused leader stays the same.
func (g *Group) heartbeatPeriod() time.Duration { return g.cfg.Tuning.Heartbeat / 5 }

// untilHeartbeatWithin shortens a wait to the last heartbeat that is due in it, if there is one.
func (g *Group) untilHeartbeatWithin(wait time.Duration) time.Duration {
	if shorter := time.Until(time.Now().Add(wait).Truncate(g.heartbeatPeriod())); shorter > 0 {
		return shorter
	}
	return wait
}

// awaitHeartbeat makes the heartbeats for all followers and groups leave together.
func (t *transport) awaitHeartbeat(follower raft.ServerID) {
	if due, ok := t.heartbeatDue.Load(follower); ok {
		t.g.sleep(time.Until(due.(time.Time)))
	}
	now := time.Now()
	t.heartbeatDue.Store(follower, now.Add(clock.UntilTick(now, t.g.heartbeatPeriod())))
}

// awaitEntries waits while a follower knows that the whole log is committed, but for at most a heartbeat timeout.
func (p *pipeline) awaitEntries() {
	appended := p.g.log.appended.Next()
	if last, err := p.g.log.LastIndex(); err != nil || last != p.commitIndex {
		return
	}
	select {
	case <-appended:
	case <-time.After(clock.UntilTick(time.Now(), p.g.cfg.Tuning.Heartbeat)):
	case <-p.g.ctx.Done():
	}
}
