package kernel

import (
	"context"
	"encoding/json"
	"log/slog"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/internal/worker"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// Pauses after errors: they double from the first to the last.
const (
	firstPause = 200 * time.Millisecond
	lastPause  = time.Minute
)

// Loop calls a reconciler for the resources of one kind.
type Loop[S, T any] struct {
	Resources  *Collection[S, T]
	Reconciler Reconciler[S, T]
	Workers    int         // resources worked on at once, besides those that only wait; 0: 8
	Clock      clock.Clock // nil: the host's
	Log        *slog.Logger

	mu    sync.Mutex // guards what follows and the fields of items
	some  *sync.Cond // ready has grown, or done is set
	items map[string]*item
	ready []string // keys whose item is queued, first come, first served
	done  bool
	round uint64 // counts lists of everything
}

// item is what the loop knows about a resource.
type item struct {
	queued  bool
	running bool
	removed bool
	seen    uint64 // revision of the newest change that was told
	ran     uint64 // up to this revision the reconciler knows everything
	due     bool   // its time has come, whatever has changed
	errors  int    // in a row
	timer   clock.Timer
	asked   asked  // at the last call
	wants   asked  // at the newest change
	round   uint64 // of the list or change that last told that it exists
}

// asked is what users want of a resource. A change of it ends the pause after
// an error; what the reconciler itself changes does not.
type asked struct {
	generation uint64
	deleted    bool
}

// readAsked reads what is asked from a record; one that cannot be read is
// reported when it is worked on.
func readAsked(rec Record) asked {
	var head struct {
		Generation uint64     `json:"generation"`
		Deleted    *time.Time `json:"deleted"`
	}
	if err := json.Unmarshal(rec.Value, &head); err != nil {
		return asked{}
	}
	return asked{head.Generation, head.Deleted != nil}
}

// Run works until ctx ends and returns when no reconciler runs any more. Only
// one process may run the loop of a kind at a time. Errors of the records are
// logged and waited out.
func (l *Loop[S, T]) Run(ctx context.Context) {
	if l.Workers == 0 {
		l.Workers = 8
	}
	if l.Clock == nil {
		l.Clock = clock.Real{}
	}
	if l.Log == nil {
		l.Log = slog.New(slog.DiscardHandler)
	}
	l.some, l.items = sync.NewCond(&l.mu), map[string]*item{}
	l.ready, l.done = nil, false

	var workers sync.WaitGroup
	workers.Go(func() { l.work(ctx) })
	l.watch(ctx)
	l.stop()
	workers.Wait()
}

func (l *Loop[S, T]) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.done = true
	for _, it := range l.items {
		it.stopTimer()
	}
	l.some.Broadcast()
}

// watch learns of changes until ctx ends.
func (l *Loop[S, T]) watch(ctx context.Context) {
	backoff := retry.Backoff{Min: firstPause, Max: lastPause / 12}
	since, listed, failures := uint64(0), false, 0
	for ctx.Err() == nil {
		now, err := since, error(nil)
		if listed {
			now, err = l.follow(ctx, since)
		} else {
			now, err = l.list(ctx)
		}
		switch {
		case err == nil:
			since, listed, failures = now, true, 0
		case errs.Is(err, errs.Range):
			listed = false
		case ctx.Err() == nil:
			pause := backoff.Delay(failures)
			l.Log.Warn("cannot watch resources; will retry", "kind", l.Resources.kind, "pause", pause, "error", err)
			l.sleep(ctx, pause)
			failures++
		}
	}
}

// follow waits for changes after since and returns the revision to go on from.
func (l *Loop[S, T]) follow(ctx context.Context, since uint64) (uint64, error) {
	changes, now, err := l.Resources.records.Watch(ctx, l.Resources.kind+"/", since)
	for _, rec := range changes {
		l.changed(rec)
	}
	return now, err
}

// list learns of everything that exists, and by that of what does not any
// more. It returns the revision to go on from.
func (l *Loop[S, T]) list(ctx context.Context) (uint64, error) {
	since, err := l.Resources.records.Now(ctx)
	if err != nil {
		return 0, err
	}
	l.mu.Lock()
	l.round++
	l.mu.Unlock()
	after := ""
	for {
		records, err := l.Resources.records.List(ctx, l.Resources.kind+"/", after, 0)
		if err != nil {
			return 0, err
		}
		if len(records) == 0 {
			break
		}
		for _, rec := range records {
			l.changed(rec)
		}
		after = records[len(records)-1].Key
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, it := range l.items {
		if it.round != l.round {
			it.removed = true
			l.settle(key, it)
		}
	}
	return since, nil
}

func (l *Loop[S, T]) sleep(ctx context.Context, d time.Duration) {
	t := l.Clock.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C():
	case <-ctx.Done():
	}
}

