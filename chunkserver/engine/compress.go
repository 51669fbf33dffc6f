package engine

import (
	"context"
	"encoding/json"
	"path"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/iobuf"
)

// Compression follows the log. It appends a compressed copy of each block that shrinks, as
// compaction appends a moved one, and leaves the plain record for compaction to free.

// progressName is a file with the sequence of the first segment that compression has not
// finished. It is only a hint: without it, plain blocks are tried once more.
const progressName = "COMPRESSION"

// sampleStep is the distance of the strides by which a long block is judged before all of it is read.
const sampleStep = 8 * chunk.SumStride

// LogPosition is a place in the log order of a store. The zero value precedes all records.
type LogPosition struct {
	seq uint64
	off int64
}

func (p LogPosition) before(other LogPosition) bool {
	return p.seq < other.seq || p.seq == other.seq && p.off < other.off
}

// LogEnd returns the position behind all records so far.
func (s *Store) LogEnd() LogPosition {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.logEnd
}

// compressionGoal holds the arguments of CompressUpTo.
type compressionGoal struct {
	end      LogPosition
	excluded map[uint64]bool
}

// CompressUpTo lets the store compress the blocks before end in the background, except those that
// the excluded drives own. It replaces the previous call, so the zero position stops the work.
// Releases up to 0.6 refuse to open a store that has a compressed record.
func (s *Store) CompressUpTo(end LogPosition, excluded map[uint64]bool) {
	s.goal.Store(&compressionGoal{end, excluded})
	s.wakeMaintenance()
}

// compressNext works on one segment. again says that there may be more to do at once.
func (s *Store) compressNext(ctx context.Context) (again bool, err error) {
	goal := s.goal.Load()
	if goal == nil || !s.tried.before(goal.end) {
		return false, nil
	}
	obtainable, _, err := s.space()
	if err != nil || obtainable <= spareSegments {
		return false, err
	}
	g, sealed, intact := s.nextSegment(s.tried.seq)
	if g == nil {
		return false, nil
	}
	// The copies take space before the originals give it back. Where that matters, the segment is freed at once.
	tight := s.isShort(obtainable - 1)
	end := goal.end
	if g.seq < end.seq {
		end = LogPosition{seq: g.seq + 1}
	} else if g.seq > end.seq || sealed || tight { // compaction would move the younger part of a sealed one
		return false, nil
	}
	if intact { // another may never be freed
		if err := s.compressSegment(ctx, g, compressionGoal{end, goal.excluded}, tight); err != nil {
			return false, err
		}
	}
	s.tried = end
	if end.off != 0 { // in the active segment
		return false, nil
	}
	content, err := json.Marshal(end.seq)
	if err == nil {
		err = replaceFile(s.cfg.FS, s.cfg.Dir, progressName, content)
	}
	return true, err
}

// loadProgress starts over if the file cannot be read.
func (s *Store) loadProgress() {
	s.logEnd = LogPosition{seq: s.nextSeq + 1}
	content, err := readFile(s.cfg.FS, path.Join(s.cfg.Dir, progressName))
	if err == nil && json.Unmarshal(content, &s.tried.seq) == nil {
		s.tried.seq = min(s.tried.seq, s.logEnd.seq)
	}
}

// nextSegment returns the segment with the lowest sequence >= from, or nil.
func (s *Store) nextSegment(from uint64) (next *segment, sealed, intact bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, g := range s.segs {
		if g.seq >= from && (next == nil || g.seq < next.seq) {
			next, sealed, intact = g, g.sealed, !g.keep && !g.damaged
		}
	}
	return next, sealed, intact
}

// compressSegment compresses the blocks of g from s.tried to the goal. With thenFree, it also
// moves the other blocks if it has compressed any.
func (s *Store) compressSegment(ctx context.Context, g *segment, goal compressionGoal, thenFree bool) error {
	s.commitMu.Lock()
	active, entries := s.active == g, g.entries // the committer only appends to them
	s.commitMu.Unlock()
	if !active {
		var err error
		if entries, err = s.entriesOf(g); err != nil {
			return err
		}
	}
	due := slices.DeleteFunc(slices.Clone(entries), func(e entry) bool {
		at := LogPosition{g.seq, int64(e.off) * sector}
		return e.sectors != 0 || goal.excluded[e.owner.Drive] || at.before(s.tried) || !at.before(goal.end)
	})
	copied := false
	err := s.moveBlocks(ctx, g, due, func(it item) (storedBlock, bool, error) {
		b, ok, err := s.compressBlock(g, it)
		copied = copied || ok
		if err != nil && s.isUnreadable(it.id) {
			err = nil // repair replaces it
		}
		return b, ok, err
	})
	if err == nil && copied && thenFree && !active {
		_, err = s.evacuate(ctx, g, entries, s.neededTombstones(g, entries))
	}
	return err
}

// compressBlock returns the compressed form of a plain block, if it shrinks. Only
// maintenance frees segments, so it need not pin g.
func (s *Store) compressBlock(g *segment, it item) (b storedBlock, ok bool, err error) {
	if promising, err := s.sample(g, it); !promising {
		return b, false, err
	}
	plain, err := s.readStored(g, it, s.isLarge(it))
	defer plain.buffer.Free()
	if err != nil {
		return b, false, err
	}
	b = storedBlock{record: plain.record, buffer: iobuf.Get(len(plain.data))}
	b.data, b.frames, err = encodeFrames(b.buffer.Bytes[:0], plain.data)
	if err != nil || !shrinks(b.size(), plain.size()) {
		return b, false, err
	}
	// The original will be freed, so the copy must be known to decode.
	if err := decodeFrames(plain.data, b.data, b.frames.sizes, b.sums); err != nil {
		s.cfg.Log.Error("a compressed block does not decode; it stays plain", "block", it.id, "error", err)
		return b, false, nil
	}
	return b, true, nil
}

// sample reports whether a block is short, or has a stride that shrinks among a few.
func (s *Store) sample(g *segment, it item) (promising bool, err error) {
	if it.length <= sampleStep {
		return true, nil
	}
	plain, encoded := iobuf.Get(chunk.SumStride), iobuf.Get(2*chunk.SumStride)
	defer plain.Free()
	defer encoded.Free()
	for lo := uint32(sampleStep / 2); lo+chunk.SumStride <= it.length; lo += sampleStep {
		if _, _, err := s.readRecord(g, it, lo, plain.Bytes, true); err != nil {
			return false, err
		}
		if _, f, err := encodeFrames(encoded.Bytes[:0], plain.Bytes); err != nil || f.sizes[0] != 0 {
			return err == nil, err
		}
	}
	return false, nil
}
