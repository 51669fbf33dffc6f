package server

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

// adoptions decides which Raft group a stored block belongs to. Safe for concurrent use.
//
// A block is stored with its owner: the group, drive and session that wrote it. When a drive moves to
// another group, its blocks are not rewritten, so their owners go on naming the old group. The new
// group has adopted these blocks. A chunk server learns of an adoption by asking the new group's
// leader which groups the drive has been in.
//
// For example, drive 7 writes a block in group 1 and then moves to group 2. A read of the block now
// carries a grant of group 2. The server asks group 2 about drive 7, hears that the drive was in group
// 1 earlier, and serves the block. For a grant of group 3, the block does not exist.
type adoptions struct {
	cfg   *Config
	known sync.Map // a set of adoption; the groups that a drive has left never change, so no entry expires
}

// adoption says that the group by has taken over the blocks that a drive wrote in the group from.
type adoption struct {
	by, from uint32
	drive    uint64
}

// supported serves the call by which a leader checks, before a move, that this server knows about adoptions.
func (a *adoptions) supported(context.Context, *chunkrpc.Empty) (wire.Message, error) {
	if a.cfg.Residence == nil {
		return nil, errs.E("chunk.adopts", errs.Unsupported, "this server cannot ask where a drive has been", nil)
	}
	return &chunkrpc.Empty{}, nil
}

// ask asks a group's leader which groups a drive was in earlier, and whether it has left that group.
func (a *adoptions) ask(ctx context.Context, group uint32, drive uint64) (earlier []uint32, away bool, err error) {
	if a.cfg.Residence == nil || drive == 0 {
		return nil, false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	if earlier, away, err = a.cfg.Residence(ctx, group, drive); err != nil {
		return nil, false, errs.E("", errs.Unavailable, fmt.Sprintf("cannot look up drive %d", drive), err)
	}
	return earlier, away, nil
}

// covers reports whether the blocks that are stored under the owner o belong to a group, because the
// group wrote or adopted them.
func (a *adoptions) covers(ctx context.Context, group uint32, o chunk.Owner) (bool, error) {
	if group == o.Group {
		return true, nil
	}
	key := adoption{group, o.Group, o.Drive}
	if _, ok := a.known.Load(key); ok {
		return true, nil
	}
	earlier, _, err := a.ask(ctx, group, o.Drive)
	adopted := slices.Contains(earlier, o.Group)
	if adopted {
		a.known.Store(key, true)
	}
	return adopted, err
}

// isForeign reports whether the stored copy c belongs to another group than the grant's. Two groups can
// mean different blocks by one id: a session that has seen an id in one group can store other data
// under that id for another group. A grant must neither read nor count such a copy.
func (a *adoptions) isForeign(ctx context.Context, g *chunk.Grant, c *storedCopy) (bool, error) {
	if c == nil || g.Owner.Group == 0 || c.Owner.Group == 0 {
		return false, nil
	}
	own, err := a.covers(ctx, g.Owner.Group, c.Owner)
	return !own, err
}

// isProtected reports whether a Put with the grant must not replace the stored copy c. That holds for
// foreign copies, and in one further case. A group accepts an id that names the group itself without
// asking other groups (see chunk.BlockID.ForGroup). After a drive has left, the group has no records
// of that drive's blocks, and so could accept one of their ids for a new block. The departed drive's
// copy must survive that.
func (a *adoptions) isProtected(ctx context.Context, g *chunk.Grant, c *storedCopy) (bool, error) {
	if c == nil || c.ID.Group() != uint64(g.Owner.Group) {
		return a.isForeign(ctx, g, c)
	}
	return a.isElsewhere(ctx, g, c, map[uint64]bool{})
}

// isElsewhere reports whether the stored copy c is foreign, or is of a drive that has left the grant's
// group. The grant must not delete such a copy. A group that was restored to an older state may still
// have an outdated version of the drive, and free blocks there that the drive's new group uses.
//
// A drive can leave at any time, so the answer is not kept beyond one call. away holds the answers
// so far of this call, by drive.
func (a *adoptions) isElsewhere(ctx context.Context, g *chunk.Grant, c *storedCopy, away map[uint64]bool) (bool, error) {
	foreign, err := a.isForeign(ctx, g, c)
	if foreign || err != nil || c == nil || g.Owner.Group == 0 {
		return foreign, err
	}
	if _, asked := away[c.Owner.Drive]; !asked {
		_, away[c.Owner.Drive], err = a.ask(ctx, g.Owner.Group, c.Owner.Drive)
	}
	return away[c.Owner.Drive], err
}

// checkOwner checks that a session stores blocks only under its own name. The owner may name an earlier
// group of the drive, because the mount may have begun the block before the drive moved.
func (a *adoptions) checkOwner(ctx context.Context, op string, g *chunk.Grant, owner chunk.Owner) error {
	now := owner
	now.Group = g.Owner.Group
	if g.Owner.Drive == 0 {
		return nil
	} else if now == g.Owner {
		if own, err := a.covers(ctx, g.Owner.Group, owner); own || err != nil {
			return err
		}
	}
	return errs.E(op, errs.Refused, fmt.Sprintf("session %d writes a block for session %d", g.Owner.Session, owner.Session), nil).
		WithHint("a session that has ended cannot write any more; mount again")
}
