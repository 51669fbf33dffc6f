package metaclient

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Follow begins to follow the changes in a subtree of a drive; recursive: below
// its directories as well. Every change that begins after it returned is told, by
// next, which waits for some. errs.Range: next was called too late, and changes
// are lost. next must not be called twice at once.
func (c *Client) Follow(ctx context.Context, drive, path string, recursive bool) (next func(context.Context) ([]meta.Change, error), err error) {
	var d meta.DriveInfo
	if err := c.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: drive}, &d); err != nil {
		return nil, err
	}
	return c.FollowCall(ctx, meta.FeedCall{Group: d.Group, Drive: d.ID, Path: path, Recursive: recursive})
}

// FollowCall is Follow for a drive that is known by its ID, as from a token.
func (c *Client) FollowCall(ctx context.Context, call meta.FeedCall) (next func(context.Context) ([]meta.Change, error), err error) {
	ask := func(ctx context.Context) ([]meta.Change, error) {
		var r meta.FeedReply
		if err := c.Leader(ctx, call.Group, meta.CallFeed, &call, &r); err != nil {
			return nil, err
		}
		call.Root, call.Cursor = r.Root, r.Cursor
		return r.Changes, nil
	}
	if _, err := ask(ctx); err != nil {
		return nil, err
	}
	return func(ctx context.Context) ([]meta.Change, error) {
		for {
			list, err := ask(ctx)
			if err != nil && ctx.Err() != nil {
				err = errs.E("feed", errs.Canceled, "", ctx.Err())
			}
			if err != nil || len(list) > 0 {
				return list, err
			}
		}
	}, nil
}
