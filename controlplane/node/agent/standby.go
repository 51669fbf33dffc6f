package agent

import (
	"context"
	"log/slog"
	"sync"
	"syscall"
	"time"

	"agentdrive/controlplane/node"
)

// standby freezes idle sandboxes. With a zero delay it only thaws those that an
// earlier process has frozen.
type standby struct {
	freezer node.Freezer // nil if the runtime is none
	delay   time.Duration
	log     *slog.Logger

	mu    sync.Mutex // guards gates; a leaf
	gates map[string]*gate
}

// gate keeps a sandbox thawed while requests are in it.
type gate struct {
	mu       sync.Mutex // held while freezing and thawing
	active   int
	lastUsed time.Time
	frozen   bool
	timer    *time.Timer // nil unless standby is allowed
}

// UseStandby freezes the sandboxes that allow it after delay without requests. It
// must be called before requests are served.
func (a *Agent) UseStandby(delay time.Duration, log *slog.Logger) {
	a.standby.delay, a.standby.log = delay, log
}

// gate returns nil for a sandbox that cannot be frozen.
func (s *standby) gate(id string) *gate {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gates[id] == nil && s.freezer != nil {
		if frozen, err := s.freezer.Frozen(id); err == nil {
			s.gates[id] = &gate{frozen: frozen, lastUsed: time.Now()}
		}
	}
	return s.gates[id]
}

// wake thaws a sandbox until leave is called. Only a use restarts the idle time.
func (s *standby) wake(id string, use bool) (leave func(), err error) {
	g := s.gate(id)
	if g == nil {
		return func() {}, nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.frozen {
		if err := s.freezer.Thaw(id); err != nil {
			return nil, err
		}
		g.frozen = false
		if g.timer != nil {
			g.timer.Reset(s.delay)
		}
	}
	g.active++
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.active--
		if use {
			g.lastUsed = time.Now()
		}
	}, nil
}

// disallow thaws a sandbox that is about to end, and keeps it thawed.
func (s *standby) disallow(id string) error {
	leave, err := s.wake(id, false)
	if err != nil {
		return err
	}
	defer leave()
	if g := s.gate(id); g != nil {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.timer != nil {
			g.timer.Stop()
			g.timer = nil
		}
	}
	return nil
}

func (s *standby) forget(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.gates, id)
}

// AllowStandby implements node.Standby.
func (a *Agent) AllowStandby(id string) {
	g := a.standby.gate(id)
	if g == nil || a.standby.delay == 0 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.timer == nil {
		g.timer = time.AfterFunc(a.standby.delay, func() { a.freezeIfIdle(id, g) })
	}
}

// InStandby implements node.Standby.
func (a *Agent) InStandby(id string) bool {
	g := a.standby.gate(id)
	if g == nil {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.frozen
}

// freezeIfIdle runs on the gate's timer, and sets it again unless the sandbox is frozen.
func (a *Agent) freezeIfIdle(id string, g *gate) {
	delay := a.standby.delay
	idle := func() bool {
		if g.timer == nil || g.frozen {
			return false
		}
		wait := time.Until(g.lastUsed.Add(delay))
		if g.active > 0 {
			wait = delay
		}
		if wait > 0 {
			g.timer.Reset(wait)
		}
		return wait <= 0
	}
	g.mu.Lock()
	ask := idle()
	g.mu.Unlock()
	if !ask {
		return
	}
	health, err := a.Health(context.Background(), id)
	g.mu.Lock()
	defer g.mu.Unlock()
	if !idle() {
		return
	}
	if err == nil && health.Processes == 0 {
		if g.frozen, err = a.standby.freezer.Freeze(id); err != nil {
			a.standby.log.Warn("cannot put a sandbox in standby", "sandbox", id, "err", err)
		}
	}
	if !g.frozen {
		g.timer.Reset(delay)
	}
}

// Signal implements node.Signaler. The sandbox stays out of standby afterward.
func (a *Agent) Signal(id string, sig syscall.Signal) (int, error) {
	runtime, ok := a.runtime.(node.Signaler)
	if err := a.standby.disallow(id); err != nil || !ok {
		return 0, err
	}
	return runtime.Signal(id, sig)
}
