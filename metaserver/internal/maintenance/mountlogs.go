package maintenance

import (
	"context"
	"fmt"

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

// forgetEnded keeps the ending sessions that still exist.
func (w *WriteLogs) forgetEnded(v kv.View) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for session := range w.ending {
		if _, err := state.FindSession(v, session); errs.Is(err, errs.Expired) {
			delete(w.ending, session)
		}
	}
}

// recoverMount seals the log of a mount, replays it, closes it and ends the session. Every step can
// be repeated. It waits for a member that may have the log, but gives up records that are lost for
// good: the session's leases hold up the other mounts, and a modified client can damage its log.
func (m *Worker) recoverMount(ctx context.Context, log state.WriteLog) error {
	if log.IsOpen() {
		changes, lost := m.sealAndRead(ctx, &log)
		if lost != nil && !errs.Is(lost, errs.Corrupt) && !errs.Is(lost, errs.NotExist) {
			return lost
		}
		refused := m.replayFrames(ctx, log.Session, changes)
		if refused != nil && !errs.Is(refused, errs.Invalid) {
			return refused
		}
		if lost != nil || refused != nil {
			m.Log.Error("the end of a mount's write log is lost; its last synced changes may be missing",
				"group", m.ID, "drive", uint64(log.Drive), "session", uint64(log.Session), "read", lost, "replay", refused)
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
