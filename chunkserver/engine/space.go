package engine

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
)

// obtainable is the number of segments that are free or could be created
// without touching the reserve. Caller holds mu.
func (s *Store) obtainable(u disk.Usage) int64 {
	return int64(len(s.pool)) + max(0, u.Free-s.cfg.reserve(u.Total))/s.cfg.SegmentBytes
}

// space returns obtainable and the number of free segments.
func (s *Store) space() (obtainable, free int64, err error) {
	u, err := s.cfg.FS.Usage(s.cfg.Dir)
	if err != nil {
		return 0, 0, err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.obtainable(u), int64(len(s.pool)), nil
}

// claim says how far a record may reach into the spare segments: it is the number
// that must stay obtainable after a new segment has been taken for it.
type claim int64

const (
	forUpkeep  claim = 0 // tombstones and moved blocks
	forReserve claim = spareSegments - 1
	forPut     claim = spareSegments
)

func claimOf(r *request) claim {
	switch {
	case r.kind != reqPut:
		return forUpkeep
	case r.block.Reserve:
		return forReserve
	}
	return forPut
}

// allows checks a record that would end at that offset of the active segment. Puts
// into the reserve get half of a spare segment; tombstones have the other half.
func (s *Store) allows(c claim, end int64) error {
	switch c {
	case forUpkeep:
		return nil
	case forPut:
		return s.putsAllowed()
	}
	n, _, err := s.space()
	if err != nil || n >= spareSegments || n == int64(forReserve) && end <= s.active.size/2 {
		return err
	}
	return s.errNoSpace()
}

// putsAllowed refuses puts into the active segment while space is low: what
// remains is for deletes and compaction.
func (s *Store) putsAllowed() error {
	s.mu.RLock()
	low := s.low
	s.mu.RUnlock()
	if !low {
		return nil
	}
	n, _, err := s.space()
	if err != nil {
		return err
	}
	if n < spareSegments {
		return s.errNoSpace()
	}
	s.setLow(false)
	return nil
}

func (s *Store) setLow(low bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if low && !s.low {
		s.cfg.Log.Warn("out of space: puts are refused", "dir", s.cfg.Dir)
	}
	s.low = low
}

func (s *Store) errNoSpace() error {
	s.setLow(true)
	return errs.E("chunk.put", errs.NoSpace, fmt.Sprintf("chunk server %d: disk full: only the reserve is left", s.cfg.Server), nil).
		WithHint("delete data, or add a chunk server or a larger disk")
}

// takeFree hands out a free segment, creating one if need be; for a put only
// while the spares stay obtainable.
func (s *Store) takeFree(c claim) (*segment, error) {
	n, _, err := s.space()
	if err != nil {
		return nil, err
	}
	if n <= int64(c) {
		return nil, s.errNoSpace()
	}
	if c == forReserve && n <= spareSegments {
		s.setLow(true) // a spare is not for ordinary puts
	}
	if g := s.popFree(slices.MaxFunc); g != nil { // without waiting for a segment being filled
		return g, nil
	}
	s.fillMu.Lock()
	defer s.fillMu.Unlock()
	if g := s.popFree(slices.MaxFunc); g != nil { // filled while we waited
		return g, nil
	}
	g, err := s.create()
	if errs.Is(err, errs.NoSpace) {
		return nil, errors.Join(s.errNoSpace(), err)
	}
	return g, err
}

// popFree takes the most or the least initialized free segment, or returns nil. Appends to
// initialized space are faster: see zeroAhead.
func (s *Store) popFree(pick func([]*segment, func(a, b *segment) int) *segment) *segment {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.pool) == 0 {
		return nil
	}
	g := pick(s.pool, func(a, b *segment) int {
		return cmp.Or(cmp.Compare(a.initialized, b.initialized), cmp.Compare(a.num, b.num))
	})
	s.pool = slices.DeleteFunc(s.pool, func(other *segment) bool { return other == g })
	return g
}

func (s *Store) giveFree(g *segment) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pool = append(s.pool, g)
}

// create makes a free segment: its space on stable storage first, so that the
// header never promises space that is not there. A failure leaves no file.
// Caller holds fillMu.
func (s *Store) create() (g *segment, err error) {
	num := s.nextNum
	s.nextNum++ // a failed attempt may leave its file
	name := path.Join(s.cfg.Dir, segmentName(num))
	f, err := s.cfg.FS.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return nil, err
	}
	g = &segment{num: num, name: segmentName(num), file: f, size: s.cfg.SegmentBytes}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close(), s.cfg.FS.Remove(name))
		}
	}()
	if err := g.allocate(); err != nil {
		return nil, err
	}
	if err := f.Sync(); err != nil {
		return nil, err
	}
	if err := g.writeHeader(stateFree); err != nil {
		return nil, err
	}
	return g, s.cfg.FS.SyncDir(s.cfg.Dir)
}

// refill creates free segments ahead of need, and gives back those that
// nobody will need soon.
func (s *Store) refill() error {
	s.fillMu.Lock()
	defer s.fillMu.Unlock()
	n, free, err := s.space()
	for ; err == nil && free <= spareSegments && free < n; free++ {
		var g *segment
		if g, err = s.create(); err == nil {
			s.giveFree(g)
		}
	}
	keep := int64(2*spareSegments + 1)
	if s.cfg.shortLived {
		keep += logRotation
	}
	for ; err == nil && free > keep; free-- {
		err = s.shrink()
	}
	return err
}

// zeroFreeSegment uses a pause of a log store to initialize a free segment, so that the next
// appends need not: see zeroAhead.
func (s *Store) zeroFreeSegment() error {
	if !s.cfg.shortLived || s.batchCount() == 0 || s.failure() != nil {
		return nil
	}
	s.fillMu.Lock()
	defer s.fillMu.Unlock()
	if n, _, err := s.space(); err != nil || n <= spareSegments+1 { // without this segment, puts would be refused
		return err
	}
	g := s.popFree(slices.MinFunc)
	if g == nil {
		return nil
	}
	defer s.giveFree(g)
	if g.initialized > 0 {
		return nil
	}
	g.initialized = g.size
	if err := g.writeZeros(dataStart, g.size); err != nil {
		return err
	}
	return g.file.Sync()
}

// shrink removes one free segment. Caller holds fillMu.
func (s *Store) shrink() error {
	g := s.popFree(slices.MinFunc)
	if g == nil {
		return nil
	}
	return errors.Join(g.file.Close(), s.sums.removeWith(g), s.cfg.FS.SyncDir(s.cfg.Dir))
}
