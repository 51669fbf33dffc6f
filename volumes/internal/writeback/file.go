// Package writeback is the write path of a volume. It buffers writes and discards, makes
// flushes durable through the write log, and folds that log into the volume's file.
package writeback

import (
	"context"
	"errors"
	"log/slog"
	"sync"

	"golang.org/x/sync/semaphore"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/writelog"
)

// maxDiscards is the backlog at which a discard waits for a fold.
const maxDiscards = 4096

// Names of the items at the keeper.
const (
	keptLog      = "write-log"
	keptDiscards = "discards"
)

// Config of a File.
type Config struct {
	Client *fuseclient.Client
	File   *fuseclient.File // may be nil if the client is over
	Log    *slog.Logger
	Keeper *keeper.Scope // may be nil
	// Keeping is called before the keeper gets state that the next daemon must not ignore.
	Keeping func()
	// InReserve reports whether the cluster has no space for a log.
	InReserve func() bool
}

// logRef is what the next daemon needs to know of the latest log.
type logRef struct {
	Session meta.SessionID
	Start   chunk.LogPosition
	Open    bool // it may be
}

// File is the file of a volume. Safe for concurrent use.
type File struct {
	cfg   Config
	cache cache

	// These are held across I/O, and taken in this order.
	flushLock *semaphore.Weighted
	foldLock  *semaphore.Weighted
	appending func() error // finishes the record in flight; guarded by flushLock

	wake       chan struct{} // of the background work
	stop       context.CancelFunc
	background sync.WaitGroup

	mu        sync.Mutex // guards the fields below
	writer    writelog.Writer
	ref       logRef
	id        chunk.LogID
	demand    demand
	predictor flushPredictor
	replayed  bool // the session ended before its log was folded
}

// Open continues with the state of a previous daemon, if the client does.
func Open(cfg Config) (*File, error) {
	f := &File{
		cfg: cfg, cache: cache{file: cfg.File, changeLock: semaphore.NewWeighted(1)},
		flushLock: semaphore.NewWeighted(1), foldLock: semaphore.NewWeighted(1), wake: make(chan struct{}, 1),
		writer: writelog.Writer{Limits: writelog.DefaultLimits},
	}
	var err error
	if f.cache.discards.journal, err = cfg.Keeper.Store(keptDiscards, journalVersion, cfg.Log); err != nil {
		return nil, err
	}
	if cfg.Client.Inherited() {
		if err := f.inherit(); err != nil {
			return nil, errors.Join(err, f.cache.discards.journal.Close())
		}
	}
	ctx, stop := context.WithCancel(context.Background())
	f.stop = stop
	f.background.Go(func() { f.maintain(ctx) })
	return f, nil
}

func (f *File) inherit() error {
	ref, err := keeper.Load[logRef](f.cfg.Keeper, keptLog)
	if ref != nil {
		f.ref = *ref
	}
	f.writer.Inherit(f.ref.Start, !f.ref.Open)
	f.wakeBackground()
	return errors.Join(err, f.cache.discards.load())
}

func (f *File) setRefLocked(ref logRef) {
	f.ref = ref
	_ = keeper.Save(f.cfg.Keeper, keptLog, ref) // a logRef can be encoded
}

// Lost returns an error if a change that was acknowledged, but not flushed, may be lost.
func (f *File) Lost() error {
	if err := f.cfg.Client.Lost(); err != nil {
		return err
	}
	if f.cfg.Client.Over() {
		return errs.E("", errs.IO, "the servers refuse the holder", nil)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ref.Open && !f.replayed && f.cfg.Client.CurrentSession() != f.ref.Session {
		if f.replayed = !f.writer.SessionEnded(); !f.replayed {
			f.setRefLocked(logRef{Start: f.ref.Start})
		}
	}
	if f.replayed {
		return errs.E("", errs.IO, "the session ended while the write log was in use; flushed writes are kept", nil)
	}
	return nil
}

// upgraded reports whether the cluster is past the point where its daemons can be downgraded.
func (f *File) upgraded() bool { return f.cfg.Client.ClusterVersion() >= meta.GateVolumeWriteLogs }

// Read fills p.
func (f *File) Read(ctx context.Context, p []byte, off uint64) error {
	return f.cache.read(ctx, p, off)
}

// Write buffers a copy of p.
func (f *File) Write(ctx context.Context, p []byte, off uint64) error {
	return f.apply(ctx, writelog.Change{Off: off, Len: uint64(len(p)), Data: p})
}

// Discard makes a range read as zeros, and frees it soon.
func (f *File) Discard(ctx context.Context, off, length uint64) error {
	buffered := f.upgraded()
	if buffered {
		f.cfg.Keeping()
	}
	if err := f.apply(ctx, writelog.Change{Off: off, Len: length}); err != nil {
		return err
	}
	if !buffered || f.cache.discardBacklog() >= maxDiscards {
		return f.fold(ctx, (*writelog.Writer).BeginFold)
	}
	f.wakeBackground()
	return nil
}

func (f *File) apply(ctx context.Context, c writelog.Change) error {
	if c.Len == 0 {
		return nil
	}
	return f.cache.apply(ctx, c, func(c writelog.Change) {
		f.mu.Lock()
		f.writer.Add(c)
		f.predictor.noteChange(c)
		f.mu.Unlock()
		if c.Data != nil {
			f.flushEarly()
		}
	})
}

// Extent returns the length, up to limit, of the data or the hole that starts at off.
func (f *File) Extent(ctx context.Context, off, limit uint64) (length uint64, hole bool, _ error) {
	if f.cache.discardBacklog() > 0 {
		if err := f.fold(ctx, (*writelog.Writer).BeginFold); err != nil {
			return 0, false, err
		}
	}
	for hole = true; limit > 0; hole = !hole { // a third try needs a concurrent change
		end, err := f.cfg.File.Find(ctx, off, off+limit, !hole)
		if err != nil {
			return 0, false, err
		}
		if end > off {
			return end - off, hole, nil
		}
	}
	return 0, false, nil
}

// Close makes all changes durable in the file, and closes the log. After an error, the
// metadata servers recover the log when the session ends.
func (f *File) Close(ctx context.Context) error {
	f.stop()
	f.background.Wait()
	err := f.closeLog(ctx)
	_ = f.cache.discards.journal.Close() // it only frees memory
	return err
}
