package drivecmd

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

const (
	// progressDelay is how long a command runs before it shows progress.
	progressDelay = 2 * time.Second
	progressPause = 500 * time.Millisecond
)

// progressTimeoutFlag is for the commands that use withProgress.
func progressTimeoutFlag(in *cli.Input) cli.Flag {
	f := longTimeoutFlag(in)
	f.Help += " without progress"
	return f
}

// withProgress is withMetadata for a command whose time grows with the number of changed files. The command
// must make its long calls through follow, which shows their progress and starts --timeout again while they advance.
func withProgress(run func(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) error) cli.RunFunc {
	return func(ctx context.Context, a *cli.App, in *cli.Input) error {
		limit := newIdleLimit(ctx, in.Timeout)
		defer limit.stop()
		return runWithMetadata(context.WithValue(limit, idleLimitKey{}, limit), a, in, run)
	}
}

// idleLimit is a context that ends with context.DeadlineExceeded when extend has not been called for a while.
// It has no deadline, which a call would pass on to the server.
type idleLimit struct {
	context.Context
	cancel   context.CancelCauseFunc
	timer    *time.Timer
	patience time.Duration
}

type idleLimitKey struct{}

func newIdleLimit(parent context.Context, patience time.Duration) *idleLimit {
	ctx, cancel := context.WithCancelCause(parent)
	return &idleLimit{ctx, cancel, time.AfterFunc(patience, func() { cancel(context.DeadlineExceeded) }), patience}
}

func (l *idleLimit) Err() error {
	if context.Cause(l.Context) == context.DeadlineExceeded {
		return context.DeadlineExceeded
	}
	return l.Context.Err()
}

func (l *idleLimit) extend() { l.timer.Reset(l.patience) }

func (l *idleLimit) stop() {
	l.timer.Stop()
	l.cancel(nil)
}

// noteProgress starts --timeout again. ctx must come from withProgress.
func noteProgress(ctx context.Context) { limitOf(ctx).extend() }

func limitOf(ctx context.Context) *idleLimit { return ctx.Value(idleLimitKey{}).(*idleLimit) }

// follow runs a long call about a drive. ctx must come from withProgress.
func follow(ctx context.Context, a *cli.App, mc *metaclient.Client, version string, call func() error) error {
	drive, _, _ := meta.SplitSnapshot(version)
	return followWith(a, limitOf(ctx), func(ctx context.Context) (meta.Progress, error) { return mc.Progress(ctx, drive) }, call)
}

// followWith asks for the progress until call returns. If asking fails, as with older servers, the call just does not seem to advance.
func followWith(a *cli.App, limit *idleLimit, ask func(context.Context) (meta.Progress, error), call func() error) error {
	ctx, cancel := context.WithCancel(limit)
	var last meta.Progress
	var wg sync.WaitGroup
	wg.Go(func() {
		began, shown := time.Now(), false
		for retry.Sleep(ctx, min(progressPause, limit.patience/4)) == nil {
			if p, err := ask(ctx); err == nil && p != last && p != (meta.Progress{}) {
				last = p
				if p.Obstacle == "" {
					limit.extend()
				}
			}
			if elapsed := time.Since(began); a.Terminal && !a.JSON && elapsed >= progressDelay {
				fmt.Fprintf(a.Stderr, "%s%s, %v", meter.EraseLine, describeProgress(last), elapsed.Round(time.Second))
				shown = true
			}
		}
		if shown {
			fmt.Fprint(a.Stderr, meter.EraseLine)
		}
	})
	err := call()
	cancel()
	wg.Wait()
	switch {
	case err == nil || limit.Err() != context.DeadlineExceeded || errors.Is(err, plane.ErrOutcomeUnknown):
		return err
	case last.Obstacle != "":
		return errs.E("", errs.Busy, "the drive is busy; "+last.Obstacle, nil).WithHint("repeat this when those programs have finished, or with a longer --timeout")
	case errs.Is(err, errs.Canceled): // contexts that are derived from the limit do not see why it has ended
		return errs.E("", errs.Timeout, "", limit.Err())
	}
	return err
}

func describeProgress(p meta.Progress) string {
	switch {
	case p.Obstacle != "":
		return "waiting for programs that use the drive"
	case p.Applied > 0:
		return fmt.Sprintf("applying the changes: %d %%", min(100*p.Applied/max(p.Staged, 1), 100))
	case p.Staged > 0:
		return fmt.Sprintf("storing the changes: %d pages", p.Staged)
	case p.Read > 0:
		return fmt.Sprintf("comparing: %d records read", p.Read)
	}
	return "waiting for the servers and mounts"
}
