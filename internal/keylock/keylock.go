// Package keylock has one lock for each key, such as the name of a drive.
package keylock

import (
	"context"
	"sync"
)

// Locks takes memory only for the keys that are locked. The zero value is ready to use.
// Safe for concurrent use.
type Locks[K comparable] struct {
	held sync.Map // K -> a channel that is closed at the unlock
}

// Lock waits until no other caller holds the key. If ctx ends first, it returns ctx.Err().
func (l *Locks[K]) Lock(ctx context.Context, key K) (unlock func(), _ error) {
	if unlock, ok := l.LockUnless(ctx.Done(), key); ok {
		return unlock, nil
	}
	return nil, ctx.Err()
}

// TryLock locks the key if no other caller holds it.
func (l *Locks[K]) TryLock(key K) (unlock func(), ok bool) {
	now := make(chan struct{})
	close(now)
	return l.LockUnless(now, key)
}

// LockUnless waits until no other caller holds the key, or until cancel is closed.
func (l *Locks[K]) LockUnless(cancel <-chan struct{}, key K) (unlock func(), ok bool) {
	for own := make(chan struct{}); ; {
		other, taken := l.held.LoadOrStore(key, own)
		if !taken {
			return func() {
				l.held.Delete(key)
				close(own)
			}, true
		}
		select {
		case <-other.(chan struct{}):
		case <-cancel:
			return nil, false
		}
	}
}
