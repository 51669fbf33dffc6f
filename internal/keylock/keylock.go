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
	for own := make(chan struct{}); ; {
		other, taken := l.held.LoadOrStore(key, own)
		if !taken {
			return func() {
				l.held.Delete(key)
				close(own)
			}, nil
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
