// Package worker lets a call that is about to wait give its place in a pool of workers to other work.
package worker

import (
	"context"
	"time"
)

type key struct{}

// WithRelease returns a context for which Release calls release.
func WithRelease(ctx context.Context, release func()) context.Context {
	return context.WithValue(ctx, key{}, release)
}

// Release says that the rest of the call mostly waits. It can be repeated, and does nothing outside a pool.
func Release(ctx context.Context) {
	if release, ok := ctx.Value(key{}).(func()); ok {
		release()
	}
}

// ReleaseAfter is for a step that is normally busy for less than d, but may have to wait. Call done after the step.
func ReleaseAfter(ctx context.Context, d time.Duration) (done func()) {
	timer := time.AfterFunc(d, func() { Release(ctx) })
	return func() { timer.Stop() }
}
