package store

import (
	"bytes"
	"errors"

	badger "github.com/dgraph-io/badger/v4"

	"agentdrive/internal/disk"
	"agentdrive/internal/kv"
)

// View is the state after one commit, unaffected by later ones and by
// Restore. Safe for concurrent use. Release it soon: it keeps old versions of
// keys, and Close waits for it.
type View struct {
	s   *Store
	g   *generation
	at  Applied
	sum uint64 // the digest at that commit

	txn    *badger.Txn // at the buffer's base
	buffer *buffer

	watchdog *disk.Watchdog // may be nil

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
	b := s.gen.buffer
	s.views[b.base]++
	return &View{s: s, g: s.gen, at: s.applied, sum: s.digests[len(s.digests)-1].Sum, txn: s.gen.db.NewTransactionAt(b.base, false), buffer: b, watchdog: s.opts.Watchdog}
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
		if s.views[v.buffer.base]--; s.views[v.buffer.base] == 0 {
			delete(s.views, v.buffer.base)
		}
	}
	s.unrefLocked(v.g)
}

// Get implements kv.View.
func (v *View) Get(key []byte) ([]byte, bool, error) {
	if b := v.buffer.get(key, v.at.Index); b != nil {
		return b.val, !b.deleted, v.checkRead()
	}
	s := v.g.cache.span(key, v.buffer.base)
	if s == nil {
		if c, known := v.g.cache.get(key, v.buffer.base); known {
			return c.val, c.ok, v.checkRead()
		}
		var err error
		if s, _, err = v.readSpan(key, key); err != nil {
			return nil, false, err
		}
	}
	if s != nil {
		if i, found := s.search(key); !found {
			return nil, false, v.checkRead()
		} else if !s.pairs[i].large {
			return s.pairs[i].val, true, v.checkRead()
		}
	}
	val, ok, err := v.get(userKey(key))
	if err == nil {
		v.g.cache.add(key, cachedValue{val, ok, v.buffer.base})
	}
	return val, ok, err
}

// Meta returns the record of the owner that Tx.SetMeta wrote.
func (v *View) Meta(name string) ([]byte, bool, error) { return v.get(reservedKey("m" + name)) }

func (v *View) get(raw []byte) ([]byte, bool, error) {
	reading := v.watchdog.BeginRead()
	v.g.searches.Add(1)
	item, err := v.txn.Get(raw)
	reading.End()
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
	return v.buffer.scan(v.scanBase, v.at.Index, lo, hi, fn)
}

// scanBase is Scan without the buffer.
func (v *View) scanBase(lo, hi []byte, fn func(key, val []byte) bool) error {
	if hi == nil {
		return v.scan(userKey(lo), []byte{prefixUser + 1}, func(key, val []byte) bool { return fn(key[1:], val) })
	}
	rest, more, err := v.scanSpans(lo, hi, fn)
	if more {
		return v.scan(userKey(rest), userKey(hi), func(key, val []byte) bool { return fn(key[1:], val) })
	} else if err != nil {
		return err
	}
	return v.checkRead()
}

// maxStale is how many old versions of a key a scan passes one by one before it
// seeks what follows. Badger by itself passes all: thousands of a key that is
// written again and again, until they are compacted.
const maxStale = 3

func (v *View) scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	if err := v.walk(lo, hi, func(key, val []byte, deleted bool) bool { return deleted || fn(key, val) }); err != nil {
		return err
	}
	return v.checkRead()
}

// walk visits the newest version of each of Badger's keys in a range, which may be a deletion.
func (v *View) walk(lo, hi []byte, fn func(key, val []byte, deleted bool) bool) error {
	v.g.searches.Add(1)
	reading := v.watchdog.BeginRead()
	defer func() { reading.End() }()
	prefix := commonPrefix(lo, hi)
	it := v.iterators.open(v.txn, prefix)
	defer v.iterators.keep(it, prefix)
	var last []byte
	stale := 0
	for it.Seek(lo); it.Valid(); {
		reading.End() // each step counts by itself
		reading = v.watchdog.BeginRead()
		item := it.Item()
		key := item.Key()
		if last != nil && bytes.Equal(key, last) {
			if stale++; stale > maxStale {
				it.Seek(append(last, 0))
			} else {
				it.Next()
			}
			continue
		}
		if bytes.Compare(key, hi) >= 0 {
			return nil
		}
		last, stale = append(last[:0], key...), 0
		more := true
		err := item.Value(func(val []byte) error {
			reading.End() // the caller may take its time
			reading = nil
			more = fn(key, val, item.IsDeletedOrExpired())
			reading = v.watchdog.BeginRead()
			return nil
		})
		if err != nil {
			return badgerError("store.scan", v.g.dir, err)
		}
		if !more {
			return nil
		}
		it.Next()
	}
	return nil
}

// commonPrefix lets Badger skip tables outside the range.
func commonPrefix(a, b []byte) []byte {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return a[:n]
}
