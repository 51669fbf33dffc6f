package engine

import (
	"context"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// ScrubReport is the outcome of one Scrub call.
type ScrubReport struct {
	Checked int64    // bytes of blocks read and verified
	Bad     []Damage // found by this call, known before or not
	Wrapped bool     // the pass is complete; the next call starts over
}

// scrubCursor is the next entry to verify: entry number next of the segment
// with sequence seq, or the first segment after it.
type scrubCursor struct {
	seq  uint64
	next int
	// last is the newest sealed segment when the pass began. The pass ends there, or
	// steady writes would keep it from ever returning to the old segments.
	last uint64
}

// Scrub verifies about n bytes of stored blocks, going on where the last call
// ended, in log order. Damage is reported in the answer and by Damage; an
// error is only the end of ctx. The active segment is left to
// ScrubActive. One call at a time works, others wait.
func (s *Store) Scrub(ctx context.Context, n int64) (ScrubReport, error) {
	s.scrubMu.Lock()
	defer s.scrubMu.Unlock()
	var r ScrubReport
	if s.cursor.last == 0 {
		s.cursor.last = s.newestSealed()
	}
	for {
		g, seq := s.nextSealed(s.cursor.seq)
		if g == nil || seq > s.cursor.last {
			s.cursor = scrubCursor{}
			r.Wrapped = true
			return r, nil
		}
		if seq != s.cursor.seq {
			s.cursor.seq, s.cursor.next = seq, 0
		}
		entries, err := s.entriesForScrub(g)
		if err != nil {
			r.Bad = append(r.Bad, Damage{File: g.name, Offset: g.size - page, Err: err})
		}
		for ; s.cursor.next < len(entries); s.cursor.next++ {
			if err := chunk.Ended("chunk.scrub", ctx); err != nil {
				return r, err
			}
			if r.Checked >= n {
				return r, nil
			}
			s.scrubOne(g, entries[s.cursor.next], &r)
		}
		s.cursor.seq, s.cursor.next = seq+1, 0
	}
}

// ScrubActive verifies the blocks of the active segment, which a store with few
// writes may keep open for months.
func (s *Store) ScrubActive(ctx context.Context) (ScrubReport, error) {
	var active *segment
	s.mu.Lock() // Copy changes the tree's copy-on-write state
	index := s.index.Copy()
	for _, g := range s.segs {
		if !g.sealed {
			active = g
		}
	}
	s.mu.Unlock()
	var r ScrubReport
	if active != nil {
		index.Scan(func(it item) bool {
			if it.at.seg == active.num {
				s.scrubOne(active, entry{kind: kindBlock, id: it.id, off: it.at.off, length: it.length}, &r)
			}
			return ctx.Err() == nil
		})
	}
	return r, chunk.Ended("chunk.scrub", ctx)
}

func (s *Store) scrubOne(g *segment, e entry, r *ScrubReport) {
	it, ok := s.find(e.id)
	if e.kind != kindBlock || !ok || it.at != (location{g.num, e.off}) {
		return
	}
	b, still, err := s.readBlock(it)
	b.buffer.Free()
	if !still {
		return
	}
	r.Checked += recordSize(it.stored())
	if err != nil {
		r.Bad = append(r.Bad, Damage{File: g.name, Offset: int64(e.off) * sector, ID: e.id, Err: err})
	}
}

// entriesForScrub is entriesOf for a segment that may be recycled meanwhile.
func (s *Store) entriesForScrub(g *segment) ([]entry, error) {
	s.mu.RLock()
	if s.segs[g.num] != g {
		s.mu.RUnlock()
		return nil, nil
	}
	g.readers.Add(1)
	s.mu.RUnlock()
	defer s.unpin(g)
	entries, err := s.entriesOf(g)
	if err != nil && !errs.Is(err, errs.Corrupt) {
		s.report(Damage{File: g.name, Offset: g.size - page, Err: err})
	}
	return entries, err
}

// nextSealed is the sealed segment with the lowest sequence >= from.
func (s *Store) nextSealed(from uint64) (best *segment, seq uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, g := range s.segs {
		if g.sealed && g.seq >= from && (best == nil || g.seq < seq) {
			best, seq = g, g.seq
		}
	}
	return best, seq
}

// newestSealed is the highest sequence of a sealed segment, or 0.
func (s *Store) newestSealed() (seq uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, g := range s.segs {
		if g.sealed {
			seq = max(seq, g.seq)
		}
	}
	return seq
}