// changed notes a change and queues the resource if it must be looked at.
func (l *Loop[S, T]) changed(rec Record) {
	l.mu.Lock()
	defer l.mu.Unlock()
	it := l.items[rec.Key]
	if rec.Value == nil {
		if it != nil && rec.Revision > it.seen {
			it.removed = true
			l.settle(rec.Key, it)
		}
		return
	}
	if it == nil {
		it = &item{}
		l.items[rec.Key] = it
	}
	it.round = l.round
	if rec.Revision <= it.seen {
		return
	}
	it.seen, it.removed, it.wants = rec.Revision, false, readAsked(rec)
	if it.errors == 0 || it.wants != it.asked {
		l.settle(rec.Key, it)
	}
}

// settle queues an item that needs a call and forgets one that needs none ever
// again. l.mu is held.
func (l *Loop[S, T]) settle(key string, it *item) {
	switch {
	case it.running || it.queued:
	case it.removed:
		it.stopTimer()
		delete(l.items, key)
	case it.due || it.seen > it.ran:
		it.stopTimer()
		it.queued = true
		l.ready = append(l.ready, key)
		l.some.Signal()
	}
}

func (it *item) stopTimer() {
	if it.timer != nil {
		it.timer.Stop()
		it.timer = nil
	}
}

// work takes resources from the queue until the loop ends.
func (l *Loop[S, T]) work(ctx context.Context) {
	var calls sync.WaitGroup
	defer calls.Wait()
	busy := make(chan struct{}, l.Workers)
	for {
		busy <- struct{}{}
		l.mu.Lock()
		for len(l.ready) == 0 && !l.done {
			l.some.Wait()
		}
		if l.done {
			l.mu.Unlock()
			return
		}
		key := l.ready[0]
		l.ready = l.ready[1:]
		it := l.items[key]
		it.queued, it.due, it.running = false, false, true
		seen := it.seen
		l.mu.Unlock()

		calls.Go(func() {
			release := sync.OnceFunc(func() { <-busy })
			defer release()
			end := l.reconcile(worker.WithRelease(ctx, release), key)
			if end.gone {
				end.known = seen // changes that came meanwhile may be of another resource
			}

			l.mu.Lock()
			it.running = false
			l.finish(key, it, end)
			l.mu.Unlock()
		})
	}
}

// outcome is how a call of the reconciler ended.
type outcome struct {
	known uint64 // revision up to which the reconciler knows everything
	asked asked
	next  time.Time
	gone  bool // the resource does not exist any more
	err   error
}

// reconcile calls the reconciler once and stores what it changed, or removes
// the record at the end of a resource.
func (l *Loop[S, T]) reconcile(ctx context.Context, key string) outcome {
	workspace, name, _ := strings.Cut(strings.TrimPrefix(key, l.Resources.kind+"/"), "/")
	log := l.Log.With("kind", l.Resources.kind, "workspace", workspace, "name", name)
	r, err := l.Resources.Get(ctx, workspace, name)
	if err != nil {
		if !errs.Is(err, errs.NotExist) && ctx.Err() == nil {
			log.Error("resource cannot be read", "error", err)
		}
		return outcome{gone: errs.Is(err, errs.NotExist), err: err}
	}
	end := outcome{known: r.Revision, asked: asked{r.Generation, r.Deleted != nil}}
	end.next, end.err = l.Reconciler.Reconcile(ctx, r)
	if end.err == nil && r.Deleted != nil && end.next.IsZero() {
		end.err = l.Resources.Remove(ctx, r)
		end.gone = end.err == nil
		return end
	}
	if end.err != nil && ctx.Err() == nil {
		log.Warn("reconcile failed; will retry", "error", end.err)
		r.Note(Event{Type: "error", Status: r.Phase, Message: end.err.Error()})
	}
	err = l.Resources.Save(ctx, r)
	end.gone = errs.Is(err, errs.NotExist)
	if end.err == nil {
		end.err = err
	}
	if !r.superseded {
		end.known = r.Revision
	}
	return end
}

// finish decides when the resource is looked at again. l.mu is held.
func (l *Loop[S, T]) finish(key string, it *item, end outcome) {
	it.ran, it.asked = max(it.ran, end.known), end.asked
	if l.done {
		return
	}
	if end.err == nil || end.gone {
		it.errors = 0
		if !end.next.IsZero() && !end.gone {
			l.wake(key, it, end.next.Sub(l.Clock.Now()))
		}
		l.settle(key, it)
		return
	}
	pause := retry.Backoff{Min: firstPause, Max: lastPause}.Delay(it.errors)
	it.errors++
	if it.seen > it.ran && it.wants != it.asked {
		l.settle(key, it)
	} else {
		l.wake(key, it, pause)
	}
}

// wake queues the item after d. l.mu is held.
func (l *Loop[S, T]) wake(key string, it *item, d time.Duration) {
	it.stopTimer()
	var timer clock.Timer
	timer = l.Clock.AfterFunc(max(d, 0), func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.done || it.timer != timer { // stopped, or replaced
			return
		}
		it.timer = nil
		it.due = true
		l.settle(key, it)
	})
	it.timer = timer
}
