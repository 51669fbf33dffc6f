package metaclient

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Drives lists all drives by name.
func (c *Client) Drives(ctx context.Context) ([]meta.DriveInfo, error) {
	var all []meta.DriveInfo
	for call := (meta.DrivesCall{Paged: true}); ; call.After = all[len(all)-1].Name {
		var page meta.DrivesReply
		if err := c.Leader(ctx, 0, meta.CallDrives, &call, &page); err != nil {
			return nil, err
		}
		all = append(all, page.Drives...)
		if !page.More || len(page.Drives) == 0 {
			return all, nil
		}
	}
}

// Group returns a leader's report on its group, with all pages of its lists.
func (c *Client) Group(ctx context.Context, call meta.GroupCall) (*meta.GroupReply, error) {
	call.Paged = true
	all := new(meta.GroupReply)
	err := c.Leader(ctx, call.Group, meta.CallGroup, &call, all)
	for err == nil && all.More {
		if n := len(all.Drives); n > 0 {
			call.AfterDrive = all.Drives[n-1].ID
		}
		if n := len(all.Sessions); n > 0 {
			call.AfterSession = all.Sessions[n-1].ID
		}
		var page meta.GroupReply
		err = c.Leader(ctx, call.Group, meta.CallGroup, &call, &page)
		all.Drives, all.Sessions = append(all.Drives, page.Drives...), append(all.Sessions, page.Sessions...)
		all.More = page.More
	}
	if err != nil {
		return nil, err
	}
	return all, nil
}

// GroupPatience is how long a listing waits for one drive group. It outlasts an election.
const GroupPatience = 10 * time.Second

// AskGroups calls ask once for each of the groups, at the same time. It returns the answers
// and the first failure. If the groups are on different servers, one can be down while the
// others serve, so it then waits no longer than GroupPatience.
func AskGroups[T any](ctx context.Context, c *Client, groups []uint32, ask func(context.Context, uint32) (T, error)) (map[uint32]T, error) {
	m, err := c.Map(ctx)
	if err != nil {
		return nil, err
	}
	groups = slices.Compact(slices.Sorted(slices.Values(groups)))
	if m.Layout != nil && len(groups) > 1 {
		limited, cancel := context.WithTimeout(ctx, GroupPatience)
		defer cancel()
		ctx = limited
	}
	replies, failures := make([]T, len(groups)), make([]error, len(groups))
	var asking sync.WaitGroup
	for i, group := range groups {
		asking.Go(func() { replies[i], failures[i] = ask(ctx, group) })
	}
	asking.Wait()
	answers, silent := map[uint32]T{}, []uint32(nil)
	for i, group := range groups {
		if failures[i] == nil {
			answers[group] = replies[i]
		} else if errs.Is(failures[i], errs.Unavailable) {
			silent, failures[i] = append(silent, group), nil
		}
	}
	if err := cmp.Or(failures...); err != nil || len(silent) == 0 {
		return answers, err
	}
	return answers, errs.E("", errs.Unavailable, fmt.Sprintf("no leader answers for the drive groups %v", silent), nil).
		WithHint("see what is wrong with: agentdrive status")
}

// Groups returns the reports of the groups that answer; see AskGroups.
func (c *Client) Groups(ctx context.Context, groups []uint32) (map[uint32]*meta.GroupReply, error) {
	return AskGroups(ctx, c, groups, func(ctx context.Context, group uint32) (*meta.GroupReply, error) {
		return c.Group(ctx, meta.GroupCall{Group: group})
	})
}
