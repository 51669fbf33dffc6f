package consensus

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// The library looks at the silence of its leader at random moments: between one and
// three heartbeat timeouts after the last word. A candidate is refused by whoever
// has not looked yet, and by whoever has the longer log, and then waits for another
// heartbeat timeout or two. So this makes the followers look one after the other, a
// quarter of a heartbeat apart, the one with the longest log last: nobody is left then
// who could refuse him. Nothing counts as silence that did not before.

// watchLeader makes Raft look when its leader was silent for too long.
func (g *Group) watchLeader() {
	defer g.bg.Done()
	hb := g.cfg.Tuning.Heartbeat
	early := hb * 3 / 4 // time to ask the others
	t := time.NewTimer(early)
	defer t.Stop()
	var rank time.Duration
	for asked := false; ; {
		select {
		case <-t.C:
		case <-g.stop:
			return
		}
		silent := g.silence()
		if silent < early {
			asked = false
			t.Reset(g.untilHeartbeatWithin(early - silent))
			continue
		}
		if !asked {
			asked = true
			rank = g.rank()
			silent = g.silence()
		}
		if left := hb + rank*hb/4 - silent; left > 0 {
			t.Reset(left)
			continue
		}
		g.look()
		asked = false
		t.Reset(hb)
	}
}

// silence is how long the leader has said nothing; 0 if there is none, or this is it.
func (g *Group) silence() time.Duration {
	if leader, _ := g.Leader(); leader == 0 || leader == g.cfg.ID {
		return 0
	}
	return time.Since(g.raft.LastContact())
}

// rank counts the followers that would be refused where this server would not:
// those with a shorter log, and of equal ones those with a lower number. Who does
// not answer has no say.
func (g *Group) rank() (rank time.Duration) {
	leader, _ := g.Leader()
	own := g.LastIndex()
	ctx, cancel := context.WithTimeout(context.Background(), g.cfg.Tuning.Heartbeat/8)
	defer cancel()
	type answer struct {
		id   uint32
		last uint64
		err  error
	}
	voters := g.voters()
	answers := make(chan answer, len(voters))
	asked := 0
	for _, p := range voters {
		if p.ID == leader || p.ID == g.cfg.ID || g.cfg.Terms == nil {
			continue
		}
		asked++
		go func() {
			last, err := g.cfg.Terms.AskLast(ctx, p)
			answers <- answer{p.ID, last, err}
		}()
	}
	for range asked {
		select {
		case a := <-answers:
			if a.err == nil && (a.last < own || a.last == own && a.id < g.cfg.ID) {
				rank++
			}
		case <-ctx.Done():
			return rank
		}
	}
	return rank
}

// look has Raft compare the time of the last word with the heartbeat timeout: it
// does when that becomes shorter.
func (g *Group) look() {
	for _, hb := range []time.Duration{g.cfg.Tuning.Heartbeat, g.cfg.Tuning.Heartbeat - 1} {
		g.reload(func(c *raft.ReloadableConfig) { c.HeartbeatTimeout = hb })
	}
}
