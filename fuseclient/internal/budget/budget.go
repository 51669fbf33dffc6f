// Package budget divides the memory of a daemon among its mounts.
//
// A mount may use what the others leave. When the mounts hold too much, those in standby give
// their caches back, and then the largest are limited. The same limit applies among the mounts of
// one sandbox, with the sandbox's size as the budget.
package budget

import (
	"context"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/retry"
)

const (
	// LongStandby is when a mount gives its caches back even if nobody needs the memory.
	LongStandby = 2 * time.Minute
	// shortStandby outlasts the kernel's cache timeouts, during which no lease can be released.
	shortStandby = 10 * time.Second

	surveyEvery  = 5 * time.Second        // looks for sandboxes in standby
	reviewEvery  = 250 * time.Millisecond // while a mount is limited because of others
	balancePause = 20 * time.Millisecond  // mounts can exceed the budget by their growth in this time
)

// Session is a fuseclient.Client.
type Session interface {
	OnGrowth(func())
	Memory() (held core.Memory, requests uint64)
	LimitMemory(core.Memory)
	DropCaches() bool
}

// Sandbox is the user of a session.
type Sandbox struct {
	ID        string
	Bytes     int
	InStandby func() bool
}

type mount struct {
	session Session
	sandbox Sandbox

	held, limit core.Memory
	requests    uint64
	awakeAt     time.Time // the last sign that the sandbox runs
	dropped     bool      // its caches, since then
}

// Budget is safe for concurrent use. A nil Budget limits nothing.
type Budget struct {
	bytes int
	grown chan struct{}

	mu     sync.Mutex // guards mounts and their fields; taken before the sessions' locks
	mounts []*mount
}

// New returns a budget of so many bytes, which Run enforces.
func New(bytes int) *Budget { return &Budget{bytes: bytes, grown: make(chan struct{}, 1)} }

// Add limits a session until remove is called.
func (b *Budget) Add(s Session, of Sandbox) (remove func()) {
	if b == nil {
		return func() {}
	}
	m := &mount{session: s, sandbox: of, awakeAt: time.Now(), limit: forMounts(min(b.bytes, of.Bytes))}
	s.LimitMemory(m.limit)
	s.OnGrowth(b.wake)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mounts = append(b.mounts, m)
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.mounts = slices.DeleteFunc(b.mounts, func(o *mount) bool { return o == m })
		b.wake()
	}
}

func (b *Budget) wake() {
	select {
	case b.grown <- struct{}{}:
	default:
	}
}

// Run returns when ctx ends.
func (b *Budget) Run(ctx context.Context) {
	survey := time.NewTicker(surveyEvery)
	defer survey.Stop()
	var review <-chan time.Time
	var busy, wasBusy bool // in this period of the survey, and in the last
	for retry.Sleep(ctx, balancePause) == nil {
		select {
		case <-ctx.Done():
		case <-review:
		case <-b.grown:
			busy = true
		case <-survey.C:
			b.survey()
			if wasBusy && !busy {
				go debug.FreeOSMemory() // an idle process would keep its garbage for minutes
			}
			busy, wasBusy = false, busy
		}
		review = nil
		if b.balance() {
			review = time.After(reviewEvery)
		}
	}
}

func (b *Budget) survey() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range b.mounts {
		// A sandbox that has woken up holds nothing more until its next request.
		if !m.dropped && !m.sandbox.InStandby() {
			m.awakeAt = time.Now()
		}
	}
}

// balance reports whether some mounts are limited because they hold too much together.
func (b *Budget) balance() (short bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	total, now := forMounts(b.bytes), time.Now()
	excess, bySandbox := -total.Cache, map[string][]*mount{}
	for _, m := range b.mounts {
		before := m.requests
		if m.held, m.requests = m.session.Memory(); m.requests != before {
			m.awakeAt, m.dropped = now, false
		}
		excess += m.held.Cache
		bySandbox[m.sandbox.ID] = append(bySandbox[m.sandbox.ID], m)
	}
	b.dropStandbyLocked(now, excess)
	common := limitFor(b.mounts, total)
	for _, mounts := range bySandbox {
		allowed := forMounts(mounts[0].sandbox.Bytes)
		own := limitFor(mounts, allowed)
		short = short || own != allowed || common != total
		limit := core.Memory{Cache: min(own.Cache, common.Cache), Writes: min(own.Writes, common.Writes)}
		for _, m := range mounts {
			if m.limit != limit {
				m.limit = limit
				m.session.LimitMemory(limit)
			}
		}
	}
	return short
}

// dropStandbyLocked empties the mounts in long standby, and then those with the next longest until excess bytes are free.
func (b *Budget) dropStandbyLocked(now time.Time, excess int) {
	slices.SortFunc(b.mounts, func(x, y *mount) int { return x.awakeAt.Compare(y.awakeAt) })
	for _, m := range b.mounts {
		standby := now.Sub(m.awakeAt)
		if standby <= shortStandby || standby < LongStandby && excess <= 0 {
			return
		}
		if !m.dropped && m.session.DropCaches() {
			excess -= m.held.Cache
			m.held.Cache, m.dropped = 0, true
			b.wake()
		}
	}
}
