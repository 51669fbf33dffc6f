package state

import (
	"math"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/tree"
)

// A chunk server ignores a group's deletions for a drive that is not in that group, and still reports
// success. So only the group that has a family may work off the family's freed blocks:
//
//   - A target leaves them in its queue until the family has arrived (WithoutArriving).
//   - A group that loses the family takes them off its queue before it ends the move (NextFreedPurge).
//     A record that stayed would keep a later move from bringing the block's record back, and its old
//     layer number would keep it from moving on with the family.

// splitFreed divides freed blocks into those that move with the family and the others. A freed cold
// block never moves, because only this group can delete its pieces.
func (x *DriveMove) splitFreed(v kv.View, list []tree.FreedBlock) (moving, others []tree.FreedBlock, _ error) {
	set := newMemberSet(x.Members)
	for _, f := range list {
		rec, _, err := tree.Block(v, f.Key.Block)
		if err != nil {
			return nil, nil, err
		} else if set.hasLayer(rec.Layer) && rec.Cold == nil {
			moving = append(moving, f)
		} else {
			others = append(others, f)
		}
	}
	return moving, others, nil
}

// WithoutArriving returns the freed blocks of list, except those of a family that the group is receiving.
// list must have been read from v.
func WithoutArriving(v kv.View, list []tree.FreedBlock) ([]tree.FreedBlock, error) {
	move, err := ReadMove(v)
	if err != nil || move.Phase != MoveReceiving {
		return list, err
	}
	_, others, err := move.splitFreed(v, list)
	return others, err
}

// NextFreedPurge returns an entry that forgets the family's next freed blocks, without deleting their copies.
// It is for the phases MoveLeft and MoveDiscarding, in which the other group has these blocks in its queue.
// The search starts after the key after, and next is where to continue, or the zero key at the end.
// The entry can be empty although next is not zero.
func (x *DriveMove) NextFreedPurge(v kv.View, after tree.FreedKey) (op *ForgetFreed, next tree.FreedKey, err error) {
	page, err := tree.FreedBlocks(v, after, math.MaxInt64, batchRecords)
	if err != nil {
		return nil, next, err
	} else if len(page) == batchRecords {
		next = page[len(page)-1].Key
	}
	op = new(ForgetFreed)
	moving, _, err := x.splitFreed(v, page)
	for _, f := range moving {
		op.Keys = append(op.Keys, f.Key)
	}
	return op, next, err
}
