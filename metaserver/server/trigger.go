package server

import "context"

// trigger starts the next pass of a loop without waiting for its timer.
type trigger chan struct{}

func newTrigger() trigger { return make(trigger, 1) }

func (t trigger) fire() {
	select {
	case t <- struct{}{}:
	default:
	}
}

// runWhileLeading calls pass about once a second while this server leads the group.
func (m *maintainer) runWhileLeading(ctx context.Context, name string, wake trigger, pass func(context.Context) error) {
	cfg := &m.s.cfg
	for ctx.Err() == nil {
		timer := cfg.Clock.NewTimer(m.nextPause())
		select {
		case <-timer.C():
		case <-wake:
		case <-ctx.Done():
		}
		timer.Stop()
		if _, ok := m.h.group.IsLeading(); !ok {
			continue
		}
		if err := pass(ctx); err != nil && !away(err) && ctx.Err() == nil {
			cfg.Log.Warn(name+" failed; will retry", "group", m.h.id, "err", err)
		}
	}
}
