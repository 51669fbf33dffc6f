package store

import (
	"bytes"
	"errors"
	"fmt"

	badger "github.com/dgraph-io/badger/v4"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
)

// View is the state after one commit, unaffected by later ones and by
// Restore. Safe for concurrent use. Release it soon: it keeps old versions of
// keys, and Close waits for it.
type View struct {
	s   *Store
	g   *generation
	txn *badger.Txn
	at  Applied
	sum uint64 // the digest at that commit

	iterators *iteratorCache // only in a transaction, which has one goroutine
}

var _ kv.Snapshot = (*View)(nil)

// View opens the state as of the last commit. Kind errs.Unavailable after
// Close.
func (s *Store) View() (*View, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, errClosed("store.view")
	}
	return s.viewLocked(), nil
}

func (s *Store) viewLocked() *View {
	s.gen.refs++
	s.views[s.applied.Index]++
	return &View{s: s, g: s.gen, at: s.applied, sum: s.digests[len(s.digests)-1].Sum, txn: s.gen.db.NewTransactionAt(s.applied.Index, false)}
}

// Applied is the last commit the view contains.
func (v *View) Applied() Applied { return v.at }

// Release implements kv.Snapshot.
func (v *View) Release() {
	if v.txn == nil {
		panic("store: view released twice")
	}
	v.iterators.clear()
	v.txn.Discard()
	v.txn = nil
	s := v.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gen == v.g { // else its counts went with the generation
		if s.views[v.at.Index]--; s.views[v.at.Index] == 0 {
			delete(s.views, v.at.Index)
		}
	}
	s.unrefLocked(v.g)
}

// Get implements kv.View.
func (v *View) Get(key []byte) ([]byte, bool, error) {
	if c, known := v.g.cache.get(key, v.at.Index); known {
		return c.val, c.ok, v.checkRead()
	}
	val, ok, err := v.get(userKey(key))
	if err == nil {
		v.g.cache.add(key, cachedValue{val, ok, v.at.Index})
	}
	return val, ok, err
}

// Meta returns the record of the owner that Tx.SetMeta wrote.
func (v *View) Meta(name string) ([]byte, bool, error) { return v.get(reservedKey("m" + name)) }

func (v *View) get(raw []byte) ([]byte, bool, error) {
	item, err := v.txn.Get(raw)
	if err := v.checkRead(); err != nil {
		return nil, false, err
	}
	if errors.Is(err, badger.ErrKeyNotFound) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, badgerError("store.get", v.g.dir, err)
	}
	val, err := item.ValueCopy(nil)
	if err != nil {
		return nil, false, badgerError("store.get", v.g.dir, err)
	}
	return val, true, nil
}

// Scan implements kv.View.
func (v *View) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	if hi == nil {
		return v.scan(userKey(lo), []byte{prefixUser + 1}, func(key, val []byte) bool { return fn(key[1:], val) })
	}
	if pairs, known := v.g.cache.scan(lo, hi, v.at.Index); known {
		for _, p := range pairs {
			if !fn(p.Key, p.Val) {
				break
			}
		}
		return v.checkRead()
	}
	keys, cacheable := 0, true
	skipped, err := v.scanUnchecked(userKey(lo), userKey(hi), func(key, val []byte) bool {
		more := fn(key[1:], val)
		keys++
		cacheable = cacheable && more && keys <= maxRangeKeys && len(key)+len(val) <= maxCachedValue
		return more
	})
	if err != nil {
		return err
	}
	if cacheable && skipped >= max(keys, minSkipped) {
		return v.cacheRange(lo, hi)
	}
	return v.checkRead()
}

func (v *View) cacheRange(lo, hi []byte) error {
	r := cachedRange{lo: bytes.Clone(lo), hi: bytes.Clone(hi), since: v.at.Index}
	err := v.scan(userKey(lo), userKey(hi), func(key, val []byte) bool {
		r.pairs = append(r.pairs, pair{bytes.Clone(key[1:]), bytes.Clone(val)})
		return true
	})
	if err == nil {
		v.g.cache.addRange(r)
	}
	return err
}

// maxStale is how many old versions of a key a scan passes one by one before it
// seeks what follows. Badger by itself passes all: thousands of a key that is
// written again and again, until they are compacted.
const maxStale = 3

