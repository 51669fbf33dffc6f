package core

import (
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	lateBatch = 256  // copies in one LateAck
	maxLate   = 4096 // published blocks whose missing copies are still watched
)

// lateCopies reports copies that became durable after their block was
// published. This is only an optimisation: repair finds any copy whose report
// is lost.
type lateCopies struct {
	watched []*upload // published with copies missing, oldest first
	copies  []meta.BlockCopy
	flushAt Time
}

func (wb *writeBack) onBlockLate(ev BlockLate) {
	p := wb.uploads.byToken[ev.Token]
	if p == nil {
		return
	}
	i := slices.Index(p.block.Missing, ev.Server)
	if i < 0 {
		return
	}
	// Clone the slices: operations and records in flight share them.
	p.block.Missing = slices.Delete(slices.Clone(p.block.Missing), i, i+1)
	p.block.Acked = append(slices.Clone(p.block.Acked), ev.Server)
	switch {
	case p.published:
		wb.queueLateCopy(p.block.ID, ev.Server)
	case p.rec != nil && p.rec.ready, p.write != nil && p.write.id != 0:
		p.late = append(p.late, ev.Server)
	case p.write != nil: // not sent yet, so the Write itself can report the copy
		p.write.body.(*meta.Write).Blocks[p.index] = p.block
	}
	if len(p.block.Missing) == 0 && p.published {
		delete(wb.uploads.byToken, ev.Token)
	}
}

// onBlockPublished is called when the Write that publishes a block has been
// acknowledged.
func (wb *writeBack) onBlockPublished(p *upload) {
	p.published = true
	p.write = nil
	for _, s := range p.late {
		wb.queueLateCopy(p.block.ID, s)
	}
	p.late = nil
	if len(p.block.Missing) == 0 {
		delete(wb.uploads.byToken, p.token)
		return
	}
	l := &wb.late
	l.watched = slices.DeleteFunc(append(l.watched, p), func(p *upload) bool { return len(p.block.Missing) == 0 })
	if len(l.watched) > maxLate {
		delete(wb.uploads.byToken, shift(&l.watched).token)
	}
}

func (wb *writeBack) queueLateCopy(id chunk.BlockID, s chunk.ServerID) {
	l := &wb.late
	l.copies = append(l.copies, meta.BlockCopy{ID: id, Server: s})
	if l.flushAt == 0 {
		l.flushAt = wb.c.now + lateAckDelay
	}
}

func (wb *writeBack) flushLateCopies() {
	l := &wb.late
	for len(l.copies) >= lateBatch || len(l.copies) > 0 && wb.c.now >= l.flushAt && wb.c.ses.phase == phaseReady {
		n := min(len(l.copies), lateBatch)
		wb.c.ops.submit(&op{body: &meta.LateAck{Copies: l.copies[:n:n]}, done: func(_ meta.Result, err error) {
			if err != nil {
				wb.c.emitNotice(wb.c.ses.state(), errs.E("lateack", errs.Other, "", err),
					"late copies not recorded; repair will find them")
			}
		}})
		l.copies = l.copies[n:]
	}
	if len(l.copies) == 0 {
		l.copies, l.flushAt = nil, 0
	}
}
