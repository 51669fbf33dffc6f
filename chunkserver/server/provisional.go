package server

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// provisionalBit is set in the stored Owner.Epoch of a provisional copy. No reply shows it.
const provisionalBit = 1 << 63

// storedCopy describes a block in the store.
type storedCopy struct {
	chunk.Info
	provisional bool
}

func unmark(info chunk.Info) storedCopy {
	c := storedCopy{info, info.Owner.Epoch&provisionalBit != 0}
	c.Owner.Epoch &^= provisionalBit
	return c
}

// provisional enforces chunk.Provisional. Safe for concurrent use.
type provisional struct {
	s    *Server
	puts [1 << 12]sync.Mutex // by id; nothing is stored between the removal of a copy and its replacement

	listed  blockCache[bool]        // the leader's approvals
	lookups blockFlights            // for approvals
	digests blockCache[keyedDigest] // of what put has stored
}

type keyedDigest struct {
	key chunk.DigestKey
	sum [16]byte
}

func (p *provisional) covers(g *chunk.Grant) bool {
	return g.Rights&chunk.Provisional != 0 && p.s.cfg.Listed != nil
}

func (p *provisional) askLeader(ctx context.Context, group uint32, drive uint64, id chunk.BlockID) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	listed, err := p.s.cfg.Listed(ctx, group, drive, id)
	if err != nil {
		return false, errs.E("", errs.Unavailable, fmt.Sprintf("cannot look up block %s", id), err)
	}
	return listed, nil
}

// allowPut keeps a listed copy that is lost or damaged from being replaced by a session.
func (p *provisional) allowPut(ctx context.Context, op string, g *chunk.Grant, id chunk.BlockID) error {
	if !p.covers(g) {
		return nil
	}
	listed, err := p.askLeader(ctx, g.Owner.Group, g.Owner.Drive, id)
	if listed {
		return errs.E(op, errs.Exist, fmt.Sprintf("block %s is published already", id), nil)
	}
	return err
}

// put stores a block. One that is not provisional replaces a copy that is, unless that is listed.
func (p *provisional) put(ctx context.Context, g *chunk.Grant, b chunk.Block) error {
	lock := &p.puts[int(binary.BigEndian.Uint16(b.ID[:]))%len(p.puts)]
	lock.Lock()
	defer lock.Unlock()
	marked := b
	marked.Owner.Epoch |= provisionalBit
	p.digests.remove(b.ID)
	if p.covers(g) {
		p.listed.remove(b.ID)
		key := b.Owner.DigestKey(p.s.cfg.Key)
		digest := keyedDigest{key, key.Sum(b.Data)}
		err := p.s.store.Put(ctx, *g, marked)
		if err == nil {
			p.digests.add(b.ID, digest)
		}
		return err
	}
	own := *g
	own.Rights |= chunk.RightRead | chunk.RightDelete
	old, err := find(ctx, p.s.store, &own, b.ID)
	if err != nil {
		return err
	}
	if old != nil && old.provisional {
		if old.Owner == b.Owner { // a late copy need not be written again
			if err := p.s.store.Put(ctx, *g, marked); !errs.Is(err, errs.Exist) {
				return err
			}
		}
		listed, err := p.askLeader(ctx, old.Owner.Group, old.Owner.Drive, b.ID)
		if err == nil && !listed {
			old, err = nil, p.s.store.Delete(ctx, own, []chunk.BlockID{b.ID})
		}
		if err != nil {
			return err
		}
	}
	if protected, err := p.s.adoptions.isProtected(ctx, g, old); err != nil {
		return err
	} else if protected {
		return errs.E("chunk.put", errs.Exist, fmt.Sprintf("group %d has a block with the id %s", old.Owner.Group, b.ID), nil)
	}
	return p.s.store.Put(ctx, *g, b)
}

// allowRead returns errs.NotExist if the grant's holder must not see a copy.
func (p *provisional) allowRead(ctx context.Context, g *chunk.Grant, c *storedCopy) error {
	foreign, err := p.s.adoptions.isForeign(ctx, g, c)
	visible := !foreign
	if visible && c != nil && c.provisional && g.Owner != c.Owner {
		if visible = g.Rights&chunk.NoProvisional == 0; visible {
			visible, err = p.isListed(ctx, g, c)
		}
	}
	if err == nil && !visible {
		return absent(c.ID)
	}
	return err
}

func (p *provisional) isListed(ctx context.Context, g *chunk.Grant, c *storedCopy) (listed bool, err error) {
	if p.listed.get(c.ID) {
		return true, nil
	}
	ask := func() {
		if listed, err = p.askLeader(ctx, cmp.Or(g.Owner.Group, c.Owner.Group), c.Owner.Drive, c.ID); listed {
			p.listed.add(c.ID, true)
		}
	}
	// The reads of a stream arrive together. They share only an approval: a refusal may be older than this read.
	if p.lookups.leads(c.ID, ask) {
		return listed, err
	}
	if listed = p.listed.get(c.ID); !listed {
		ask()
	}
	return listed, err
}

// list is Store.List for callers that do not know about provisionalBit.
func (p *provisional) list(ctx context.Context, g *chunk.Grant, owner *chunk.Owner, after chunk.BlockID, limit int) ([]chunk.Info, error) {
	infos, err := p.s.store.List(ctx, *g, owner, after, limit)
	if err == nil && owner != nil {
		marked, more := *owner, []chunk.Info(nil)
		marked.Epoch |= provisionalBit
		more, err = p.s.store.List(ctx, *g, &marked, after, limit)
		infos = append(infos, more...)
		slices.SortFunc(infos, func(a, b chunk.Info) int { return bytes.Compare(a.ID[:], b.ID[:]) })
	}
	infos = infos[:min(limit, len(infos))]
	for i := range infos {
		infos[i] = unmark(infos[i]).Info
	}
	return infos, err
}
