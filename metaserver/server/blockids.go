package server

import (
	"context"
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// callUsesIDs is usesIDsCall -> usesIDsReply, for the leader of the group, from cluster version 4.
const callUsesIDs = "UsesIDs"

type usesIDsCall struct {
	Group uint32
	IDs   []chunk.BlockID
}

type usesIDsReply struct{ Used bool }

// checkIDs refuses an untrusted session's new blocks if another Raft group may use their ids. A chunk
// server holds one block under each id, so two groups must never publish the same id.
//
//   - An id that names this group is accepted at once: see chunk.BlockID.ForGroup.
//   - An id that names another group is refused, unless the drive was in that group earlier. The mount
//     may then have chosen the id before the move.
//   - For such an id, and for an id that names no group, the leaders of all other groups are asked.
//     Mounts up to release 5fe0fb56 choose ids that name no group.
//
// The caller has already registered the blocks as about to be published. So if two leaders check the
// same id at the same time, at least one of them hears from the other that the id is used.
func (c *blockChecker) checkIDs(ctx context.Context, groups uint32, drive meta.DriveID, blocks []*meta.NewBlock) error {
	if c.env.Group.ClusterVersion() < meta.GateCheckedBlocks {
		return nil
	}
	refused := func(group uint64) error {
		return errs.E(opCheckBlocks, errs.Invalid, fmt.Sprintf("a block has an id of group %d", group), nil)
	}
	residence, err := readBy(c.env.Read, state.ResidenceOf, drive)
	if err != nil {
		return err
	}
	var unnamed []chunk.BlockID
	for _, b := range blocks {
		switch group := b.ID.Group(); {
		case group == uint64(c.env.ID):
		case group > meta.MaxGroups || slices.Contains(residence.Earlier, uint32(group)):
			unnamed = append(unnamed, b.ID)
		default:
			return refused(group)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, lastCopyPatience)
	defer cancel()
	for ids := range slices.Chunk(unnamed, chunk.MaxPerCall) {
		for group := uint32(1); group <= groups; group++ {
			if group == c.env.ID {
				continue
			}
			var reply usesIDsReply
			if err := c.router.callGroup(ctx, group, callUsesIDs, &usesIDsCall{group, ids}, &reply); err != nil {
				return errs.E(opCheckBlocks, errs.Unavailable, fmt.Sprintf("group %d cannot check the ids of an older mount", group), err)
			}
			if reply.Used {
				return refused(uint64(group))
			}
		}
	}
	return nil
}

// usesIDs reports whether a group has, or is about to publish, a block or shard with one of the ids.
func (r *replicaSet) usesIDs(ctx context.Context, q *usesIDsCall) (*usesIDsReply, error) {
	h, err := r.led(q.Group)
	if err != nil {
		return nil, err
	}
	reply, pending := new(usesIDsReply), h.env.Publications.Pending(q.IDs)
	// A Write that is no longer pending may still be on its way through the log.
	if err := h.awaitProposals(ctx); err != nil {
		return nil, err
	}
	return reply, h.view(func(v kv.View) (err error) {
		reply.Used = slices.ContainsFunc(pending, func(id meta.SessionID) bool {
			_, err := state.FindSession(v, id)
			return !errs.Is(err, errs.Expired) // a session that has ended or moved away publishes nothing here
		})
		for i := 0; i < len(q.IDs) && !reply.Used && err == nil; i++ {
			_, _, reply.Used, err = tree.BlockOfPiece(v, q.IDs[i])
		}
		return err
	})
}
