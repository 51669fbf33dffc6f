package transfer

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"
)

const (
	equalRecordSize = 2 * len(digest{})
	// keptEqualBytes is the size to which the cache's file is cut when it has twice as much.
	keptEqualBytes = equalRecordSize << 20
	// clockTick is the longest time in which a local file can change again without a new change time.
	clockTick = 10 * time.Millisecond
)

// equalCache remembers the states in which two files had equal contents. A state includes the change time,
// which no program can set back. Losing the cache only costs comparisons. Safe for concurrent use.
type equalCache struct {
	mu     sync.Mutex        // guards the fields below; leaf
	states map[digest]digest // by pair of files; nil until the first lookup
	added  []byte            // records that are not saved yet: a pair, then its states
}

// pairDigests is the same for both directions, and for a fork's unchanged files.
func pairDigests(a, b entry) (files, states digest) {
	if a.born > b.born {
		a, b = b, a
	}
	return digestOf("", a.id.inode, uint64(a.born), b.id.inode, uint64(b.born)),
		digestOf("", a.size, uint64(a.mtime), uint64(a.ctime), b.size, uint64(b.mtime), uint64(b.ctime))
}

// awaitNextTick makes sure that any later change of e gets another change time.
func awaitNextTick(e entry) {
	if age := time.Since(time.Unix(0, e.ctime)); e.born == 0 && age >= 0 {
		time.Sleep(clockTick - age)
	}
}

// watchMappedWrites makes the next write through a memory mapping change the times of a large local file.
// The kernel updates them only when a clean page becomes dirty.
func watchMappedWrites(f source, e entry) {
	if local, ok := f.(localFile); ok && e.size > largeFile {
		_ = syncFile(local.file) // a read-only filesystem may refuse
	}
}

// lookup reports whether two files were equal once, and whether neither has changed since.
func (c *equalCache) lookup(file string, a, b entry) (known, unchanged bool) {
	files, states := pairDigests(a, b)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.states == nil {
		saved, _ := os.ReadFile(file)
		c.states = map[digest]digest{}
		for _, records := range [][]byte{saved, c.added} {
			for ; len(records) >= equalRecordSize; records = records[equalRecordSize:] {
				c.states[digest(records)] = digest(records[len(files):])
			}
		}
	}
	then, known := c.states[files]
	return known, then == states
}

func (c *equalCache) add(a, b entry) {
	if a.ctime%int64(clockTick) == 0 || b.ctime%int64(clockTick) == 0 { // a filesystem with coarse times, such as exFAT
		return
	}
	files, states := pairDigests(a, b)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.states[files] == states {
		return
	} else if c.states != nil {
		c.states[files] = states
	}
	c.added = append(append(c.added, files[:]...), states[:]...)
}

// save appends the new records. It takes no lock, because a damaged record matches no files.
func (c *equalCache) save(file string) error {
	if file == "" || len(c.added) == 0 {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	records, mode := c.added, os.O_APPEND
	if info, err := os.Stat(file); err == nil && (int(info.Size()) > 2*keptEqualBytes || int(info.Size())%equalRecordSize != 0) {
		saved, _ := os.ReadFile(file)
		end := len(saved) - len(saved)%equalRecordSize
		records, mode = append(saved[max(end-keptEqualBytes, 0):end], records...), os.O_TRUNC
	}
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|mode, 0o600)
	if err != nil {
		return err
	}
	if _, err = f.Write(records); err == nil {
		c.added = nil
	}
	return errors.Join(err, f.Close())
}
