package store

import (
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// WorkingSpace is the free space that a server's stores need apart from their
// compactions: a memory table's log, the table made from it, that table's share
// of a compaction, and a segment of the Raft log.
const WorkingSpace = 4 * DefaultMemTable

// minGarbage is the number of replaced bytes below which Compact does nothing.
const minGarbage = 1 << 20

// flushKey lies outside all scans and exists only during Compact.
var flushKey = []byte("x")

// reserveFor adds the output of a compaction to the space that is kept free. The
// largest one merges level 0, usually five tables, into the next level.
func (o Options) reserveFor(tableBytes int64) {
	o.Reserve.SetNeed(o.Dir, min(tableBytes, 8*o.MemTable))
}

// awaitSpace must precede every write to Badger, which writes through mappings
// of sparse files: a full disk would be SIGBUS.
func (o Options) awaitSpace() error { return o.Reserve.Wait(o.Stop) }

// allocateMemLogs gives blocks to the logs of new memory tables, so that a disk
// that fills between awaitSpace and the commit does no harm. Badger numbers them
// from 1. Where that fails, awaitSpace alone protects the commit.
func (g *generation) allocateMemLogs(memTable int64) {
	for {
		fd, err := unix.Open(filepath.Join(g.dir, fmt.Sprintf("%05d.mem", g.memLogs+1)), unix.O_WRONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return
		}
		_ = unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, memTable+g.db.MaxBatchSize())
		_ = unix.Close(fd)
		g.memLogs++
	}
}

func (g *generation) tableBytes() (n int64) {
	for _, t := range g.db.Tables() {
		n += int64(t.OnDiskSize)
	}
	return n
}

// Compact returns the space of deleted and overwritten pairs to the filesystem.
// Badger does that only as new data arrives, which a full disk prevents. Commits
// and reads wait while level 0 is merged. Not to be called concurrently.
func (s *Store) Compact() error {
	if s.garbage.Load() < minGarbage {
		return nil
	}
	return s.compact(true)
}

// Flush makes all commits durable. It is Compact without merging the lower levels.
func (s *Store) Flush() error { return s.compact(false) }

func (s *Store) compact(flatten bool) error {
	// The view of a running scrub would keep the deleted pairs alive.
	s.compacting.Store(true)
	defer s.compacting.Store(false)
	s.scrubMu.Lock()
	defer s.scrubMu.Unlock()
	if err := s.scrubLocked(unthrottled); err != nil { // compacting a damaged table loses more of it
		return err
	}
	tx, err := s.Begin()
	if err != nil {
		return err
	}
	v, err := s.View() // keeps the generation open
	if err == nil {
		defer v.Release()
		err = s.flush(v)
	}
	tx.Discard()
	if err != nil || !flatten {
		return err
	}
	if err := v.g.db.Flatten(1); err != nil {
		return badgerError("store.compact", v.g.dir, err)
	}
	_, err = s.Durable()
	return err
}

// flush writes the memory tables out and merges level 0, which Badger offers
// only as part of DropPrefix. The caller holds s.writer; v is the last commit.
func (s *Store) flush(v *View) error {
	if err := s.opts.Reserve.Ensure(); err != nil {
		return err
	}
	s.garbage.Store(0)
	s.replaced.Store(0)
	s.deleted.Store(0)
	s.durableMu.Lock()
	defer s.durableMu.Unlock()
	// A compaction drops only versions that are shadowed inside tables, which
	// recovery does not read unless the newer one is half of a split commit.
	s.mu.Lock()
	limit := v.at.Index
	for _, p := range s.splits {
		limit = min(limit, p.prev)
	}
	s.discardLocked(limit)
	s.mu.Unlock()
	v.g.allocateMemLogs(s.opts.MemTable)
	c := newCommit(v.g, v.at.Index)
	defer c.discard()
	err := c.put(flushKey, nil, false)
	if err == nil {
		err = c.flush()
	}
	if err == nil {
		err = v.g.db.DropPrefix(flushKey)
	}
	if err != nil {
		return badgerError("store.compact", v.g.dir, err)
	}
	return nil
}
