package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/pace"
	"agentdrive/internal/retry"
)

// moveBytes bounds the blocks that compaction has in memory at a time.
const moveBytes = 4 << 20

// retryAfter is the pause after maintenance could not do something.
const retryAfter = time.Second

func (s *Store) wakeMaintenance() {
	select {
	case s.poke <- struct{}{}:
	default:
	}
}

// maintenance runs until ctx ends.
func (s *Store) maintenance(ctx context.Context) {
	timer := time.NewTimer(retryAfter)
	defer timer.Stop()
	for idle := false; ; {
		again, err := s.maintain(ctx)
		if idle && err == nil {
			err = s.zeroFreeSegment()
		}
		idle = false
		if err != nil && ctx.Err() == nil {
			s.cfg.Log.Warn("maintenance", "dir", s.cfg.Dir, "error", err)
		}
		if again && err == nil {
			continue
		}
		timer.Reset(retryAfter)
		wake, batches := s.poke, s.batchCount()
		if err != nil {
			wake = nil
		}
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
			idle = s.batchCount() == batches
		case <-wake:
		}
	}
}

func (s *Store) batchCount() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.batches
}

// maintain does one round: free segments ahead of need, and one segment
// compacted or else compressed. again says that there may be more to do at once.
func (s *Store) maintain(ctx context.Context) (again bool, err error) {
	if ctx.Err() != nil || s.failure() != nil {
		return false, nil
	}
	refillErr := s.refill() // compaction is what helps against a full disk
	g := s.candidate()
	if g == nil {
		again, err = s.compressNext(ctx)
		return again, errors.Join(refillErr, err)
	}
	freed, err := s.compact(ctx, g)
	return freed, errors.Join(refillErr, err)
}

// wasteful reports whether the sealed segments take more than 1.2 times their live
// bytes plus one segment. Caller holds mu.
func (s *Store) wasteful() bool {
	var size, live int64
	for _, g := range s.segs {
		if g.sealed && !g.keep && !g.damaged {
			size, live = size+g.size, live+g.live
		}
	}
	return size > live+live/5+s.cfg.SegmentBytes
}

// worthCompacting reports whether to copy cost bytes to free g: if that is less
// than half of it or, in a wasteful store, if an eighth of it was deleted. Padding
// does not count, since the copy would have it again. Caller holds Store.mu.
func (g *segment) worthCompacting(cost int64, wasteful bool) bool {
	return cost < g.size/2 || wasteful && cmp.Or(g.written, g.size)-cost >= g.size/8
}

// candidate picks the sealed segment with the fewest needed bytes among those
// worth compacting.
func (s *Store) candidate() *segment {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var best *segment
	least, wasteful := int64(0), s.wasteful()
	for _, g := range s.segs {
		if !g.sealed || g.keep || g.damaged && g.live > 0 || s.cfg.shortLived && g.live > g.size/16 {
			continue
		}
		cost := g.live
		if g.counted == s.freeGen+1 { // else count them: perhaps none is needed
			cost += 16 * int64(g.needed)
		}
		if !g.worthCompacting(cost, wasteful) {
			continue
		}
		if best == nil || cost < least || cost == least && g.seq < best.seq {
			best, least = g, cost
		}
	}
	return best
}

// compact moves what is needed in g to the active segment and frees g. freed
// is false when it is to be tried again later.
func (s *Store) compact(ctx context.Context, g *segment) (freed bool, err error) {
	entries, err := s.entriesOf(g)
	if err != nil {
		return false, err
	}
	needed := s.neededTombstones(g, entries)
	written := int64(1) // 0 means not counted
	for _, e := range entries {
		if e.kind == kindBlock {
			written += e.size()
		}
	}
	s.mu.Lock()
	g.written = written
	g.needed, g.counted = len(needed), s.freeGen+1
	worth := g.worthCompacting(g.live+16*int64(len(needed)), s.wasteful())
	s.mu.Unlock()
	if !worth {
		return true, nil // counted now, so the next round picks another
	}
	return s.evacuate(ctx, g, entries, needed)
}

// evacuate moves the live blocks and the needed tombstones of g, and frees it.
func (s *Store) evacuate(ctx context.Context, g *segment, entries []entry, needed []chunk.BlockID) (freed bool, err error) {
	if err := s.moveBlocks(ctx, g, entries, s.readBlock); err != nil {
		return false, err
	}
	for len(needed) > 0 {
		n := min(len(needed), chunk.MaxPerCall)
		r := newRequest(reqForget)
		r.ids, needed = needed[:n], needed[n:]
		if err := s.submit(context.Background(), "engine.compact", r); err != nil {
			return false, err
		}
	}
	return s.free(g, entries)
}