func (v *View) scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	if _, err := v.scanUnchecked(lo, hi, fn); err != nil {
		return err
	}
	return v.checkRead()
}

// scanUnchecked returns how many deleted keys and old versions it has passed.
func (v *View) scanUnchecked(lo, hi []byte, fn func(key, val []byte) bool) (skipped int, err error) {
	prefix := commonPrefix(lo, hi)
	it := v.iterators.open(v.txn, prefix)
	defer v.iterators.keep(it, prefix)
	var last []byte
	stale := 0
	for it.Seek(lo); it.Valid(); {
		item := it.Item()
		key := item.Key()
		if last != nil && bytes.Equal(key, last) {
			skipped++
			if stale++; stale > maxStale {
				it.Seek(append(last, 0))
			} else {
				it.Next()
			}
			continue
		}
		if bytes.Compare(key, hi) >= 0 {
			return skipped, nil
		}
		last, stale = append(last[:0], key...), 0
		if item.IsDeletedOrExpired() {
			skipped++
		} else {
			more := true
			err := item.Value(func(val []byte) error {
				more = fn(key, val)
				return nil
			})
			if err != nil {
				return skipped, badgerError("store.scan", v.g.dir, err)
			}
			if !more {
				return skipped, nil
			}
		}
		it.Next()
	}
	return skipped, nil
}

// commonPrefix lets Badger skip tables outside the range.
func commonPrefix(a, b []byte) []byte {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return a[:n]
}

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
	return &Tx{Overlay: kv.NewOverlay(v), view: v}, nil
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
	t.view = nil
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
	s, prev := t.view.s, t.view.at.Index
	if err := t.check(index); err != nil {
		return err
	}
	sum, replaced, err := t.nextSum()
	if err != nil {
		return err
	}
	if err := t.view.g.awaitSpace(s.opts.Stop); err != nil {
		return err
	}
	t.view.g.allocateMemLogs(s.opts.MemTable)
	size := t.Bytes()
	for name, val := range t.meta {
		size += len(name) + len(val) + 2
	}
	if !t.view.g.fits(t.Len()+len(t.meta), size) {
		// Known before the first part is written: the part may reach the disk
		// at any time from then on, and Durable must not count it.
		s.mu.Lock()
		s.splits = append(s.splits, split{index: index, prev: prev})
		s.mu.Unlock()
	}
	at := Applied{Index: index, Term: term}
	if err := t.write(at, sum); err != nil {
		err = badgerError("store.commit", t.view.g.dir, err)
		s.mu.Lock()
		s.failed = err
		s.mu.Unlock()
		return err
	}
	t.view.g.cache.commit(index, t.Overlay)
	s.mu.Lock()
	s.applied = at
	for _, w := range s.watches {
		w.recordLocked(t.Overlay)
	}
	s.digests = append(s.digests[max(0, len(s.digests)+1-keptDigests):], Digest{index, sum})
	s.mu.Unlock()
	s.garbage.Add(replaced)
	s.replaced.Add(replaced)
	if s.since += int64(size); s.since >= refreshEvery {
		s.since = 0
		if _, err := s.Durable(); err != nil {
			return err
		}
	}
	return nil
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

func (t *Tx) write(at Applied, sum uint64) error {
	c := newCommit(t.view.g, at.Index)
	defer func() { c.discard() }()
	s := t.view.s
	s.mu.Lock()
	maybeTorn := len(s.splits) > 0 // half a commit may be on disk, with keys that the view lacks
	s.mu.Unlock()
	var err error
	t.Each(func(key, val []byte, deleted bool) bool {
		if deleted {
			// A key that came and went within this commit needs no tombstone. Those of
			// temporary files would slow down every scan of their directory.
			var existed bool
			if _, existed, err = t.GetBase(key); err != nil || !existed && !maybeTorn {
				return err == nil
			}
			s.deleted.Add(1)
		}
		err = c.put(userKey(key), val, deleted)
		return err == nil
	})
	if err != nil {
		return err
	}
	for name, val := range t.meta {
		if err := c.put(reservedKey("m"+name), val, false); err != nil {
			return err
		}
	}
	return c.end(at, sum)
}
