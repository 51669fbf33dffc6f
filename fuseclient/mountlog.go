package fuseclient

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/writelog"
)

const (
	// foldInterval is the time between updates of an open log, each of which costs a commit.
	foldInterval = 400 * time.Millisecond
	// A log is opened after busySyncs in one such interval, and closed after an interval without any.
	busySyncs = 8
	// reopenDelay follows a refusal or a failure.
	reopenDelay = 2 * time.Second
)

// mountLog keeps a write log open while a mount calls fsync often, and stores the records
// of core.AppendWriteLog in it. Safe for concurrent use.
type mountLog struct {
	c *Client

	// These are held across I/O, and taken in this order.
	updateLock *semaphore.Weighted
	appendMu   sync.Mutex // also guards the next three fields
	session    meta.SessionID
	id         chunk.LogID
	writer     writelog.Writer

	// Guarded by the runner's mu.
	syncs      int // since countedAt
	countedAt  time.Time
	maintained bool
	unreported meta.Syncs
}

// noteSyncLocked counts a sync that a log could serve.
func (l *mountLog) noteSyncLocked() {
	if !l.maintained && time.Since(l.countedAt) > foldInterval {
		l.syncs, l.countedAt = 0, time.Now()
	}
	l.syncs++
	if l.syncs >= busySyncs {
		l.maintainLocked(false)
	}
}

// maintainLocked starts the goroutine that updates the log. With inherited, a previous daemon may have left one open.
func (l *mountLog) maintainLocked(inherited bool) {
	if r := l.c.run; !l.maintained && !r.ended {
		l.maintained = true
		r.spawn(func() { l.maintain(r.ctx, inherited) })
	}
}

// append carries out an effect.
func (l *mountLog) append(ef core.AppendWriteLog) {
	l.appendMu.Lock()
	stored, began := false, time.Now()
	if l.session == ef.Session && l.writer.Phase() == writelog.Open {
		frame := meta.EncodeFrame(nil, ef.Log)
		l.writer.Add(writelog.Change{Len: uint64(len(frame)), Data: frame})
		if record, ok := l.writer.BeginAppend(); ok {
			err := l.c.StartAppend(l.session, l.id, record)()
			l.c.run.meter.observeAppend(began)
			stored = err == nil
			if !stored {
				l.c.run.log.Warn("cannot append to the write log; syncing through the metadata servers", "err", err)
			}
		}
		l.writer.EndAppend(stored)
	}
	l.appendMu.Unlock()
	r := l.c.run
	r.mu.Lock()
	defer r.mu.Unlock()
	if stored && r.coreVersion >= meta.GateSyncReports {
		l.unreported.Appends++
		l.unreported.Micros += uint32(time.Since(began).Microseconds())
	}
	r.stepLocked(core.WriteLogAppended{Session: ef.Session, Stored: stored})
}

// reportLocked is called before a Log frame is sent.
func (l *mountLog) reportLocked(st *stream) {
	if l.unreported.Appends > 0 {
		st.out = append(st.out, st.encode(&l.unreported))
		l.unreported = meta.Syncs{}
	}
}

func (l *mountLog) maintain(ctx context.Context, inherited bool) {
	r := l.c.run
	if inherited {
		l.inherit(ctx)
	}
	for busy := !inherited; ; {
		isOpen, err := l.update(ctx, busy)
		if err != nil && ctx.Err() == nil {
			r.log.Debug("cannot update the write log", "err", err)
		}
		pause := foldInterval
		if busy && !isOpen {
			pause = reopenDelay
		}
		if isOpen || busy {
			_ = retry.Sleep(ctx, pause) // the end of ctx is handled below
		}
		r.mu.Lock()
		busy, l.syncs = l.syncs > 0 && isOpen, 0
		l.maintained = isOpen && ctx.Err() == nil
		done := !l.maintained
		r.mu.Unlock()
		if done {
			return
		}
	}
}

// inherit asks the leader for the state of the session's log.
func (l *mountLog) inherit(ctx context.Context) {
	session := l.c.CurrentSession()
	if reply, err := l.c.UpdateWriteLog(ctx, session, meta.WriteLogCall{}); err == nil {
		l.with(func(w *writelog.Writer) {
			l.session, *w = session, writelog.Writer{Limits: writelog.DefaultLimits}
			w.Inherit(reply.Folded, len(reply.Members) == 0)
		})
	}
}

func (l *mountLog) with(fn func(*writelog.Writer)) {
	l.appendMu.Lock()
	defer l.appendMu.Unlock()
	fn(&l.writer)
}

// update opens or folds the log if it is wanted, and otherwise closes it. It reports whether the log may still be open.
func (l *mountLog) update(ctx context.Context, wanted bool) (isOpen bool, err error) {
	if err := l.updateLock.Acquire(ctx, 1); err != nil {
		return true, err
	}
	defer l.updateLock.Release(1)
	session := l.c.CurrentSession()
	var phase writelog.Phase
	l.with(func(w *writelog.Writer) {
		if l.session != session { // the leader has closed the log of the earlier one
			l.session, *w = session, writelog.Writer{Limits: writelog.DefaultLimits}
		}
		if !wanted {
			w.Close()
		}
		phase = w.Phase()
	})
	if phase != writelog.Closed {
		err = l.fold(ctx, session)
	} else if wanted && session != 0 {
		err = l.open(ctx, session)
	}
	l.with(func(w *writelog.Writer) { isOpen = w.Phase() != writelog.Closed })
	return isOpen, err
}

func (l *mountLog) open(ctx context.Context, session meta.SessionID) error {
	var start chunk.LogPosition
	l.with(func(w *writelog.Writer) { start = w.BeginOpen() })
	reply, err := l.c.UpdateWriteLog(ctx, session, meta.WriteLogCall{Folded: start, OpenForMount: true})
	l.with(func(w *writelog.Writer) {
		l.id = reply.ID
		w.EndOpen(reply.Members, err == nil || errs.Is(err, errs.Refused))
	})
	return err
}

// fold tells the leader which copies it will never need, once their records are committed.
func (l *mountLog) fold(ctx context.Context, session meta.SessionID) error {
	var fold writelog.Fold
	l.with(func(w *writelog.Writer) { fold = w.BeginFlush() })
	if err := l.c.run.do(kernel.NewCall(ctx.Done(), 0), core.SyncLog{}).Err; err != nil {
		return err
	}
	reply, err := l.c.UpdateWriteLog(ctx, session, meta.WriteLogCall{Folded: fold.Position})
	if err == nil {
		l.with(func(w *writelog.Writer) {
			w.EndFold(fold)
			if reply.Close != "" {
				w.Close()
			}
		})
	}
	return err
}
