package metaclient

import (
	"context"
	"math/rand/v2"
	"os"
	"time"

	"agentdrive/metaserver/meta"
)

type authorKey struct{}

// WithAuthor names the one for whom merges, rollbacks and undos are made with the context.
func WithAuthor(ctx context.Context, author string) context.Context {
	return context.WithValue(ctx, authorKey{}, author)
}

// Author returns the name from WithAuthor, or else that of this host.
func Author(ctx context.Context) string {
	if author, ok := ctx.Value(authorKey{}).(string); ok {
		return author
	}
	host, _ := os.Hostname()
	return "host/" + host
}

// findWithHistory is findLiveDrive for a call that older servers lack.
func (c *Client) findWithHistory(ctx context.Context, drive string) (meta.DriveInfo, error) {
	if err := needV4(ctx, c, "a drive's history"); err != nil {
		return meta.DriveInfo{}, err
	}
	return c.findLiveDrive(ctx, drive)
}

// SetHistory sets how long a drive keeps its history. 0 deletes it.
func (c *Client) SetHistory(ctx context.Context, drive string, keep time.Duration) error {
	d, err := c.findWithHistory(ctx, drive)
	if err != nil {
		return err
	}
	return c.Leader(ctx, d.Group, meta.CallSetHistory, &meta.SetHistoryCall{Group: d.Group, Drive: d.ID, Keep: keep}, &meta.Empty{})
}

// Timeline returns a page of a drive's history. A call with a Token must have its Group and Drive.
func (c *Client) Timeline(ctx context.Context, drive string, call meta.TimelineCall) (r meta.TimelineReply, err error) {
	if call.Token == "" {
		d, err := c.findWithHistory(ctx, drive)
		if err != nil {
			return r, err
		}
		call.Group, call.Drive = d.Group, d.ID
	}
	err = c.Leader(ctx, call.Group, meta.CallTimeline, &call, &r)
	return r, err
}

// Revert undoes changes or restores a path. Conflicts and errors are as for Merge.
func (c *Client) Revert(ctx context.Context, drive string, call meta.RevertCall) (r meta.MergeReply, err error) {
	d, err := c.findWithHistory(ctx, drive)
	if err == nil {
		call.Group, call.Drive, call.Request, call.Author = d.Group, d.ID, rand.Uint64(), Author(ctx)
		err = c.Leader(ctx, d.Group, meta.CallRevert, &call, &r)
	}
	return r, err
}

// ReadPastFile reads one side of a change from a diff by author.
func (c *Client) ReadPastFile(ctx context.Context, drive string, f *meta.PastFile) ([]byte, error) {
	if f.Ino == 0 {
		return f.Data, nil
	}
	var r meta.ReadFileReply
	v, group, err := c.findVersion(ctx, drive)
	if err == nil {
		err = c.Leader(ctx, group, meta.CallReadFile, &meta.ReadFileCall{Group: group, Version: v, Past: f}, &r)
	}
	return r.Data, err
}
