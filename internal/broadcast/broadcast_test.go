package broadcast

import "testing"

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func TestNotifyWakesOnlyEarlierWaiters(t *testing.T) {
	var s Signal
	s.Notify()
	first, second := s.Next(), s.Next()
	if isClosed(first) || isClosed(second) {
		t.Error("a waiter was woken by an earlier change")
	}
	s.Notify()
	if !isClosed(first) || !isClosed(second) {
		t.Error("a waiter has missed a change")
	}
	if isClosed(s.Next()) {
		t.Error("a later waiter was woken")
	}
}
