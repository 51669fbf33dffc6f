package store

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	badger "github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/table"

	"agentdrive/internal/errs"
	"agentdrive/replication/internal/badgerhooks"
)

// damagedName is the file that records damage. A compaction can erase the evidence.
const damagedName = "DAMAGED"

// HintDamaged is the remedy for proven damage to one server's copy of a group.
const HintDamaged = "this server's copy is damaged: if all other metadata servers run and the group has a leader, " +
	"move this group's directory aside and start the server again to fetch a new copy; otherwise keep it, it may be the only copy"

func damaged(msg string, cause error) error {
	return errs.E("store.verify", errs.Corrupt, msg, cause).WithHint(HintDamaged)
}

func unthrottled() error { return nil }

// MarkDamaged makes further commits, exports and every later Open fail with
// cause, which it returns.
func (s *Store) MarkDamaged(cause error) error {
	s.mu.Lock()
	s.failed = cause
	s.mu.Unlock()
	return errors.Join(cause, WriteFileAtomic(filepath.Join(s.opts.Dir, damagedName), []byte(cause.Error()+"\n")))
}

// noteDamage marks the store if err is proven damage of the generation in use.
func (v *View) noteDamage(err error) error {
	if !errs.Is(err, errs.Corrupt) {
		return err
	}
	if !v.s.isCurrent(v.g) {
		return errs.E("store.verify", errs.Unavailable, "a snapshot has replaced the state", err)
	}
	return v.s.MarkDamaged(err)
}

func checkNotDamaged(dir string) error {
	name := filepath.Join(dir, damagedName)
	why, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return errs.E(opOpen, errs.IO, "", err)
	}
	return damaged(name+" records earlier damage: "+strings.TrimSpace(string(why)), nil)
}

// Verify is Scrub at full speed, and never yields.
func (s *Store) Verify() error {
	s.scrubMu.Lock()
	defer s.scrubMu.Unlock()
	return s.inspect((*View).scrub, unthrottled)
}

// Scrub checks the checksums of every table and, at the first call and after
// a compaction, the digest. Badger itself treats a damaged block as absent, in
// reads and in compactions. Damage is errs.Corrupt and marks the store. throttle
// is called between pieces of work; its error ends the scrub.
//
// A scrub yields to CompactUntilBusy with errs.Unavailable, unless the scrub before it has done so.
func (s *Store) Scrub(throttle func() error) error {
	s.scrubMu.Lock()
	defer s.scrubMu.Unlock()
	mayYield := !s.scrubYielded
	s.scrubYielded = false
	s.compactionDue.Store(false)
	return s.inspect((*View).scrub, func() error {
		if mayYield && s.compactionDue.Load() {
			s.scrubYielded = true
			return errs.E("store.verify", errs.Unavailable, "a compaction is due", nil)
		}
		if s.compacting.Load() {
			return nil
		}
		return throttle()
	})
}

// inspect runs a check on the latest state, and marks the store if the check proves damage.
func (s *Store) inspect(check func(*View, func() error) error, throttle func() error) error {
	v, err := s.View()
	if err != nil {
		return err
	}
	defer v.Release()
	return v.noteDamage(check(v, throttle))
}

func (v *View) verifyTables(throttle func() error) error {
	ids := v.g.tableIDs()
	for _, id := range ids {
		if err := v.g.verifyLive(id); err != nil {
			return err
		}
		if err := throttle(); err != nil {
			return err
		}
	}
	v.g.verified.keepOnly(ids)
	return nil
}

func (v *View) scrub(throttle func() error) error {
	ids := v.g.tableIDs()
	if err := v.verifyTables(throttle); err != nil {
		return err
	}
	removed := badgerhooks.RemovedTables(ids)
	if last := v.g.scrubbed.Load(); last != nil && *last == removed {
		return nil
	}
	sum, err := v.computeSum(throttle)
	if err == nil {
		err = v.checkSum(sum)
	}
	if err == nil {
		v.g.scrubbed.Store(&removed)
	}
	return err
}

// verifyLive is verifyTable for a table that a compaction may truncate and remove meanwhile.
func (g *generation) verifyLive(id uint64) error {
	if g.verified.isUnchanged(g.dir, id) {
		return nil
	}
	data, err := readTable(g.dir, id)
	// Part of a table must not count as a bad block. A file that is still whole has been read whole.
	if st, statErr := os.Stat(table.NewFilename(id, g.dir)); statErr != nil || st.Size() == 0 {
		if !slices.Contains(g.tableIDs(), id) {
			return nil
		}
	}
	if err == nil {
		err = verifyContent(g.dir, id, data)
	}
	if err == nil {
		g.verified.add(id, data)
	}
	return err
}

func (g *generation) tableIDs() []uint64 {
	var ids []uint64
	for _, t := range g.db.Tables() {
		ids = append(ids, t.ID)
	}
	return ids
}

// verifyClosed checks a database before Badger opens it, panics on a damaged
// index or compacts a damaged block away. It removes the output of interrupted
// compactions, which may have filled the disk, and returns the bytes of the tables.
func verifyClosed(o badger.Options) (size int64, err error) {
	name := filepath.Join(o.Dir, badger.ManifestFilename)
	f, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		// Badger would start empty and delete the tables.
		if tables, _ := fs.Glob(os.DirFS(o.Dir), "*.sst"); len(tables) > 0 {
			return 0, damaged(name+" is missing", nil)
		}
		return 0, nil
	}
	if err != nil {
		return 0, errs.E(opOpen, errs.IO, "", err)
	}
	defer f.Close()
	manifest, _, err := badger.ReplayManifestFile(f, o.ExternalMagicVersion, o)
	if _, ok := errors.AsType[*fs.PathError](err); ok {
		return 0, errs.E(opOpen, errs.IO, "", err)
	}
	if err != nil {
		return 0, damaged(name, err)
	}
	for id := range manifest.Tables {
		if err := verifyTable(o.Dir, id); err != nil {
			return 0, err
		}
		if st, err := os.Stat(table.NewFilename(id, o.Dir)); err == nil {
			size += st.Size()
		}
	}
	return size, removeUnlisted(o.Dir, manifest)
}

// removeUnlisted does what Badger's Open would, before the free space is checked.
func removeUnlisted(dir string, manifest badger.Manifest) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return errs.E(opOpen, errs.IO, "", err)
	}
	for _, e := range entries {
		id, isTable := table.ParseFileID(e.Name())
		if _, listed := manifest.Tables[id]; isTable && !listed {
			if err := os.Remove(filepath.Join(dir, e.Name())); err != nil {
				return errs.E(opOpen, errs.IO, "", err)
			}
		}
	}
	return syncDir(dir) // commits the journal, which makes the blocks available
}

// verifyTable checks a table's file. DB.VerifyChecksum would trust the block cache.
func verifyTable(dir string, id uint64) error {
	data, err := readTable(dir, id)
	if err != nil {
		return err
	}
	return verifyContent(dir, id, data)
}

func readTable(dir string, id uint64) ([]byte, error) {
	name := table.NewFilename(id, dir)
	data, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, damaged("table "+name+" is missing", nil)
	}
	if err != nil {
		return nil, errs.E("store.verify", errs.IO, "", err)
	}
	return data, nil
}

func verifyContent(dir string, id uint64, data []byte) error {
	if !badgerhooks.IsIntact(data, compression) {
		return damaged(fmt.Sprintf("table %s is damaged: a checksum differs", table.NewFilename(id, dir)), nil)
	}
	return nil
}
