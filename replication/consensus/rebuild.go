package consensus

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/replication/store"
)

const (
	stateName   = "state"
	damagedName = "state.damaged" // the last state that RebuildState replaced
	scratchName = "state.scratch"
)

// RebuildState replaces the state of a stopped replica if it is damaged, and
// reports whether it did. fetch must write an export (store.View.Export) that the
// group's leader makes after the call. The log, term and vote stay, so the replica
// keeps every promise that it has made. Only Dir, Group, ID, Log and Reserve of cfg are used.
func RebuildState(cfg Config, fetch func(io.Writer) error) (rebuilt bool, err error) {
	cfg = cfg.withDefaults()
	stop := make(chan struct{})
	close(stop) // a full disk is an error
	options := store.Options{Dir: filepath.Join(cfg.Dir, stateName), Log: cfg.Log, Reserve: cfg.Reserve, Stop: stop}
	if s, err := store.Open(options); err == nil {
		return false, s.Close()
	} else if !errs.Is(err, errs.Corrupt) {
		return false, err
	}
	if err := checkIdentity(cfg); err != nil {
		return false, err
	}
	snaps, err := openSnaps(filepath.Join(cfg.Dir, "snap"), nil, cfg.Log)
	if err != nil {
		return false, err
	}
	snaps.reserve = cfg.Reserve
	sink := &snapSink{s: snaps}
	options.Dir = filepath.Join(cfg.Dir, scratchName)
	var m *snapMeta
	if err = fetch(sink); err == nil {
		m, err = describeExport(sink.f, options)
	}
	if err == nil {
		err = dropConflicts(&cfg, m)
	}
	if err != nil {
		return false, errors.Join(err, sink.Cancel())
	}
	m.Size = sink.meta.Size
	sink.meta = *m
	// From the rename on, Open finds an empty state and restores the snapshot.
	damaged := filepath.Join(cfg.Dir, damagedName)
	if err := errors.Join(sink.Close(), os.RemoveAll(damaged)); err != nil {
		return false, err
	}
	if err := os.Rename(filepath.Join(cfg.Dir, stateName), damaged); err != nil {
		return false, err
	}
	return true, disk.OS{}.SyncDir(cfg.Dir)
}

// describeExport verifies an export by loading it into a temporary store.
func describeExport(f *os.File, options store.Options) (_ *snapMeta, err error) {
	if f == nil {
		return nil, errs.E("consensus.rebuild", errs.Corrupt, "the export is empty", nil)
	}
	if err := os.RemoveAll(options.Dir); err != nil {
		return nil, err
	}
	s, err := store.Open(options)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.Close(), os.RemoveAll(options.Dir)) }()
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	if err := s.Restore(f); err != nil {
		return nil, err
	}
	v, err := s.View()
	if err != nil {
		return nil, err
	}
	defer v.Release()
	return describe(v)
}

// dropConflicts cuts off the log where it contradicts a snapshot. Such entries were
// never committed.
func dropConflicts(cfg *Config, m *snapMeta) (err error) {
	log, err := openLog(filepath.Join(cfg.Dir, "log"), logSeams{}, nil, nil, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	first, firstErr := log.FirstIndex()
	last, lastErr := log.LastIndex()
	if err := errors.Join(firstErr, lastErr); err != nil || last < m.Index || first == m.Index+1 {
		return err
	}
	if first > m.Index {
		return errs.E("consensus.rebuild", errs.Stale, fmt.Sprintf("the export ends at entry %d, and the log begins at %d", m.Index, first), nil)
	}
	var e raft.Log
	if err := log.GetLog(m.Index, &e); err != nil || e.Term == m.Term {
		return err
	}
	return log.WAL.DeleteRange(m.Index, last)
}
