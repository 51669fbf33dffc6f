//go:build linux

package replay

import (
	"sync"
	"time"
)

// RoundTimeout is how long a change waits for earlier events. It exceeds the leader's wait for the other mounts.
const RoundTimeout = 5 * time.Second

// Rounds lets a program's own change wait until the earlier changes of other mounts have been replayed.
type Rounds struct {
	mu        sync.Mutex    // guards the fields; a leaf
	following bool          // the follower runs and keeps up, so waiting is of use
	next      chan struct{} // closed after the follower's next round; nil if nobody waits for that
	wanted    chan struct{} // closed when next is made
}

func newRounds() *Rounds { return &Rounds{wanted: make(chan struct{})} }

// Following reports whether Await would wait.
func (r *Rounds) Following() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.following
}

// Await waits for a round of the follower that begins after this call.
func (r *Rounds) Await(cancel <-chan struct{}) {
	r.mu.Lock()
	if !r.following {
		r.mu.Unlock()
		return
	}
	if r.next == nil {
		r.next = make(chan struct{})
		close(r.wanted)
	}
	done := r.next
	r.mu.Unlock()

	select {
	case <-done:
	case <-cancel:
	case <-time.After(RoundTimeout):
		r.setFollowing(false)
	}
}

func (r *Rounds) setFollowing(following bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.following = following
}

// roundWanted returns a channel that is closed when a change waits for the next round.
func (r *Rounds) roundWanted() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.wanted
}

// beginRound is called before the follower asks for changes. It returns nil if no change
// waits, and otherwise the channel to close after the replay.
func (r *Rounds) beginRound() (done chan<- struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if done = r.next; done != nil {
		r.next, r.wanted = nil, make(chan struct{})
	}
	return done
}

// stop is called when the follower ends or fails. No change waits until setFollowing.
func (r *Rounds) stop() {
	r.setFollowing(false)
	if done := r.beginRound(); done != nil {
		close(done)
	}
}
