package roles

import (
	"context"

	"agentdrive/fuseclient/kernel"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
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
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	follow, err := openFeed(ctx, c.Config, c.Recursive)
	if err != nil {
		return err
	}
	starting, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	next, err := follow(starting)
	for changes := []meta.Change{{Op: watchReady}}; err == nil; {
		for _, change := range changes {
			if err := report(change); err != nil {
				return err
			}
		}
		if changes, err = next(ctx); errs.Is(err, errs.Range) {
			changes = []meta.Change{{Op: watchOverflow}}
			next, err = follow(ctx)
		}
	}
	return err
}

// openFeed connects to the servers until ctx ends.
func openFeed(ctx context.Context, c mountd.Config, recursive bool) (kernel.Feed, error) {
	network, servers, err := connectVia(ctx, c.Servers, c.Proxy)
	if err != nil {
		return nil, err
	}
	cfg := metaclient.Config{Servers: servers, Network: network, Key: c.Key}
	var claims capability.Claims
	if c.Token != "" {
		if claims, cfg.Server, err = capability.Parse(c.Token); err != nil {
			return nil, err
		}
	}
	mc, err := metaclient.New(cfg)
	if err != nil {
		return nil, err
	}
	mc.WatchMap(nil)
	context.AfterFunc(ctx, func() { _ = mc.Close() }) // it has only read
	return func(ctx context.Context) (func(context.Context) ([]meta.Change, error), error) {
		if c.Token == "" {
			return mc.Follow(ctx, c.Drive, c.Path, recursive)
		}
		if err := mc.CheckTokenName(ctx, claims.Group, meta.TokenNameCall{Token: c.Token, Name: c.Drive}); err != nil {
			return nil, err
		}
		return mc.FollowCall(ctx, meta.FeedCall{Group: claims.Group, Drive: claims.Drive, Path: c.Path, Recursive: recursive, Token: c.Token})
	}, nil
}

// raiseEvents turns the drive's changes into inotify events on m until ctx ends. It
// returns when it has begun to follow them.
func raiseEvents(ctx context.Context, c mountd.Config, m *kernel.Mount) error {
	feed, err := openFeed(ctx, c, true)
	if err != nil {
		return err
	}
	return m.FollowChanges(ctx, "/", c.Dir, feed)
}
