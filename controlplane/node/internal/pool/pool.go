// Package pool keeps the pools of a runtime at their sizes. A warm sandbox is a container or pod that waits in a pool.
package pool

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// Warm is a warm sandbox, which its runtime knows as a T.
type Warm[T any] struct {
	Value T
	// Kind is equal for warm sandboxes that can stand in for each other. It is empty for a warm sandbox that nobody can use.
	Kind string
}

// Template makes the warm sandboxes that a pool needs now. Its kind changes with the pool's image.
type Template struct {
	Kind string
	Add  func(ctx context.Context) error
}

// Runtime has the warm sandboxes, and hands each to at most one workload.
type Runtime[T any] interface {
	// Waiting lists the warm sandboxes that no workload has taken.
	Waiting() []Warm[T]
	// Template returns errs.NotExist if the pool's image is missing.
	Template(ctx context.Context, p node.Pool) (Template, error)
	// Discard ends a warm sandbox, unless a workload has taken it meanwhile.
	Discard(ctx context.Context, warm T) error
}

const pauseAfterError = 10 * time.Second

// pausing adds no warm sandboxes to a pool for a while after a failure, which it only logs, so that the other pools stay full.
type pausing[T any] struct {
	Runtime[T]
	until map[node.Pool]time.Time
	log   *slog.Logger
}

// Template implements Runtime.
func (r pausing[T]) Template(ctx context.Context, p node.Pool) (Template, error) {
	template, err := r.Runtime.Template(ctx, p)
	return Template{Kind: template.Kind, Add: func(ctx context.Context) error {
		if time.Now().Before(r.until[p]) {
			return nil
		}
		if err := template.Add(ctx); err != nil && ctx.Err() == nil {
			r.log.Warn("cannot fill the pools; will retry", "image", p.Image, "err", err)
			r.until[p] = time.Now().Add(pauseAfterError)
		}
		return ctx.Err()
	}}, err
}

// Keep calls Fill at an interval until ctx ends.
func Keep[T any](ctx context.Context, r Runtime[T], pools []node.Pool, interval time.Duration, log *slog.Logger) {
	r = pausing[T]{r, map[node.Pool]time.Time{}, log}
	var quietUntil time.Time
	for pause := interval; retry.Sleep(ctx, pause) == nil; {
		err := Fill(ctx, r, pools)
		pause = interval
		if err == nil || ctx.Err() != nil {
			continue
		}
		if !errs.Is(err, errs.NotExist) { // a missing image must not slow the other pools down
			pause = pauseAfterError
		}
		if time.Now().After(quietUntil) {
			log.Warn("cannot fill the pools; will retry", "err", err)
			quietUntil = time.Now().Add(pauseAfterError)
		}
	}
}

// Fill adds the warm sandboxes that are missing, and discards those that no pool needs. It reports missing
// images only if nothing else has failed.
func Fill[T any](ctx context.Context, r Runtime[T], pools []node.Pool) error {
	var failed, missing error
	surplus := r.Waiting()
	for _, p := range pools {
		template, err := r.Template(ctx, p)
		if errs.Is(err, errs.NotExist) {
			missing = errors.Join(missing, err)
			continue
		} else if err != nil {
			return err
		}
		for range p.Size {
			if i := slices.IndexFunc(surplus, func(s Warm[T]) bool { return s.Kind == template.Kind }); i >= 0 {
				surplus = slices.Delete(surplus, i, i+1)
			} else if err := template.Add(ctx); err != nil {
				failed = errors.Join(failed, err)
				break
			}
		}
	}
	for _, s := range surplus {
		failed = errors.Join(failed, r.Discard(ctx, s.Value))
	}
	return cmp.Or(failed, missing)
}
