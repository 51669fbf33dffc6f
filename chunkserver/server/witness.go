package server

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
)

const (
	positionsName = "positions.json"
	saveInterval  = 5 * time.Second
)

// witness remembers which metadata the stored blocks belong to: its cluster incarnation, and how
// far each group had come. Other metadata, or an older copy of it, would take blocks
// that it does not know for unused.
type witness struct {
	dir string // "": nothing is stored

	mu          sync.Mutex // guards the fields below; leaf
	incarnation incarnation.ID
	positions   map[uint32]chunk.Position // by group
	unsaved     bool
}

func loadWitness(dir string) (w *witness, err error) {
	w = &witness{dir: dir, positions: map[uint32]chunk.Position{}}
	if dir == "" {
		return w, nil
	}
	if w.incarnation, err = incarnation.Load(dir); err != nil || w.incarnation.IsZero() {
		return w, err
	}
	name := filepath.Join(dir, positionsName)
	b, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return w, nil
	} else if err != nil {
		return nil, errs.E("", errs.IO, "", err)
	}
	if err := json.Unmarshal(b, &w.positions); err != nil || w.positions == nil {
		return nil, errs.E("", errs.Corrupt, name, err).WithHint("delete the file; the server writes it again")
	}
	return w, nil
}

// Formation returns the cluster incarnation that the server belongs to, or zero.
func (s *Server) Formation() incarnation.ID {
	s.witness.mu.Lock()
	defer s.witness.mu.Unlock()
	return s.witness.incarnation
}

// SetFormation binds the server to the cluster incarnation that it has joined, for good.
func (s *Server) SetFormation(id incarnation.ID) error {
	w := s.witness
	if id.IsZero() || id == s.Formation() {
		return nil
	}
	if w.dir != "" {
		if err := incarnation.Store(w.dir, id); err != nil {
			return err
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.incarnation = id
	return nil
}

// checkClusterIncarnation refuses the grants of another cluster incarnation. A group that names none may
// do everything but delete.
func (s *Server) checkClusterIncarnation(op string, g *chunk.Grant, rights uint8) error {
	own := s.Formation()
	switch tag := g.FormationTag(); {
	case own.IsZero() || tag == own.Tag():
	case tag != 0:
		return errs.E(op, errs.Mismatch, "the chunk server belongs to "+own.Describe()+", and the caller to another", nil)
	case rights == chunk.RightDelete && g.Owner.Group != 0:
		return errs.E(op, errs.Unavailable, "the caller has not shown that it belongs to "+own.Describe(), nil).
			WithHint("upgrade the calling program")
	}
	return nil
}

// advance records a position that a leader announces, and returns the furthest before it.
func (w *witness) advance(g *chunk.Grant, to chunk.Position) (before chunk.Position, advanced bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.incarnation.IsZero() || g.FormationTag() != w.incarnation.Tag() {
		return before, false
	}
	before = w.positions[g.Owner.Group]
	if before.Before(to) {
		w.positions[g.Owner.Group], w.unsaved = to, true
	}
	return before, before.Before(to)
}

func (w *witness) save() error {
	w.mu.Lock()
	unsaved := w.unsaved
	b, err := json.Marshal(w.positions)
	w.unsaved = false
	w.mu.Unlock()
	if err != nil || !unsaved || w.dir == "" {
		return err
	}
	return atomicfile.Write(filepath.Join(w.dir, positionsName), append(b, '\n'))
}

// savePositions runs until the server is closed. Positions that are lost to a crash or
// a full disk only let a slightly older copy of the metadata go unnoticed.
func (s *Server) savePositions() {
	tick := time.NewTicker(saveInterval)
	defer tick.Stop()
	for running := true; running; {
		select {
		case <-tick.C:
		case <-s.ctx.Done():
			running = false
		}
		if err := s.witness.save(); err != nil {
			s.cfg.Log.Warn("cannot save the positions of the metadata groups", "err", err)
		}
	}
}