// entriesOf reads the footer of a sealed segment. If it fails its checks the
// segment is kept as it is.
func (s *Store) entriesOf(g *segment) ([]entry, error) {
	if g.entries != nil {
		return g.entries, nil
	}
	t, ok, err := g.readTrailer()
	if err != nil {
		return nil, err
	}
	var entries []entry
	if !ok {
		err = errs.E("segment.trailer", errs.Corrupt, fmt.Sprintf("%s: offset %d: trailer damaged", g.name, g.size-page), nil)
	} else {
		entries, err = g.readFooter(t)
	}
	if errs.Is(err, errs.Corrupt) {
		s.mu.Lock()
		g.keep = true
		s.mu.Unlock()
		s.report(Damage{File: g.name, Offset: g.size - page, Err: err})
	}
	return entries, err
}

// neededTombstones lists the ids whose tombstones in g still keep an older
// record outside g from coming back.
func (s *Store) neededTombstones(g *segment, entries []entry) []chunk.BlockID {
	here := map[chunk.BlockID]uint32{} // records in g, which go together with it
	for _, e := range entries {
		if e.kind == kindBlock {
			here[e.id]++
		}
	}
	var ids []chunk.BlockID
	seen := map[chunk.BlockID]bool{}
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, e := range entries {
		if e.kind != kindTombstone || seen[e.id] {
			continue
		}
		seen[e.id] = true
		if _, live := s.index.Get(item{id: e.id}); !live && s.stale[e.id] > here[e.id] {
			ids = append(ids, e.id)
		}
	}
	return ids
}

// moveBlocks appends the live blocks of g to the active segment, within the
// budget for background work. load returns what to write for a block, or ok=false to leave it.
func (s *Store) moveBlocks(ctx context.Context, g *segment, entries []entry, load func(item) (b storedBlock, ok bool, err error)) error {
	var wait []*request
	held, resumed := int64(0), time.Now()
	settle := func() error {
		var first error
		for _, r := range wait {
			err := <-r.done
			if first == nil {
				first = err
			}
			r.moved.buffer.Free()
		}
		wait = wait[:0]
		if first == nil {
			first = s.rest(ctx, held, time.Since(resumed))
		}
		held, resumed = 0, time.Now()
		return first
	}
	for _, e := range entries {
		it, ok := s.find(e.id)
		if e.kind != kindBlock || !ok || it.at != (location{g.num, e.off}) {
			continue
		}
		b, ok, err := load(it)
		if err != nil || !ok {
			b.buffer.Free()
		}
		if errs.Is(err, errs.Corrupt) {
			s.mu.Lock()
			g.damaged = true // the read has reported it
			s.mu.Unlock()
		}
		if err != nil {
			return errors.Join(err, settle())
		}
		if ok {
			r := newRequest(reqMove)
			r.moved, r.from = b, it.at
			if !s.queue.push(r) {
				return errors.Join(errClosed("engine.compact"), settle())
			}
			wait = append(wait, r)
		}
		if held += e.size(); held >= moveBytes {
			if err := settle(); err != nil {
				return err
			}
		}
	}
	return settle()
}

// rest follows the move of n bytes.
func (s *Store) rest(ctx context.Context, n int64, worked time.Duration) error {
	if s.cfg.manual || n == 0 {
		return nil
	}
	began, limit := time.Now(), pace.Bucket{Rate: float64(s.cfg.CompactRate)}
	limit.Charge(0, uint64(n))
	if pace.Background.Spend(ctx, worked, s.isSpaceShort) != nil || retry.Sleep(ctx, limit.Debt(time.Since(began))) != nil {
		return chunk.Ended("engine.compact", ctx)
	}
	return nil
}

// isSpaceShort reports whether puts will be refused before the store has grown by a tenth.
func (s *Store) isSpaceShort() bool {
	obtainable, _, err := s.space()
	return err == nil && s.isShort(obtainable)
}

func (s *Store) isShort(obtainable int64) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return obtainable <= spareSegments+int64(len(s.segs))/10
}

// free makes a segment without needed records durably free. Until its header
// says so its records count as stale copies.
func (s *Store) free(g *segment, entries []entry) (bool, error) {
	s.mu.Lock()
	if g.live != 0 || g.readers.Load() != 0 {
		s.mu.Unlock()
		return false, nil // a block came back by a repair, or is being read
	}
	delete(s.segs, g.num) // nothing in the index leads here: no new readers
	s.mu.Unlock()
	err := g.writeHeader(stateFree)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		s.segs[g.num] = g // not known to be free: try again later
		return false, err
	}
	for _, e := range entries {
		if e.kind != kindBlock {
			continue
		}
		if s.stale[e.id]--; s.stale[e.id] == 0 {
			delete(s.stale, e.id)
		}
	}
	s.freeGen++
	g.written = 0
	s.forgetDamage(g.name)
	if g.size == s.cfg.SegmentBytes {
		s.pool = append(s.pool, g)
		return true, nil
	}
	return true, errors.Join(g.file.Close(), s.sums.removeWith(g))
}

// forgetDamage drops the reports about a file that is empty now. Caller holds
// mu.
func (s *Store) forgetDamage(name string) {
	kept := s.damage[:0]
	for _, d := range s.damage {
		if d.File != name {
			kept = append(kept, d)
		} else if d.Lost {
			s.lost--
		}
	}
	s.damage = kept
}
