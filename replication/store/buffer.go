package store

import (
	"bytes"
	"sync"

	"github.com/tidwall/btree"
)

const (
	// bufferBytes is the size at which Badger gets a buffer. Writing it delays that commit by milliseconds.
	bufferBytes = 512 << 10
	// versionOverhead is what a version counts beyond its key and value.
	versionOverhead = 64
)

// write is what one commit does to one key.
type write struct {
	key, val []byte
	deleted  bool
	existed  bool // before the commit
	oldBytes int  // of the key and its value then
}

// buffer holds the commits that Badger does not have yet. Badger then gets them as one, with only
// the last value of a key that each of them rewrites, and without keys that came and went.
// A buffer only grows, so a view can keep it after the store has gone on to the next.
type buffer struct {
	base uint64 // the last commit in Badger
	size int    // owned by the writer

	mu     sync.RWMutex // guards the rest; leaf. The writer reads without it
	byKey  map[string]*bufferedKey
	sorted *btree.BTreeG[*bufferedKey]
}

type bufferedKey struct {
	key    []byte
	stored bool // the key exists at base
	newest *version
}

// version never changes.
type version struct {
	index   uint64
	val     []byte
	deleted bool
	older   *version
}

// newBuffer takes the number of keys to expect, because growing the map costs as much as filling it.
func newBuffer(base uint64, keys int) *buffer {
	less := func(a, b *bufferedKey) bool { return bytes.Compare(a.key, b.key) < 0 }
	return &buffer{base: base, byKey: make(map[string]*bufferedKey, keys), sorted: btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})}
}

// at returns nil if the key is unchanged from base to that commit.
func (k *bufferedKey) at(index uint64) *version {
	v := k.newest
	for v != nil && v.index > index {
		v = v.older
	}
	return v
}

// sizeWith returns the size after add.
func (b *buffer) sizeWith(writes []write) int {
	size := b.size + versionOverhead // empty commits fill it too
	for _, w := range writes {
		size += len(w.key) + len(w.val) + versionOverhead
	}
	return size
}

// add keeps the writes of the next commit, and their slices. It returns the bytes of Badger's pairs that they replace.
func (b *buffer) add(index uint64, writes []write) (replaced int64) {
	b.size = b.sizeWith(writes)
	versions, keys := make([]version, len(writes)), make([]bufferedKey, len(writes))
	var hint btree.PathHint // the writes ascend
	b.mu.Lock()
	defer b.mu.Unlock()
	for i, w := range writes {
		k := b.byKey[string(w.key)]
		if k == nil {
			k = &keys[i]
			k.key, k.stored = w.key, w.existed
			b.byKey[string(w.key)] = k
			b.sorted.SetHint(k, &hint)
			replaced += int64(w.oldBytes)
		}
		versions[i] = version{index, w.val, w.deleted, k.newest}
		k.newest = &versions[i]
	}
	return replaced
}

// merged returns the writes of one commit that does what all have done, by ascending key.
func (b *buffer) merged() []write {
	writes := make([]write, 0, b.sorted.Len())
	b.sorted.Scan(func(k *bufferedKey) bool {
		writes = append(writes, write{key: k.key, val: k.newest.val, deleted: k.newest.deleted, existed: k.stored})
		return true
	})
	return writes
}

// get returns nil if the commits up to index have not written the key.
func (b *buffer) get(key []byte, index uint64) *version {
	b.mu.RLock()
	defer b.mu.RUnlock()
	if k := b.byKey[string(key)]; k != nil {
		return k.at(index)
	}
	return nil
}

// first returns the first key from lo to before hi that differs between base and a commit, or nil.
func (b *buffer) first(lo, hi []byte, index uint64) (key []byte, found *version) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	b.sorted.Ascend(&bufferedKey{key: lo}, func(k *bufferedKey) bool {
		if hi != nil && bytes.Compare(k.key, hi) >= 0 {
			return false
		}
		if v := k.at(index); v != nil && (k.stored || !v.deleted) {
			key, found = k.key, v
		}
		return found == nil
	})
	return key, found
}

// scanFunc is kv.View.Scan.
type scanFunc func(lo, hi []byte, fn func(key, val []byte) bool) error

// scan lists the pairs of a commit, given those of base. It holds no lock while fn runs.
func (b *buffer) scan(base scanFunc, index uint64, lo, hi []byte, fn func(key, val []byte) bool) error {
	next, v := b.first(lo, hi, index)
	if v == nil {
		return base(lo, hi, fn)
	}
	more := true
	emit := func() {
		if more = v.deleted || fn(next, v.val); more {
			next, v = b.first(append(next[:len(next):len(next)], 0), hi, index)
		}
	}
	err := base(lo, hi, func(key, val []byte) bool {
		for more && v != nil && bytes.Compare(next, key) < 0 {
			emit()
		}
		if more && v != nil && bytes.Equal(next, key) {
			emit()
		} else if more {
			more = fn(key, val)
		}
		return more
	})
	for err == nil && more && v != nil {
		emit()
	}
	return err
}
