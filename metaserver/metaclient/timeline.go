package metaclient

import (
	"cmp"
	"context"
	"math/rand/v2"
	"os"
	"time"

	"agentdrive/internal/errs"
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

type actorKey struct{}

// WithActor names an actor below the author, for the merges, rollbacks and undos of the context
// and for the sessions that are opened with it. Before meta.ClusterV5 only the author is recorded.
func WithActor(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, actorKey{}, name)
}

// Actor returns the name from WithActor, or "".
func Actor(ctx context.Context) string {
	name, _ := ctx.Value(actorKey{}).(string)
	return name
}

// Timeline makes the calls for the history of one drive.
type Timeline struct {
	c     *Client
	drive string
}

// Timeline returns the calls for the history of a drive. It does not check that the drive keeps a history.
func (c *Client) Timeline(drive string) Timeline { return Timeline{c, drive} }

// TimelineOf is c.Timeline(drive).
func TimelineOf(c *Client, drive string) Timeline { return c.Timeline(drive) }

func (h Timeline) findDrive(ctx context.Context) (meta.DriveInfo, error) {
	if err := h.c.needVersion(ctx, meta.GateHistory, "a drive's history"); err != nil {
		return meta.DriveInfo{}, err
	}
	return h.c.findLiveDrive(ctx, h.drive)
}

// SetKeep sets how long a drive keeps its history. 0 deletes it.
func (h Timeline) SetKeep(ctx context.Context, keep time.Duration) error {
	d, err := h.findDrive(ctx)
	if err != nil {
		return err
	}
	return h.c.Leader(ctx, d.Group, meta.CallSetHistory, &meta.SetHistoryCall{Group: d.Group, Drive: d.ID, Keep: keep}, &meta.Empty{})
}

// SetMaxBytes limits the size of a history that is on. 0 removes the limit.
func (h Timeline) SetMaxBytes(ctx context.Context, limit uint64) error {
	d, err := h.findDrive(ctx)
	if err == nil {
		err = h.c.Leader(ctx, d.Group, meta.CallLimitHistory, &meta.LimitHistoryCall{Group: d.Group, Drive: d.ID, MaxBytes: limit}, &meta.Empty{})
	}
	if errs.Is(err, errs.Unsupported) {
		return errs.E("", errs.Version, "a limit of a history needs cluster version 5", nil).WithHint("upgrade and start all metadata servers")
	}
	return err
}

// checkBounds refuses the bounds that a leader of an earlier release would ignore.
func (c *Client) checkBounds(ctx context.Context, s meta.Selection) error {
	if !s.NeedsV5() {
		return nil
	}
	return c.needVersion(ctx, meta.GateHistoryStates, "a selection with an end or with the ID of an entry")
}

// Log returns a page of a drive's history. A call with a Token must have its Group and Drive.
func (h Timeline) Log(ctx context.Context, call meta.TimelineCall) (r meta.TimelineReply, err error) {
	if err := h.c.checkBounds(ctx, call.Selection); err != nil {
		return r, err
	}
	if call.Token == "" {
		d, err := h.findDrive(ctx)
		if err != nil {
			return r, err
		}
		call.Group, call.Drive = d.Group, d.ID
	}
	err = h.c.Leader(ctx, call.Group, meta.CallTimeline, &call, &r)
	return r, err
}

// Revert undoes changes, restores a path, or redoes. Conflicts and errors are as for Client.Merge.
func (h Timeline) Revert(ctx context.Context, call meta.RevertCall) (r meta.MergeReply, err error) {
	d, err := h.findDrive(ctx)
	if call.Redo && err == nil {
		err = h.c.needVersion(ctx, meta.GateHistoryStates, "a redo")
	} else if call.NeedsV5() && err == nil { // a leader of an earlier release would ignore the option
		err = h.c.needVersion(ctx, meta.GateHistoryStates, "this option of an undo or a restore")
	}
	if err == nil {
		call.Group, call.Drive, call.Request, call.Author, call.Actor = d.Group, d.ID, cmp.Or(call.Request, rand.Uint64()), Author(ctx), Actor(ctx)
		err = h.c.Leader(ctx, d.Group, meta.CallRevert, &call, &r)
	}
	return r, err
}

// ReadFile reads one side of a change from a diff by author.
func (h Timeline) ReadFile(ctx context.Context, f *meta.PastFile) ([]byte, error) {
	if f.Ino == 0 {
		return f.Data, nil
	}
	var r meta.ReadFileReply
	v, group, err := h.c.findVersion(ctx, h.drive)
	if err == nil {
		err = h.c.Leader(ctx, group, meta.CallReadFile, &meta.ReadFileCall{Group: group, Version: v, Past: f}, &r)
	}
	return r.Data, err
}
