package core

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Relocated reports that compaction has moved data of these files, so that extent
// maps kept under their leases name blocks that will be deleted.
type Relocated struct {
	Drive meta.DriveID
	Files []meta.Ino
}

func (Relocated) event() {}

// DriveOf returns the drive of a session, or 0 if this server does not know it.
func (s *Server) DriveOf(id meta.SessionID) meta.DriveID {
	if se := s.sessions[id]; se != nil {
		return se.Drive
	}
	return 0
}

// submitRelocate proposes a relocation behind the logs of the files' writers. A
// block that files share is published by the record of the first one; were it freed
// now, the records of the others would be refused. The answer to a query about one
// of the files follows all those records, and the writer keeps its lease.
func (s *Server) submitRelocate(token Token, op *state.Relocate) {
	if d := s.drives[op.Drive]; d != nil && d.undeclared > 0 {
		s.emit(Submitted{token, meta.Failed(errs.E("group.relocate", errs.Again, "sessions have not declared their leases to this leader", nil))})
		return
	}
	propose := func() { s.enqueue(queued{item: state.Item{Internal: op}, submit: token}) }
	asks := s.askHolders(op.Drive, op.Files(), meta.RecallQuery, func(h *holder) bool { return h.kind == meta.LeaseWrite })
	if len(asks) == 0 {
		propose()
		return
	}
	s.recall(&wait{then: propose}, asks)
}

// onRelocated takes the leases, and with them the maps, from clients that would
// wait for a deleted block while one of its chunk servers is down.
func (s *Server) onRelocated(ev Relocated) {
	s.recall(&wait{then: func() {}}, s.askHolders(ev.Drive, ev.Files, meta.RecallRelease, func(h *holder) bool {
		return h.se.stream == nil || !h.se.stream.refreshesMaps
	}))
}

func (s *Server) askHolders(id meta.DriveID, files []meta.Ino, mode meta.RecallMode, want func(*holder) bool) (asks []ask) {
	d := s.drives[id]
	if d == nil {
		return nil
	}
	for _, ino := range files {
		n := d.nodes[ino]
		for i := 0; n != nil && i < len(n.holders); i++ {
			if h := &n.holders[i]; want(h) {
				asks = append(asks, ask{se: h.se, ino: ino, mode: mode, background: true})
			}
		}
	}
	return asks
}
