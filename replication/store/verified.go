package store

import (
	"io"
	"maps"
	"os"
	"slices"
	"sync"

	"github.com/cespare/xxhash/v2"
	"github.com/dgraph-io/badger/v4/table"
)

// verifiedTables has a hash of each table's file that was found intact. Badger's own checksums can be
// checked only by decompressing all blocks, which takes many times as long as hashing the file again.
// The zero value is empty.
type verifiedTables struct {
	mu     sync.Mutex // guards hashes; leaf
	hashes map[uint64]uint64
}

func (t *verifiedTables) add(id uint64, content []byte) {
	hash := xxhash.Sum64(content)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.hashes == nil {
		t.hashes = map[uint64]uint64{}
	}
	t.hashes[id] = hash
}

// keepOnly forgets the tables that are not listed.
func (t *verifiedTables) keepOnly(ids []uint64) {
	ids = slices.Sorted(slices.Values(ids))
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.hashes, func(id, _ uint64) bool {
		_, listed := slices.BinarySearch(ids, id)
		return !listed
	})
}

// isUnchanged reads a table's file, and reports whether it is as it was when it was found intact.
// After an error it reports false, and leaves it to the full check to describe that.
func (t *verifiedTables) isUnchanged(dir string, id uint64) bool {
	t.mu.Lock()
	want, known := t.hashes[id]
	t.mu.Unlock()
	if !known {
		return false
	}
	f, err := os.Open(table.NewFilename(id, dir))
	if err != nil {
		return false
	}
	defer f.Close()
	hash := xxhash.New()
	_, err = io.Copy(hash, f)
	return err == nil && hash.Sum64() == want
}
