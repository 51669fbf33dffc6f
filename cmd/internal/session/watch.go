package session

import (
	"context"
	"time"

	"agentdrive/fuseclient/kernel"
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

// WatchConfig says which changes to follow.
type WatchConfig struct {
	Target
	Recursive bool
	Timeout   time.Duration // for the start
}

// Watch reports the changes in a subtree until ctx ends or report fails.
func Watch(ctx context.Context, c WatchConfig, report func(meta.Change) error) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	follow, err := OpenFeed(ctx, c.Target, c.Recursive)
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
func DialMetadata(ctx context.Context, c Target) (mc *metaclient.Client, claims capability.Claims, _ error) {
	if c.Account != nil {
		return c.Account.Metadata(), claims, nil
	}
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

// OpenFeed returns the changes below the target's path, until ctx ends.
func OpenFeed(ctx context.Context, c Target, recursive bool) (kernel.Feed, error) {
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
