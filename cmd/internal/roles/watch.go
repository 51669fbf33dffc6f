package roles

import (
	"context"
	"log/slog"
	"path"
	"time"

	"agentdrive/fuseclient/kernel"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Changes that watch adds to those of the feed.
const (
	watchReady    meta.ChangeOp = "READY"
	watchOverflow meta.ChangeOp = "OVERFLOW"
)

// Watch reports the changes in a subtree until ctx ends or report fails.
func Watch(ctx context.Context, c WatchConfig, report func(meta.Change) error) error {
	return watch(ctx, c, func(changes []meta.Change) error {
		for _, change := range changes {
			if err := report(change); err != nil {
				return err
			}
		}
		return nil
	})
}

func watch(ctx context.Context, c WatchConfig, report func([]meta.Change) error) error {
	network, servers, err := connectVia(ctx, c.Servers, c.Proxy)
	if err != nil {
		return err
	}
	cfg := metaclient.Config{Servers: servers, Network: network, Key: c.Key}
	var claims capability.Claims
	if c.Token != "" {
		if claims, cfg.Server, err = capability.Parse(c.Token); err != nil {
			return err
		}
	}
	mc, err := metaclient.New(cfg)
	if err != nil {
		return err
	}
	defer mc.Close()
	mc.WatchMap(nil)
	follow := func(ctx context.Context) (func(context.Context) ([]meta.Change, error), error) {
		if c.Token == "" {
			return mc.Follow(ctx, c.Drive, c.Path, c.Recursive)
		}
		return mc.FollowCall(ctx, meta.FeedCall{Group: claims.Group, Drive: claims.Drive, Path: c.Path, Recursive: c.Recursive, Token: c.Token})
	}
	starting, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	next, err := follow(starting)
	for changes := []meta.Change{{Op: watchReady}}; err == nil; {
		if err := report(changes); err != nil {
			return err
		}
		if changes, err = next(ctx); errs.Is(err, errs.Range) {
			changes = []meta.Change{{Op: watchOverflow}}
			next, err = follow(ctx)
		}
	}
	return err
}

// eventPause lets changes accumulate, so that a busy file raises few events.
const eventPause = 100 * time.Millisecond

// raiseEvents turns the drive's changes into inotify events on m until ctx ends. It
// returns when it has begun to follow them.
func raiseEvents(ctx context.Context, c mountd.Config, m *kernel.Mount, log *slog.Logger) error {
	started := make(chan error, 1)
	go func() {
		ready := false
		report := func(changes []meta.Change) error {
			if !ready {
				ready = true
				started <- nil
				return nil
			}
			var paths []string
			for _, change := range changes {
				if change.Op == meta.Removed || change.Op == meta.Renamed {
					change.Path = path.Dir(change.Path)
				}
				paths = append(paths, change.Path)
			}
			if err := m.RaiseEvents(paths); err != nil {
				return err
			}
			return retry.Sleep(ctx, eventPause)
		}
		for {
			err := watch(ctx, WatchConfig{Config: c, Recursive: true, Timeout: reachTimeout}, report)
			if !ready {
				started <- err
				return
			}
			if ctx.Err() == nil {
				log.Warn("cannot raise inotify events; will retry", "err", err)
			}
			if retry.Sleep(ctx, reachTimeout) != nil {
				return
			}
		}
	}()
	return <-started
}
