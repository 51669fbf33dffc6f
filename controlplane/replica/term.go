package replica

import (
	"context"
	"fmt"
	"sync"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// Term is the leadership of this replica.
type Term struct {
	Number uint64

	election *Election
	lose     sync.Once
	lost     chan struct{}
}

func (t *Term) errLost() error {
	return errs.E("", errs.NotLeader, fmt.Sprintf("this control plane's leader term %d has ended", t.Number), nil)
}

func (t *Term) confirm(ctx context.Context) (Leader, error) {
	l, err := t.election.read(ctx)
	if err == nil && (l.Term != t.Number || l.Resigned) {
		t.lose.Do(func() { close(t.lost) })
		err = t.errLost()
	}
	return l, err
}

// Check returns nil if no other leader had been elected when it was called, and
// errs.NotLeader if one has been. The next leader therefore sees everything that
// was done before the call.
func (t *Term) Check(ctx context.Context) error {
	_, err := t.confirm(ctx)
	return err
}

// Hold renews the term. It returns errs.NotLeader once another replica has been
// elected, and nil when ctx ends. An outage of the metadata servers does not end
// the term, so requests that need no records keep working.
func (t *Term) Hold(ctx context.Context) error {
	e := t.election
	for ctx.Err() == nil {
		l, err := t.confirm(ctx)
		switch {
		case err == nil && e.TTL == 0:
			err = t.awaitChange(ctx)
		case err == nil && !e.isStalled():
			err = e.write(ctx, l)
		}
		select {
		case <-t.lost:
			return t.errLost()
		default:
		}
		if err != nil && ctx.Err() == nil {
			e.Log.Warn("cannot renew the leader term; will retry", "err", err)
			_ = retry.Sleep(ctx, DefaultTTL/6)
		} else {
			_ = retry.Sleep(ctx, e.TTL/6)
		}
	}
	return nil
}

func (t *Term) awaitChange(ctx context.Context) error {
	records := t.election.Records
	since, err := records.Now(ctx)
	if err == nil {
		err = t.Check(ctx)
	}
	if err == nil {
		_, _, err = records.Watch(ctx, recordKey, since)
	}
	if errs.Is(err, errs.Range) {
		return nil
	}
	return err
}

// Resign lets another replica take over without waiting for the TTL.
func (t *Term) Resign() {
	if t.election.TTL == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if l, err := t.confirm(ctx); err == nil {
		l.Resigned = true
		_ = t.election.write(ctx, l) // otherwise the term expires
	}
}

// Records returns records that refuse writes after the term. A write that has
// passed the check may still arrive late, but compare-and-set keeps it from
// replacing anything that the next leader wrote.
func (t *Term) Records() kernel.Records { return fenced{t.election.Records, t} }

type fenced struct {
	kernel.Records
	term *Term
}

func (f fenced) Put(ctx context.Context, key string, value []byte, expect uint64) (uint64, error) {
	if err := f.term.Check(ctx); err != nil {
		return 0, err
	}
	return f.Records.Put(ctx, key, value, expect)
}

func (f fenced) Delete(ctx context.Context, key string, expect uint64) error {
	if err := f.term.Check(ctx); err != nil {
		return err
	}
	return f.Records.Delete(ctx, key, expect)
}
