package sandbox

import (
	"sync"
	"time"
)

// uses knows when sandboxes were last used. A request uses one from its begin
// to its end, however long it takes.
type uses struct {
	mu   sync.Mutex // leaf; guards all
	seen map[string]*use
}

// use is that of one sandbox.
type use struct {
	open int // requests that have not ended
	last time.Time
}

// begin notes a request and counts those in flight; the caller must call done at its end.
func (u *uses) begin(uid string) (done func(), open int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	x := u.of(uid)
	x.open++
	x.last = time.Now()
	return func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		x.open--
		x.last = time.Now()
	}, x.open
}

// of returns the entry of a sandbox. u.mu is held.
func (u *uses) of(uid string) *use {
	if u.seen == nil {
		u.seen = map[string]*use{}
	}
	x := u.seen[uid]
	if x == nil {
		x = &use{}
		u.seen[uid] = x
	}
	return x
}

// note tells of a use until some time, which cannot be later than now.
func (u *uses) note(uid string, until time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if now := time.Now(); until.After(now) {
		until = now
	}
	if x := u.of(uid); until.After(x.last) {
		x.last = until
	}
}

// last is when the sandbox was last used; zero: not since this process began.
func (u *uses) last(uid string) time.Time {
	u.mu.Lock()
	defer u.mu.Unlock()
	x := u.seen[uid]
	switch {
	case x == nil:
		return time.Time{}
	case x.open > 0:
		return time.Now()
	}
	return x.last
}

func (u *uses) forget(uid string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.seen, uid)
}
