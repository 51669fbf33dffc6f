package server

import (
	"context"
	"sync"
)

// nameLocks has a lock for each name of a drive. The zero value is ready to use.
type nameLocks struct {
	held sync.Map // name -> a channel that is closed at the unlock
}

func (l *nameLocks) lock(ctx context.Context, name string) (unlock func(), _ error) {
	for own := make(chan struct{}); ; {
		other, taken := l.held.LoadOrStore(name, own)
		if !taken {
			return func() {
				l.held.Delete(name)
				close(own)
			}, nil
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return nil, contextError("drive.lock", ctx)
		}
	}
}
