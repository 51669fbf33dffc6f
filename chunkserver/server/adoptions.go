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

// adoptions decides which blocks are a group's. A block keeps its stored owner when its drive moves
// to another group, so that group is asked where the drive has been. Safe for concurrent use.
type adoptions struct {
	cfg   *Config
	known sync.Map // of adoption; a drive's past does not change
}

type adoption struct {
	by, from uint32
	drive    uint64
}

func (a *adoptions) supported(context.Context, *chunkrpc.Empty) (wire.Message, error) {
	if a.cfg.Residence == nil {
		return nil, errs.E("chunk.adopts", errs.Unsupported, "this server cannot ask where a drive has been", nil)
	}
	return &chunkrpc.Empty{}, nil
}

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

// covers reports whether what is stored under an owner belongs to a group.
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

// isForeign reports whether a block here is not the one that the grant's group means by its id.
// A session that has seen an id can store other data under it for another group.
func (a *adoptions) isForeign(ctx context.Context, g *chunk.Grant, c *storedCopy) (bool, error) {
	if c == nil || g.Owner.Group == 0 || c.Owner.Group == 0 {
		return false, nil
	}
	own, err := a.covers(ctx, g.Owner.Group, c.Owner)
	return !own, err
}

// isProtected is isForeign for a call that replaces. A group accepts an id that names it without
// asking the others, so it may also mean another block than that of a drive which has left it.
func (a *adoptions) isProtected(ctx context.Context, g *chunk.Grant, c *storedCopy) (bool, error) {
	if c == nil || c.ID.Group() != uint64(g.Owner.Group) {
		return a.isForeign(ctx, g, c)
	}
	return a.isElsewhere(ctx, g, c, map[uint64]bool{})
}

// isElsewhere is isForeign for a call that deletes. A group that has gone back may have freed blocks
// in its outdated copy of a drive that has left it. away has the answers so far of this call, by drive.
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

// checkOwner checks that a session stores blocks as its own only. One that it began before a move names the earlier group.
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
