package recordcache

import (
	"context"
	"sync"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

// roundTimeout bounds one attempt to catch up, which may list all records of some kinds.
const roundTimeout = 30 * time.Second

// View is a Cache of records that another process writes.
type View struct {
	*Cache
	// Changed is called, one call at a time, with each key that has changed, or with ""
	// if any may have. If it fails, it is called again.
	Changed func(ctx context.Context, key string) error

	// Of the running round.
	revision uint64
	known    bool

	rounds  sync.Mutex // guards the fields below; leaf
	next    *round     // which has not begun
	started time.Time  // of the running round; zero if there is none
}

type round struct {
	done chan struct{}
	err  error
}

// Sync reports whether the view has seen all changes made before the call. Concurrent calls
// share one read. It fails after patience, and at once while a read has taken longer.
func (v *View) Sync(patience time.Duration) bool {
	v.rounds.Lock()
	if v.next == nil {
		v.next = &round{done: make(chan struct{})}
	}
	if v.started.IsZero() {
		v.started = time.Now()
		go v.runRounds()
	}
	r, left := v.next, patience-time.Since(v.started)
	v.rounds.Unlock()
	select {
	case <-r.done:
		return r.err == nil
	case <-time.After(left):
		return false
	}
}

func (v *View) runRounds() {
	for r := v.takeRound(); r != nil; r = v.takeRound() {
		r.err = v.catchUp()
		close(r.done)
	}
}

func (v *View) takeRound() (r *round) {
	v.rounds.Lock()
	defer v.rounds.Unlock()
	r, v.next, v.started = v.next, nil, time.Time{}
	if r != nil {
		v.started = time.Now()
	}
	return r
}

func (v *View) catchUp() error {
	ctx, cancel := context.WithTimeout(context.Background(), roundTimeout)
	defer cancel()
	now, err := v.Now(ctx)
	if err != nil {
		return err
	}
	v.known = v.known && v.revision <= now // or the metadata was rolled back
	for v.known && v.revision < now {
		changes, revision, err := v.Watch(ctx, "", v.revision)
		if errs.Is(err, errs.Range) {
			v.known = false
			break
		}
		if err == nil {
			err = v.apply(ctx, changes)
		}
		if err != nil {
			return err
		}
		v.revision = revision
	}
	if !v.known {
		v.mu.Lock()
		clear(v.entries)
		v.mu.Unlock()
		err = v.Changed(ctx, "")
		v.revision, v.known = now, err == nil
	}
	return err
}

func (v *View) apply(ctx context.Context, changes []kernel.Record) error {
	for _, change := range changes {
		v.forget(change.Key)
		if err := v.Changed(ctx, change.Key); err != nil {
			return err
		}
	}
	return nil
}
