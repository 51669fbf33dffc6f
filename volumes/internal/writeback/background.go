package writeback

import (
	"context"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/writelog"
)

const (
	// foldInterval is below the age at which the client publishes writes by itself.
	foldInterval = 400 * time.Millisecond

	// A log is opened after busyFlushes small flushes, and closed after a pause of idleAfter.
	// The periodic commit of an ext4 journal, which has two flushes, thus opens none.
	busyFlushes = 3
	idleAfter   = time.Second
	// openInterval paces the attempts to open a log.
	openInterval = time.Second
)

// demand counts the flushes that fit a record, since the last pause.
type demand struct {
	flushes int
	last    time.Time
}

// note counts a flush, and returns busy.
func (d *demand) note(now time.Time) bool {
	if now.Sub(d.last) > idleAfter {
		d.flushes = 0
	}
	d.flushes, d.last = d.flushes+1, now
	return d.busy(now)
}

func (d *demand) busy(now time.Time) bool {
	return d.flushes >= busyFlushes && now.Sub(d.last) <= idleAfter
}

func (f *File) wakeBackground() {
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

func (f *File) logState() (phase writelog.Phase, unfolded, busy bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.writer.Phase(), f.writer.Unfolded(), f.demand.busy(time.Now())
}

// maintain opens, folds and closes logs. It does nothing while the volume is idle.
func (f *File) maintain(ctx context.Context) {
	var foldDue <-chan time.Time
	var lastOpen time.Time
	for f.Lost() == nil {
		select {
		case <-ctx.Done():
			return
		case <-f.wake:
		case <-foldDue:
			foldDue = nil
			if err := f.foldOrClose(ctx); err != nil && ctx.Err() == nil {
				f.cfg.Log.Warn("cannot write back the volume's changes", "err", err)
			}
		}
		phase, _, busy := f.logState()
		if phase == writelog.Closed && busy && time.Since(lastOpen) >= openInterval && f.upgraded() && !f.cfg.InReserve() {
			f.openLog(ctx)
			lastOpen = time.Now()
			phase, _, _ = f.logState()
		}
		if foldDue == nil && (phase != writelog.Closed || f.cache.discardBacklog() > 0) {
			foldDue = time.After(foldInterval)
		}
	}
	f.abandonLog(ctx)
}

func (f *File) foldOrClose(ctx context.Context) error {
	switch phase, unfolded, busy := f.logState(); {
	case phase == writelog.Closing || phase == writelog.Open && !busy:
		return f.closeLog(ctx)
	case unfolded || f.cache.discardBacklog() > 0:
		return f.fold(ctx, (*writelog.Writer).BeginFold)
	}
	return nil
}

func (f *File) openLog(ctx context.Context) {
	session := f.cfg.Client.CurrentSession()
	if session == 0 || f.foldLock.Acquire(ctx, 1) != nil {
		return
	}
	f.cfg.Keeping()
	f.mu.Lock()
	start := f.writer.BeginOpen()
	f.setRefLocked(logRef{Session: session, Start: start, Open: true})
	f.mu.Unlock()
	f.foldLock.Release(1)

	reply, err := f.cfg.Client.UpdateWriteLog(ctx, session, meta.WriteLogCall{Folded: start, Open: f.cfg.File.Ino()})
	f.cfg.Log.Debug("asked for a write log", "servers", reply.Members, "refusal", reply.Close, "err", err)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.id = reply.ID
	f.writer.EndOpen(reply.Members, err == nil || errs.Is(err, errs.Unsupported))
	if f.writer.Phase() == writelog.Closed {
		f.setRefLocked(logRef{Start: start})
	}
}

// abandonLog leaves the log of a failed volume to the metadata servers.
func (f *File) abandonLog(ctx context.Context) {
	f.mu.Lock()
	ref := f.ref
	f.mu.Unlock()
	if ref.Open { // the call ends only with the session, or with Close
		_, _ = f.cfg.Client.UpdateWriteLog(ctx, ref.Session, meta.WriteLogCall{Abandon: true})
	}
}
