package writeback

import (
	"context"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/writelog"
)

// Flush makes all completed changes durable. Concurrent flushes share one record.
func (f *File) Flush(ctx context.Context) error {
	f.mu.Lock()
	change := f.writer.LastChange()
	small := f.predictor.noteFlush() && !f.writer.Overflowed()
	if small && f.demand.note(time.Now()) && f.writer.Phase() == writelog.Closed {
		f.wakeBackground()
	}
	f.mu.Unlock()
	if err := f.flushLock.Acquire(ctx, 1); err != nil {
		return err
	}
	defer f.flushLock.Release(1)
	f.finishAppend()
	if !f.isDurable(change) {
		f.startAppend()
		f.finishAppend()
	}
	if f.isDurable(change) {
		return nil
	}
	return f.fold(ctx, (*writelog.Writer).BeginFlush)
}

func (f *File) isDurable(change uint64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.writer.IsDurable(change)
}

// flushEarly starts the flush that is expected to follow a write, so that the servers work
// while the kernel completes the write and sends the flush.
func (f *File) flushEarly() {
	f.mu.Lock()
	expected := f.predictor.expectsFlush()
	f.mu.Unlock()
	if !expected || !f.flushLock.TryAcquire(1) {
		return
	}
	defer f.flushLock.Release(1)
	if f.appending == nil {
		f.startAppend()
	}
}

// startAppend sends the pending changes, if the log takes them. The caller holds flushLock.
func (f *File) startAppend() {
	f.mu.Lock()
	record, ok := f.writer.BeginAppend()
	session, id := f.ref.Session, f.id
	f.mu.Unlock()
	if ok {
		f.appending = f.cfg.Client.StartAppend(session, id, record)
	}
}

// finishAppend waits for the record in flight, if there is one. The caller holds flushLock.
func (f *File) finishAppend() {
	if f.appending == nil {
		return
	}
	err := f.appending()
	f.appending = nil
	if err != nil {
		f.cfg.Log.Warn("cannot append to the write log; flushing through the metadata servers", "err", err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.writer.EndAppend(err == nil)
}

// fold carries out the writelog.Fold that begin returns.
func (f *File) fold(ctx context.Context, begin func(*writelog.Writer) writelog.Fold) error {
	if err := f.foldLock.Acquire(ctx, 1); err != nil {
		return err
	}
	defer f.foldLock.Release(1)
	if err := f.Lost(); err != nil {
		return err
	}
	f.mu.Lock()
	fold, session := begin(&f.writer), f.ref.Session
	f.mu.Unlock()
	if err := f.cache.sync(ctx); err != nil {
		return err
	}
	// A sync reports a loss only once, and the log may then have the only copy.
	if err := f.Lost(); err != nil {
		return err
	}
	var reply meta.WriteLogReply
	var err error
	if fold.Position != 0 {
		reply, err = f.cfg.Client.UpdateWriteLog(ctx, session, meta.WriteLogCall{Folded: fold.Position})
	}
	if errs.Is(err, errs.Expired) && f.cfg.Client.CurrentSession() != session {
		err = f.Lost() // nil if the log had nothing to replay
	}
	if err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.writer.EndFold(fold)
	if fold.Closes() {
		f.setRefLocked(logRef{Start: fold.Position})
	} else if reply.Close != "" {
		f.writer.Close()
	}
	return nil
}

// closeLog is a flush that leaves nothing in the log.
func (f *File) closeLog(ctx context.Context) error {
	if err := f.flushLock.Acquire(ctx, 1); err != nil {
		return err
	}
	defer f.flushLock.Release(1)
	f.finishAppend()
	return f.fold(ctx, func(w *writelog.Writer) writelog.Fold {
		w.Close()
		return w.BeginFlush()
	})
}

// Settle moves all completed changes into the file, where a snapshot sees them.
func (f *File) Settle(ctx context.Context) error { return f.closeLog(ctx) }
