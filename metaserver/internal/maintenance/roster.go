package maintenance

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/kv"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/state"
)

// rosterPause bounds the rate of rosters while many sessions end.
const rosterPause = 50 * time.Millisecond

// SessionEnds tells the maintenance of a group that sessions have ended. Safe for concurrent use.
type SessionEnds struct {
	grantTTL time.Duration
	happened atomic.Bool
	wake     trigger
}

// NewSessionEnds takes the lifetime of the sessions' block grants.
func NewSessionEnds(grantTTL time.Duration) *SessionEnds {
	return &SessionEnds{grantTTL: grantTTL, wake: newTrigger()}
}

// Note is called when the end of a session has been applied.
func (e *SessionEnds) Note() {
	e.happened.Store(true)
	e.wake.fire()
}

// rosterSender sends the group's chunk.Roster when a session ends, and repeats it until that
// session's grant has expired, for chunk servers that restart or were out of reach.
type rosterSender struct {
	broadcaster
	term  uint64
	until time.Time
}

func (r *rosterSender) run(ctx context.Context) {
	r.m.runWhileLeading(ctx, "ending block grants", r.m.SessionEnds.wake, r.pass)
	r.calls.Wait()
}

func (r *rosterSender) pass(ctx context.Context) error {
	m, ends := r.m, r.m.SessionEnds
	expiry := m.Clock.Now().Add(ends.grantTTL)
	// An earlier leader may have ended sessions just before.
	if term, _ := m.Group.IsLeading(); ends.happened.Swap(false) || term != r.term {
		r.term, r.until = term, expiry
	}
	if m.Clock.Now().After(r.until) {
		return nil
	}
	roster := chunk.Roster{Until: expiry.Unix()}
	err := m.Group.View(func(v kv.View, index uint64) error {
		sessions, sessionsErr := state.Sessions(v)
		handover, err := state.ReadHandover(v, m.Clock.Now().UnixNano())
		for _, id := range handover.Left {
			roster.Live = append(roster.Live, uint64(id))
		}
		for _, s := range sessions {
			roster.Live = append(roster.Live, uint64(s.ID))
		}
		slices.Sort(roster.Live)
		roster.Next = uint64(state.FirstSessionAfter(index))
		return errors.Join(sessionsErr, err)
	})
	if err == nil {
		err = m.RefreshMap(ctx, false)
	}
	if err != nil {
		return err
	}
	grant := m.Grant(chunk.RightRead)
	r.broadcast(ctx, func(ctx context.Context, c *chunkclient.Client) error { return c.SetRoster(ctx, grant, roster) })
	return retry.Sleep(ctx, rosterPause)
}
