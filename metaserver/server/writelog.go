package server

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/store"
)

const (
	// recoveryWait is how long a call waits for a write log to be recovered. It is below
	// the time for which a client waits for Welcome.
	recoveryWait = 800 * time.Millisecond
	// closeWait is how long a call waits for holders to close their logs, and how long it
	// keeps them from opening others.
	closeWait = 2 * time.Second
	logPoll   = 10 * time.Millisecond
)

// writeLogService opens and closes the write logs of volumes and mounts.
type writeLogService struct {
	replicas   *replicaSet
	background *background

	closedUntil atomic.Int64 // the monotonic time until which a backup keeps all logs closed
	closing     sync.Map     // the ids of the drives that may have no log for now
}

// update serves meta.CallWriteLog.
func (s *writeLogService) update(ctx context.Context, q *meta.WriteLogCall) (*meta.WriteLogReply, error) {
	log, err := s.writeLogOf(ctx, q)
	if err != nil {
		return nil, err
	}
	h, err := s.replicas.host(q.Group)
	if err != nil {
		return nil, err
	}
	reply := &meta.WriteLogReply{ID: log.ID}
	if q.Abandon {
		return reply, h.endSession(ctx, log.Session)
	}
	w, err := h.workerWithMap(ctx, false)
	if err != nil {
		return nil, err
	}
	log.Folded, log.Ino = q.Folded, q.Open
	stored := func(v kv.View) (state.WriteLog, error) { return state.WriteLogOf(v, log.Drive, log.Session) }
	open, err := read(h.view, stored)
	if err != nil {
		return nil, err
	}
	// With a new start marker, a member that was emptied since would pass for one with an empty log.
	repeated := open.Folded >= q.Folded
	if s.background.clock.Mono() < s.closedUntil.Load() {
		reply.Close = "a backup or a check is starting"
	} else if _, closing := s.closing.Load(log.Drive); closing {
		reply.Close = "a snapshot or a move is starting"
	} else if q.Opens() && !repeated {
		if log.Members, err = w.StartLog(ctx, log); err != nil {
			reply.Close = err.Error()
		}
	}
	if _, err := h.submit(ctx, &log); err != nil { // also a refusal, which a delayed call must not undo
		return nil, err
	}
	open, err = read(h.view, stored)
	reply.Folded, reply.Members = open.Folded, open.Members
	if len(reply.Members) > 0 && !maintenance.LogIsPlaced(&w.Map, &open) {
		reply.Close = "the chunk servers have changed"
	} else if reply.Close == "" && h.loops.WriteLogs.IsAskedToClose(&open) {
		reply.Close = "the leader has asked for it"
	}
	return reply, err
}

// writeLogOf checks that the caller's session may have a write log.
func (s *writeLogService) writeLogOf(ctx context.Context, q *meta.WriteLogCall) (log state.WriteLog, _ error) {
	const op = "writelog.update"
	if q.Folded.NextLog() == 0 || q.Opens() && (q.Folded == 0 || q.Folded.Record() != 0) {
		return log, errs.E(op, errs.Invalid, fmt.Sprintf("position %v", q.Folded), nil)
	}
	err := s.replicas.leading(ctx, q.Group, func(h *host, v kv.View) error {
		if h.clusterVersion() < meta.GateVolumeWriteLogs {
			return errs.E(op, errs.Unsupported, "write logs need cluster version 3", nil)
		}
		h.guard.bind(&q.Session.Nonce)
		session, _, err := state.ResumeInfo(v, q.Session.Session, q.Session.Epoch, q.Session.Nonce)
		if err != nil {
			return err
		}
		d, err := state.LoadDrive(v, session.Drive)
		ofVolume := meta.IsHiddenDrive(d.Name) && session.Subtree() == 0 && !q.OpenForMount
		ofMount := !meta.IsHiddenDrive(d.Name) && session.Leases && q.Open == 0 && h.clusterVersion() >= meta.GateMountWriteLogs
		if err == nil && (session.Mode != meta.ReadWrite || !ofVolume && !ofMount) {
			return errs.E(op, errs.Refused, "the session cannot have such a write log", nil)
		}
		if h.loops.WriteLogs.IsEnding(session.ID) {
			return errs.E(op, errs.Expired, "the session is ending", nil)
		}
		log = state.NewWriteLog(&session)
		return err
	})
	return log, err
}

// awaitRecovery waits a moment until a drive has no write log that needs recovery.
// errs.Corrupt: waiting longer will not help.
func (h *host) awaitRecovery(drive meta.DriveID) error {
	if !h.isLeading() {
		return nil
	}
	for waited := time.Duration(0); ; waited += logPoll {
		log, err := readBy(h.view, state.OpenWriteLog, drive)
		switch {
		case err != nil || !log.NeedsRecovery():
			return err
		case waited == 0:
			h.loops.WriteLogs.Wake()
		case waited >= recoveryWait:
			if err := h.loops.WriteLogs.Failure(log.Session); err != nil {
				return err
			}
			return errs.E("", errs.Unavailable, "the write log of the volume is being recovered", nil)
		}
		time.Sleep(logPoll)
	}
}

