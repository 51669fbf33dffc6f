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

// DialMetadata connects to the servers for reading, until ctx ends. The claims are those of c.Token, if there is one.
func DialMetadata(ctx context.Context, c mountd.Config) (mc *metaclient.Client, claims capability.Claims, _ error) {
	network, servers, err := connectVia(ctx, c.Servers, c.Proxy)
	cfg := metaclient.Config{Servers: servers, Network: network, Key: c.Key}
	if err == nil && c.Token != "" {
		claims, cfg.Server, err = capability.Parse(c.Token)
	}
	if err == nil {
		mc, err = metaclient.New(cfg)
	}
	if err == nil {
		mc.WatchMap(nil)
		context.AfterFunc(ctx, func() { _ = mc.Close() }) // it has only read
	}
	return mc, claims, err
}

func openFeed(ctx context.Context, c mountd.Config, recursive bool) (kernel.Feed, error) {
	mc, claims, err := DialMetadata(ctx, c)
	if err != nil {
		return nil, err
	}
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
