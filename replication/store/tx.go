package store

import (
	"bytes"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
)

// Tx is the transaction of the single writer. Reads see the last commit and
// the transaction's own writes. End it with Commit or Discard.
type Tx struct {
	*kv.Overlay
	meta map[string][]byte
	view *View // nil once ended
}

var _ kv.Tx = (*Tx)(nil)

// Begin starts the next transaction and waits for the one before to end.
func (s *Store) Begin() (*Tx, error) {
	s.writer.Lock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.failed != nil {
		s.writer.Unlock()
		if s.closed {
			return nil, errClosed("store.begin")
		}
		return nil, errs.E("store.begin", errs.Other, "the store has failed", s.failed)
	}
	v := s.viewLocked()
	v.iterators = &iteratorCache{}
	kv.ResetOverlay(s.overlay, v)
	return &Tx{Overlay: s.overlay, view: v}, nil
}

// SetMeta writes a small record outside the users' keys, in the same commit.
func (t *Tx) SetMeta(name string, val []byte) {
	if t.meta == nil {
		t.meta = map[string][]byte{}
	}
	t.meta[name] = bytes.Clone(val)
}

// Discard drops the writes. After Commit or Discard it does nothing.
func (t *Tx) Discard() {
	if t.view == nil {
		return
	}
	s := t.view.s
	t.view.Release()
	kv.ResetOverlay(t.Overlay, nil) // lets go of the writes
	t.view, t.Overlay = nil, nil
	s.writer.Unlock()
}

// Commit makes the writes visible, all at once, as the effects of the Raft
// entries up to index, whose term is term. It does not wait for the disk; see
// Durable. index must be above the last commit's. When writing fails the
// store refuses further work: what is on disk decides at the next Open.
func (t *Tx) Commit(index, term uint64) error {
	if t.view == nil {
		return errs.E("store.commit", errs.Invalid, "transaction has ended", nil)
	}
	defer t.Discard()
	t.view.iterators.clear() // it holds memory tables, whose space the write may need
	s, g := t.view.s, t.view.g
	if err := t.check(index); err != nil {
		return err
	}
	writes, sum, err := t.effects()
	if err != nil {
		return err
	}
	at := Applied{Index: index, Term: term}
	// A buffer has no place for the owner's records, which rarely change.
	due := len(t.meta) > 0 || g.buffer.sizeWith(writes) >= bufferBytes
	if due {
		if err := g.awaitSpace(s.opts.Stop); err != nil {
			return err
		}
	}
	next := g.buffer
	replaced := next.add(index, writes)
	if due {
		g.fullBuffers.Add(1)
		if next, err = s.writeBuffer(g, at, sum, t.meta); err != nil {
			return err
		}
	}
	s.mu.Lock()
	s.applied, g.buffer = at, next
	for _, w := range s.watches {
		w.recordLocked(t.Overlay)
	}
	s.digests = append(s.digests[max(0, len(s.digests)+1-keptDigests):], Digest{index, sum})
	s.mu.Unlock()
	for _, w := range writes { // also what Badger never gets, so that Compact flushes and the log can be cut
		s.garbage.Add(int64(w.oldBytes))
	}
	s.replaced.Add(replaced)
	if s.since >= refreshEvery {
		s.since = 0
		_, err = s.Durable()
	}
	return err
}

// check refuses what must not reach Badger.
func (t *Tx) check(index uint64) error {
	if at := t.view.at; index <= at.Index {
		return errs.E("store.commit", errs.Invalid, fmt.Sprintf("index %d is not above the last commit %d", index, at.Index), nil)
	}
	if err := t.Err(); err != nil {
		return errs.E("store.commit", errs.Other, "a read of the transaction failed", err)
	}
	var bad error
	t.Each(func(key, val []byte, _ bool) bool {
		if len(key) > MaxKey || len(val) > MaxValue {
			bad = errs.E("store.commit", errs.Invalid, fmt.Sprintf("key of %d bytes with value of %d bytes", len(key), len(val)), nil)
		}
		return bad == nil
	})
	for name, val := range t.meta {
		if len(name) > 255 || len(val) > MaxValue {
			bad = errs.E("store.commit", errs.Invalid, fmt.Sprintf("record %q of %d bytes", name, len(val)), nil)
		}
	}
	return bad
}

// effects returns the writes, and the digest after them. If damage hides an old value, its hash
// stays in the sum, so overwriting a damaged pair does not hide the damage from the scrub.
func (t *Tx) effects() (writes []write, sum uint64, err error) {
	writes, sum = make([]write, 0, t.Len()), t.view.sum
	t.Each(func(key, val []byte, deleted bool) bool {
		w := write{key: key, val: val, deleted: deleted}
		var old []byte
		if old, w.existed, err = t.GetBase(key); w.existed {
			sum -= pairHash(key, old)
			w.oldBytes = len(key) + len(old)
		}
		if !deleted {
			sum += pairHash(key, val)
		}
		writes = append(writes, w)
		return err == nil
	})
	return writes, sum, err
}

// emptyBuffer gives Badger the commits that it lacks, unless the disk is full. stop ends a wait for a compaction.
// Precondition: s.writer held.
func (s *Store) emptyBuffer(g *generation, stop <-chan struct{}) error {
	s.mu.Lock()
	at, sum := s.applied, s.digests[len(s.digests)-1].Sum
	s.mu.Unlock()
	if at.Index == g.buffer.base {
		return nil
	}
	if err := g.awaitLevel0(stop); err != nil {
		return err
	}
	if err := s.opts.Reserve.Ensure(); err != nil {
		return err
	}
	next, err := s.writeBuffer(g, at, sum, nil)
	if err == nil {
		s.mu.Lock()
		g.buffer = next
		s.mu.Unlock()
	}
	return err
}

// writeBuffer gives Badger the buffer, whose last commit is at, and returns the one that must replace it.
// Precondition: s.writer held, and there is space.
func (s *Store) writeBuffer(g *generation, at Applied, sum uint64, meta map[string][]byte) (*buffer, error) {
	g.memLogs.Allocate()
	writes, size := g.buffer.merged(), 0
	for _, w := range writes {
		size += len(w.key) + len(w.val)
	}
	for name, val := range meta {
		size += len(name) + len(val) + 2
	}
	s.mu.Lock()
	if !g.fits(len(writes)+len(meta), size) {
		// Known before the first part is written: the part may reach the disk
		// at any time from then on, and Durable must not count it.
		s.splits = append(s.splits, split{index: at.Index, prev: g.buffer.base})
	}
	maybeTorn := len(s.splits) > 0 // half a commit may be on disk, with keys that the views lack
	s.mu.Unlock()
	// A key that came and went needs no tombstone. Those of temporary files would slow down every scan of their directory.
	writes = slices.DeleteFunc(writes, func(w write) bool { return w.deleted && !w.existed && !maybeTorn })
	if err := g.write(at, sum, writes, meta); err != nil {
		err = badgerError("store.commit", g.dir, err)
		s.mu.Lock()
		s.failed = err
		s.mu.Unlock()
		return nil, err
	}
	g.cache.commit(at.Index, writes)
	for _, w := range writes {
		if w.deleted {
			s.deleted.Add(1)
		}
	}
	s.since += int64(size)
	return newBuffer(at.Index, min(len(g.buffer.byKey), bufferBytes/versionOverhead)), nil
}
