package metaclient

import (
	"context"
	"maps"
	"slices"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// ForkStates returns the states of the forks among drives, of which it needs only ID and Group. It leaves out
// the forks on servers before release 0.7. If a group fails, it returns the other states with the error.
func (c *Client) ForkStates(ctx context.Context, drives []meta.DriveInfo) (map[meta.DriveID]meta.ForkState, error) {
	byGroup := map[uint32][]meta.DriveID{}
	for _, d := range drives {
		byGroup[d.Group] = append(byGroup[d.Group], d.ID)
	}
	var mu sync.Mutex
	states := map[meta.DriveID]meta.ForkState{}
	_, err := AskGroups(ctx, c, slices.Collect(maps.Keys(byGroup)), func(ctx context.Context, group uint32) (none meta.Empty, _ error) {
		for ids := range slices.Chunk(byGroup[group], meta.MaxForkStates) {
			var reply meta.ForkStatesReply
			if err := c.Leader(ctx, group, meta.CallForkStates, &meta.ForkStatesCall{Group: group, Drives: ids}, &reply); errs.Is(err, errs.Unsupported) {
				break
			} else if err != nil {
				return none, err
			}
			mu.Lock()
			maps.Copy(states, reply.States)
			mu.Unlock()
		}
		return none, nil
	})
	return states, err
}
