package agent

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// standby freezes idle sandboxes. With a zero delay it only thaws those that an
// earlier process has frozen.
type standby struct {
	freezer node.Freezer // nil if the runtime is none
	delay   time.Duration
	log     *slog.Logger
	thaw    func(id string) error

	hibernateAfter time.Duration // 0: never

	mu    sync.Mutex // guards gates; a leaf
	gates map[string]*gate
}

// gate keeps a sandbox thawed while requests are in it.
type gate struct {
	mu       sync.Mutex // held while freezing and thawing
	active   int
	lastUsed time.Time
	frozen   atomic.Bool // read without mu, which is held while memory is saved
	frozenAt time.Time
	shelved  bool
	failure  error // of the last wake, which ended at failedAt
	failedAt time.Time
	allowing atomic.Bool // an AllowStandby awaits mu, and nothing has overruled it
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
			s.gates[id] = &gate{lastUsed: time.Now(), frozenAt: time.Now()}
			s.gates[id].frozen.Store(frozen)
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
	arrived := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.frozen.Load() && g.failedAt.After(arrived) { // each further attempt could take as long
		return nil, g.failure
	}
	if err := s.thawLocked(id, g); err != nil {
		return nil, err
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

func (s *standby) thawLocked(id string, g *gate) error {
	if g.shelved {
		return errs.E("", errs.Unavailable, "its host is stopping", nil)
	} else if !g.frozen.Load() {
		return nil
	}
	if err := s.thaw(id); err != nil {
		g.failure, g.failedAt = err, time.Now()
		return err
	}
	g.frozen.Store(false)
	if g.timer != nil {
		g.timer.Reset(s.delay)
	}
	return nil
}

// disallowStandby thaws a sandbox that is about to end, and keeps it thawed. A virtual
// machine ends even if it cannot be thawed, and a hibernated one ends as it is.
func (a *Agent) disallowStandby(id string) error {
	g := a.standby.gate(id)
	if g == nil {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.allowing.Store(false)
	if a.hibernation(id) == nil {
		if err := a.standby.thawLocked(id, g); err != nil && !a.isVM(id) {
			return err
		}
	}
	if g.timer != nil {
		g.timer.Stop()
		g.timer = nil
	}
	return nil
}

func (s *standby) forget(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.gates, id)
}

// AllowStandby implements node.Standby. It does not wait while memory is saved or loaded.
func (a *Agent) AllowStandby(id string) {
	switch g := a.standby.gate(id); {
	case g == nil:
	case g.mu.TryLock():
		defer g.mu.Unlock()
		a.allowLocked(id, g)
	case !g.allowing.Swap(true):
		go func() {
			g.mu.Lock()
			defer g.mu.Unlock()
			if g.allowing.Swap(false) {
				a.allowLocked(id, g)
			}
		}()
	}
}

func (a *Agent) allowLocked(id string, g *gate) {
	a.unshelve(id, g)
	if g.timer == nil && a.standby.delay > 0 {
		g.timer = time.AfterFunc(a.standby.delay, func() { a.freezeIfIdle(id, g) })
	}
}

// Wake implements node.Waker.
func (a *Agent) Wake(id string) (leave func(), err error) { return a.standby.wake(id, true) }

// InStandby implements node.Standby.
func (a *Agent) InStandby(id string) bool {
	g := a.standby.gate(id)
	return g != nil && g.frozen.Load()
}

// freezeIfIdle runs on the gate's timer, and sets it again unless the sandbox is frozen.
func (a *Agent) freezeIfIdle(id string, g *gate) {
	delay := a.standby.delay
	idle := func() bool {
		if g.timer == nil {
			return false
		} else if g.frozen.Load() {
			a.hibernateIfDue(id, g)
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
		frozen, err := a.standby.freezer.Freeze(id)
		g.frozen.Store(frozen)
		if err != nil {
			a.standby.log.Warn("cannot put a sandbox in standby", "sandbox", id, "err", err)
		}
	}
	g.frozenAt = time.Now()
	if g.frozen.Load() {
		a.hibernateIfDue(id, g)
	} else {
		g.timer.Reset(delay)
	}
}

// Signal implements node.Signaler. The sandbox stays out of standby afterward.
func (a *Agent) Signal(id string, sig syscall.Signal) (int, error) {
	runtime, ok := a.runtime.(node.Signaler)
	if err := a.disallowStandby(id); err != nil || !ok {
		return 0, err
	}
	return runtime.Signal(id, sig)
}
