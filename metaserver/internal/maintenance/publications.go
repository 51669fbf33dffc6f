package maintenance

import (
	"slices"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// maxPending bounds a session's pending blocks. It is more than its delayed frames can list.
const maxPending = 1 << 18

// Publications has the blocks that the leader has checked for a Write, until it proposes that
// Write. A client can delay it for any time, so a block that is deleted meanwhile is taken out of it.
// The zero value is empty. Safe for concurrent use.
type Publications struct {
	mu        sync.Mutex // leaf
	bySession map[meta.SessionID]map[chunk.BlockID]pendingBlock

	// deleted has the blocks that were deleted since rotatedAt, and in at least meta.MapLifetime before it.
	deleted   [2]map[chunk.BlockID]struct{}
	rotatedAt int64
}

// pendingBlock stays until its session is swept if a Write is dropped with its stream.
type pendingBlock struct {
	writes  int
	deleted bool
}

// Begin notes a block before its copies are checked. It reports false if the session has too many.
func (p *Publications) Begin(session meta.SessionID, id chunk.BlockID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	blocks := p.blocksLocked(session)
	b := blocks[id]
	b.writes++
	blocks[id] = b
	return len(blocks) <= maxPending
}

func (p *Publications) blocksLocked(session meta.SessionID) map[chunk.BlockID]pendingBlock {
	if p.bySession == nil {
		p.bySession = map[meta.SessionID]map[chunk.BlockID]pendingBlock{}
	}
	if p.bySession[session] == nil {
		p.bySession[session] = map[chunk.BlockID]pendingBlock{}
	}
	return p.bySession[session]
}

// End undoes Begin, and reports whether the block has been deleted since.
func (p *Publications) End(session meta.SessionID, id chunk.BlockID) (deleted bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	blocks := p.bySession[session]
	b := blocks[id]
	if b.writes--; b.writes > 0 {
		blocks[id] = b
	} else if b.writes == 0 {
		delete(blocks, id)
	}
	return b.deleted
}

// Pending lists the sessions of which a Write waits to publish one of the blocks.
func (p *Publications) Pending(ids []chunk.BlockID) (sessions []meta.SessionID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for session, blocks := range p.bySession {
		if len(blocks) > 0 && slices.ContainsFunc(ids, func(id chunk.BlockID) bool { return blocks[id].writes > 0 }) {
			sessions = append(sessions, session)
		}
	}
	return sessions
}

// Propose ends the publications in an entry. A Write that loses a block fails when it is applied.
func (p *Publications) Propose(e *state.Entry) {
	for i := range e.Items {
		it := &e.Items[i]
		p.propose(it.Session, it.Op)
		for _, record := range it.Records {
			p.propose(it.Session, record.Op)
		}
	}
}

func (p *Publications) propose(session meta.SessionID, op meta.Op) {
	w, ok := op.(*meta.Write)
	if !ok {
		return
	}
	for i := len(w.Blocks) - 1; i >= 0; i-- {
		if p.End(session, w.Blocks[i].ID) {
			w.Blocks = slices.Concat(w.Blocks[:i], w.Blocks[i+1:])
		}
	}
}

// Clear is for the end of a leader's term, which drops all Writes that wait.
func (p *Publications) Clear() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.bySession = nil
}

// noteDeleted must come before the records of freed blocks are removed.
func (p *Publications) noteDeleted(ids []chunk.BlockID, now int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.deleted[0] == nil || now-p.rotatedAt > int64(meta.MapLifetime) {
		p.deleted[0], p.deleted[1], p.rotatedAt = map[chunk.BlockID]struct{}{}, p.deleted[0], now
	}
	for _, id := range ids {
		p.deleted[0][id] = struct{}{}
	}
	for _, blocks := range p.bySession {
		for _, id := range ids {
			if b, ok := blocks[id]; ok {
				blocks[id] = pendingBlock{b.writes, true}
			}
		}
	}
}

// WasDeleted reports whether a mount's extent map may still name a deleted block with this id.
func (p *Publications) WasDeleted(id chunk.BlockID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, recently := p.deleted[0][id]
	_, earlier := p.deleted[1][id]
	return recently || earlier
}

// beginDeletion is Begin for an unpublished block that is about to be deleted. It reports false
// if a Write waits to publish the block.
func (p *Publications) beginDeletion(session meta.SessionID, id chunk.BlockID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	blocks := p.blocksLocked(session)
	_, pending := blocks[id]
	if !pending {
		blocks[id] = pendingBlock{writes: 1, deleted: true}
	}
	return !pending
}

func (p *Publications) forget(session meta.SessionID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.bySession, session)
}