// endSession ends a session, and waits a moment if its write log has to be recovered first.
func (h *host) endSession(ctx context.Context, id meta.SessionID) error {
	_, err := h.submit(ctx, &state.CloseSession{Session: id})
	if !errs.Is(err, errs.Again) {
		return err
	}
	for waited := time.Duration(0); waited < recoveryWait && retry.Sleep(ctx, logPoll) == nil; waited += logPoll {
		if _, err := readBy(h.view, state.FindSession, id); errs.Is(err, errs.Expired) {
			return nil
		}
	}
	return errs.E("session.end", errs.Unavailable, fmt.Sprintf("session %d ends when its write log is recovered", id), h.loops.WriteLogs.Failure(id))
}

// replayLog implements maintenance.Env.ReplayLog.
func (h *host) replayLog(ctx context.Context, session meta.SessionID, log *meta.Log) error {
	frames := []meta.Frame{log}
	if err := checkOpVersions(frames, h.clusterVersion); err != nil || len(blockRequests(frames)) > 0 {
		return errs.E("writelog.replay", errs.Invalid, "a record does not belong in a write log", err)
	}
	answer, err := h.calls.ask(ctx, "writelog.replay", func(token core.Token) core.Event {
		return core.ReplayLog{Token: token, Session: session, Log: log}
	})
	if err == nil {
		outcome := answer.(core.Submitted).Outcome
		_, err = outcome.Unpack()
	}
	return err
}

// close has the holder of a volume close its log, and waits a moment for that.
// The state machine refuses to pin a drive whose log is open, and the client then calls again.
func (s *writeLogService) close(ctx context.Context, h *host, drive meta.DriveID) error {
	for waited := time.Duration(0); waited < closeWait; waited += logPoll {
		log, err := readBy(h.view, state.OpenWriteLog, drive)
		if err != nil || !log.IsOpen() {
			return err
		} else if log.NeedsRecovery() {
			return h.awaitRecovery(drive)
		}
		if _, closing := s.closing.LoadOrStore(drive, true); !closing {
			time.AfterFunc(closeWait, func() { s.closing.Delete(drive) })
		}
		if err := s.background.pause(ctx, logPoll); err != nil {
			return err
		}
	}
	return nil
}

// viewWithoutWriteLogs returns a view in which the files of volumes have all flushed
// writes. It has their holders close their logs. errs.Again: they need more time.
func (s *writeLogService) viewWithoutWriteLogs(ctx context.Context, h *host) (*store.View, error) {
	for waited := time.Duration(0); ; waited += retryPause {
		s.closedUntil.Store(s.background.clock.Mono() + int64(closeWait))
		v, err := h.group.View()
		if err != nil {
			return nil, err
		}
		open, err := h.loops.WriteLogs.Describe(v)
		if err == nil && len(open) == 0 {
			return v, nil
		}
		if err == nil {
			err = h.loops.WriteLogs.AskMountsToClose(v)
		}
		v.Release()
		if err == nil {
			err = s.background.pause(ctx, retryPause)
		}
		if err != nil {
			return nil, err
		}
		if waited >= closeWait {
			return nil, errLogsOpen(open)
		}
	}
}

func errLogsOpen(open []meta.WriteLogInfo) error {
	const hint = "follow `agentdrive status`, and try again"
	if i := slices.IndexFunc(open, func(l meta.WriteLogInfo) bool { return l.Failure != "" }); i >= 0 {
		return errs.E("", errs.Busy, open[i].Failure, nil).WithHint(hint)
	}
	return errs.E("", errs.Again, fmt.Sprintf("%d volumes or mounts have not closed their write logs", len(open)), nil).WithHint(hint)
}

// discard serves meta.CallDiscardWriteLog.
func (s *writeLogService) discard(ctx context.Context, q *meta.GroupDriveCall) (*meta.Empty, error) {
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	log, err := readBy(h.view, state.OpenWriteLog, q.Drive)
	switch {
	case err != nil:
		return nil, err
	case !log.IsOpen():
		return nil, errs.E("", errs.Refused, "the volume has no write log", nil).WithHint("there is nothing to discard")
	case !log.Ended:
		return nil, errs.E("", errs.Refused, "the holder of the volume still has its session", nil).
			WithHint("if it has crashed, detach the volume or wait 20 s; then see `agentdrive volume list`")
	}
	w, err := h.workerWithMap(ctx, false)
	if err != nil {
		return nil, err
	}
	return &meta.Empty{}, w.SalvageLog(ctx, &log.WriteLog, q.Force)
}
