package store

import (
	"os"
	"path/filepath"
	"slices"
	"time"

	badger "github.com/dgraph-io/badger/v4"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
)

// WorkingSpace is the free space that a server's stores need apart from their
// compactions: a memory table's log, the table made from it, that table's share
// of a compaction, and a segment of the Raft log.
const WorkingSpace = 4 * DefaultMemTable

// minGarbage is the number of replaced bytes below which Compact does nothing.
const minGarbage = 1 << 20

// fillerKey lies outside all scans.
var fillerKey = []byte{prefixReserved - 1}

// flushPoll is how often Flush looks whether Badger has written the table.
const flushPoll = 5 * time.Millisecond

// reserveFor tells the reserve the size of the tables. One compaction can rewrite them all:
// a small table whose keys lie far apart overlaps the whole level below it.
func (g *generation) reserveFor(tableBytes int64) {
	g.reserve.SetScratch(g.dir, disk.Scratch{Bytes: tableBytes, InUse: func() int64 { return max(0, g.fileBytes()-tableBytes) }})
}

// fileBytes is tableBytes plus the output of running compactions.
func (g *generation) fileBytes() (n int64) {
	entries, _ := os.ReadDir(g.dir) // what is not seen counts as not in use
	for _, e := range entries {
		if info, err := e.Info(); err == nil && filepath.Ext(e.Name()) == ".sst" {
			n += info.Size()
		}
	}
	return n
}

// awaitSpace, or its checks, must precede every write to Badger, which writes through mappings
// of sparse files: a full disk would be SIGBUS.
func (g *generation) awaitSpace(stop <-chan struct{}) error {
	if err := g.awaitLevel0(stop); err != nil {
		return err
	}
	return g.reserve.Wait(stop)
}

// awaitLevel0 waits while that level lacks the space to be merged, because nothing ends Badger's own wait.
func (g *generation) awaitLevel0(stop <-chan struct{}) error {
	for g.compactor.suspended.Load() && g.level0() >= 2*g.db.Opts().NumLevelZeroTables {
		select {
		case <-stop:
			return errs.E("store.commit", errs.NoSpace, "disk full: "+g.dir+" has no space for a compaction", nil)
		case <-time.After(spacePoll):
		}
	}
	return nil
}

// level0 counts the tables of that level.
func (g *generation) level0() int { return g.db.Levels()[0].NumTables }

// isLevel0Overfull reports whether Flatten compacts that level even while it is the only one.
func (g *generation) isLevel0Overfull() bool { return g.level0() > g.db.Opts().NumLevelZeroTables }

func (g *generation) tableBytes() (n int64) {
	for _, t := range g.db.Tables() {
		n += int64(t.OnDiskSize)
	}
	return n
}

// Compact returns the space of deleted and overwritten pairs to the filesystem.
// Badger does that only as new data arrives, which a full disk prevents. errs.NoSpace:
// it did the steps that fit on the disk. Not to be called concurrently.
func (s *Store) Compact() error {
	if s.garbage.Load() < minGarbage {
		return nil
	}
	s.compacting.Store(true) // hurries a running scrub
	defer s.compacting.Store(false)
	s.scrubMu.Lock()
	defer s.scrubMu.Unlock()
	return s.compactGarbage(unthrottled)
}

// CompactUntilBusy is Compact for a disk that has enough space, and must not slow commits down. It gives up with
// errs.Unavailable once commits fill a buffer. It also does so during a scrub, but asks that scrub to yield to the next call.
func (s *Store) CompactUntilBusy() error {
	if !s.scrubMu.TryLock() {
		s.compactionDue.Store(true)
		return errs.E("store.compact", errs.Unavailable, "a scrub is running", nil)
	}
	defer s.scrubMu.Unlock()
	g, err := s.use()
	if err != nil {
		return err
	}
	defer s.unref(g)
	return s.compactGarbage(g.whileQuiet())
}

// whileQuiet returns a function that fails once commits have filled a buffer.
func (g *generation) whileQuiet() func() error {
	before := g.fullBuffers.Load()
	return func() error {
		if g.fullBuffers.Load() != before {
			return errs.E("store.compact", errs.Unavailable, "the store has become busy", nil)
		}
		return nil
	}
}

// compactGarbage needs scrubMu, because the view of a running scrub would keep the deleted pairs alive.
func (s *Store) compactGarbage(mayContinue func() error) error {
	garbage, replaced, deleted := s.garbage.Load(), s.replaced.Load(), s.deleted.Load()
	if garbage < minGarbage {
		return nil
	}
	if err := s.inspect((*View).verifyTables, mayContinue); err != nil { // compacting a damaged table loses more of it
		return err
	}
	if err := s.compact(mayContinue); err != nil {
		return err
	}
	s.garbage.Add(-garbage)
	s.replaced.Add(-replaced)
	s.deleted.Add(-deleted)
	return nil
}

func (s *Store) compact(mayContinue func() error) error {
	g, err := s.use()
	if err != nil {
		return err
	}
	defer s.unref(g)
	// Badger leaves a small level 0 alone while it is the only level. Commits stop
	// if level 0 grows much larger than that, so a large one gets no more tables.
	for !g.isLevel0Overfull() {
		if err := s.Flush(); err != nil {
			return err
		}
		if s.Applied().Index == 0 || g.hasLowerLevels() || !s.isCurrent(g) {
			break
		}
	}
	if _, err := s.Durable(); err != nil { // lets Badger discard
		return err
	}
	return g.compactor.flatten(mayContinue)
}

func (g *generation) hasLowerLevels() bool {
	return slices.ContainsFunc(g.db.Levels()[1:], func(l badger.LevelInfo) bool { return l.NumTables > 0 })
}

// Flush makes all commits durable, unless the last one was split. Reads go on meanwhile.
func (s *Store) Flush() error {
	g, err := s.use()
	if err != nil {
		return err
	}
	defer s.unref(g)
	newest := g.newestTable()
	index, err := s.fillMemTable(g)
	for err == nil && index > 0 && (g.maxVersion() < index || g.newestTable() == newest) {
		select {
		case <-s.opts.Stop:
			return errClosed("store.flush")
		case <-time.After(flushPoll):
		}
	}
	if err == nil {
		_, err = s.Durable()
	}
	return err
}

func (g *generation) newestTable() uint64 { return slices.Max(append(g.tableIDs(), 0)) }

// fillMemTable makes Badger start a new memory table. It returns the last commit of the old table, or 0 if there is nothing to flush.
func (s *Store) fillMemTable(g *generation) (index uint64, err error) {
	tx, err := s.Begin()
	if err != nil {
		return 0, err
	}
	defer tx.Discard()
	if index = tx.view.at.Index; index == 0 || tx.view.g != g { // a restored state is durable
		return 0, nil
	}
	if err := s.emptyBuffer(g, s.opts.Stop); err != nil {
		return 0, err
	}
	if err := s.opts.Reserve.Ensure(); err != nil {
		return 0, err
	}
	if err := g.memLogs.Rotate(fillerKey, index); err != nil {
		return 0, badgerError("store.flush", g.dir, err)
	}
	return index, nil
}
