// Package broadcast wakes all goroutines that wait for a change. Unlike sync.Cond it hands out a
// channel, so that a waiter can also wait for its context or a timer.
package broadcast

import "sync"

// Signal announces changes of some state. The zero value is ready to use. Safe for concurrent use.
//
// To miss no change, a waiter calls Next before it reads the state, or under the lock of the state.
type Signal struct {
	mu   sync.Mutex    // leaf
	next chan struct{} // nil until somebody waits
}

// Next returns a channel that the next call of Notify closes.
func (s *Signal) Next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next == nil {
		s.next = make(chan struct{})
	}
	return s.next
}

// Notify wakes all current waiters.
func (s *Signal) Notify() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next != nil {
		close(s.next)
		s.next = nil
	}
}
