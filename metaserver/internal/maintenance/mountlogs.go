package maintenance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/writelog"
)

// RecoverMount starts to recover the write log of a session that is ending in this term.
func (w *WriteLogs) RecoverMount(session meta.SessionID, term uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ending[session] = term
	w.Wake()
}

// IsEnding reports whether a session waits for the recovery of its write log.
func (w *WriteLogs) IsEnding(session meta.SessionID) bool {
	term, leading := w.m.Group.IsLeading()
	w.mu.Lock()
	defer w.mu.Unlock()
	return leading && w.ending[session] == term
}

// forgetEnded keeps what is known of the sessions that still exist.
func (w *WriteLogs) forgetEnded(v kv.View) {
	hasEnded := func(session meta.SessionID) bool {
		_, err := state.FindSession(v, session)
		return errs.Is(err, errs.Expired)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	maps.DeleteFunc(w.ending, func(s meta.SessionID, _ uint64) bool { return hasEnded(s) })
	maps.DeleteFunc(w.closeRequests, func(s meta.SessionID, _ closeRequest) bool { return hasEnded(s) })
}

// closeRequest asks a mount to close its log. One that does not is ended after two session
// lifetimes, or a modified client could prevent backups and the removal of chunk servers.
type closeRequest struct {
	term uint64
	end  chunk.LogPosition // of that log
	due  int64             // monotonic
}

// AskMountsToClose asks for the end of the logs that mounts have open in v.
func (w *WriteLogs) AskMountsToClose(v kv.View) error {
	logs, err := state.WriteLogs(v)
	for i := range logs {
		w.askToClose(&logs[i].WriteLog)
	}
	return err
}

func (w *WriteLogs) askToClose(log *state.WriteLog) {
	if !log.IsOpenForMount() || w.IsAskedToClose(log) {
		return
	}
	term, _ := w.m.Group.IsLeading()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closeRequests[log.Session] = closeRequest{term, log.Folded.NextLog(), w.m.Clock.Mono() + 2*int64(w.m.SessionTTL)}
}

// IsAskedToClose reports whether the mount must close this log.
func (w *WriteLogs) IsAskedToClose(log *state.WriteLog) bool {
	_, asked := w.closeDeadline(log)
	return asked
}

func (w *WriteLogs) closeDeadline(log *state.WriteLog) (due int64, asked bool) {
	term, _ := w.m.Group.IsLeading()
	w.mu.Lock()
	defer w.mu.Unlock()
	r := w.closeRequests[log.Session]
	return r.due, log.IsOpen() && r.term == term && r.end == log.Folded.NextLog()
}

// endOverdue ends the sessions that have not closed their logs in time.
func (w *WriteLogs) endOverdue(ctx context.Context, logs []state.WriteLogState) (failed error) {
	for i := range logs {
		log := &logs[i].WriteLog
		if log.IsOpenForMount() && !LogIsPlaced(&w.m.Map, log) {
			w.askToClose(log)
		}
		if due, asked := w.closeDeadline(log); !asked || w.m.Clock.Mono() < due || w.IsEnding(log.Session) {
			continue
		}
		w.m.Log.Warn("ending a session that does not close its write log", "group", w.m.ID, "session", uint64(log.Session))
		if err := w.m.Group.Submit(ctx, &state.CloseSession{Session: log.Session}); !errs.Is(err, errs.Again) {
			failed = errors.Join(failed, err)
		}
	}
	return failed
}

// recoverMount seals the log of a mount, replays it, closes it and ends the session. Every step can
// be repeated. It waits for a member that may have the log, but gives up records that are lost for
// good: the session's leases hold up the other mounts, and a modified client can damage its log.
func (w *WriteLogs) recoverMount(ctx context.Context, m *Worker, log state.WriteLog) error {
	// The mount may have folded since the pass began.
	if err := m.Read(func(v kv.View) (err error) {
		log, err = state.WriteLogOf(v, log.Drive, log.Session)
		return err
	}); err != nil {
		return err
	}
	if log.IsOpen() {
		changes, lost := m.sealAndRead(ctx, &log)
		if lost != nil && !errs.Is(lost, errs.Corrupt) {
			return lost
		}
		refused := m.replayFrames(ctx, log.Session, changes)
		if refused != nil && !errs.Is(refused, errs.Invalid) {
			return refused
		}
		if lost != nil || refused != nil {
			mount := w.mountName(log.Session)
			w.noteLoss(mount)
			m.Log.Error("the end of a mount's write log is lost; its last synced changes may be missing",
				"group", m.ID, "mount", mount, "drive", uint64(log.Drive), "session", uint64(log.Session), "read", lost, "replay", refused)
		}
		log.Descriptor = writelog.Descriptor{Folded: log.Folded.NextLog()}
		if err := m.Group.Submit(ctx, &log); err != nil {
			return err
		}
		m.Log.Info("recovered a write log", "group", m.ID, "drive", uint64(log.Drive), "changes", len(changes))
	}
	return m.Group.Submit(ctx, &state.CloseSession{Session: log.Session})
}

// replayFrames replays the Log frames that a mount has stored as changes, several at a time.
func (m *Worker) replayFrames(ctx context.Context, session meta.SessionID, changes []writelog.Change) error {
	var batch *meta.Log
	size := 0
	for _, c := range changes {
		frame, _ := meta.DecodeFrame(c.Data) // nil after an error
		next, ok := frame.(*meta.Log)
		if ok && batch != nil && next.First == batch.First+uint64(len(batch.Records)) && size+len(c.Data) <= replayBytes/4 {
			batch.Records, size = append(batch.Records, next.Records...), size+len(c.Data)
			continue
		}
		if batch != nil {
			if err := m.ReplayLog(ctx, session, batch); err != nil {
				return err
			}
		}
		batch, size = next, len(c.Data)
		if !ok {
			return errs.E("writelog.replay", errs.Invalid, fmt.Sprintf("%d bytes are no log frame", size), nil)
		}
	}
	if batch == nil {
		return nil
	}
	return m.ReplayLog(ctx, session, batch)
}

// mountName describes the mount of a session. It is only for messages.
func (w *WriteLogs) mountName(id meta.SessionID) (name string) {
	_ = w.m.Read(func(v kv.View) (err error) {
		name, err = state.DescribeMount(v, id)
		return err
	})
	return name
}

// loss is a write log that could not be replayed to its end.
type loss struct {
	mount string
	at    int64 // monotonic
}

const (
	lossMemory = time.Hour
	maxLosses  = 1024
)

func (w *WriteLogs) noteLoss(mount string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.losses = slices.DeleteFunc(w.losses, func(l loss) bool { return l.mount == mount }) // a recovery can be repeated
	w.losses = append(w.losses[max(0, len(w.losses)+1-maxLosses):], loss{mount, w.m.Clock.Mono()})
}

// Losses names the mounts whose last synced changes this server has had to give up in the last hour.
func (w *WriteLogs) Losses() (mounts []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range w.losses {
		if w.m.Clock.Mono()-l.at < int64(lossMemory) {
			mounts = append(mounts, l.mount)
		}
	}
	return mounts
}
