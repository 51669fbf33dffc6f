package maintenance

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/writelog"
)

// startTimeout is how long a chunk server may take to become a member of a write log.
const startTimeout = time.Second

// concurrentRecoveries bounds the logs that a leader has in memory.
const concurrentRecoveries = 16

// WriteLogs recovers the write logs of ended sessions, and deletes folded records.
type WriteLogs struct {
	m       *Worker
	wake    trigger
	trimmed map[logCopy]chunk.LogPosition // no record before it is left

	mu       sync.Mutex
	failures map[meta.SessionID]error  // of the recoveries in the last pass
	ending   map[meta.SessionID]uint64 // by RecoverMount, with the term

	closeRequests map[meta.SessionID]closeRequest // guarded by mu
	losses        []loss                          // guarded by mu; oldest first
}

type logCopy struct {
	session meta.SessionID
	server  chunk.ServerID
}

// NewWriteLogs returns the task, which has not started.
func NewWriteLogs(env *Env) *WriteLogs {
	return &WriteLogs{m: NewWorker(env), wake: newTrigger(), ending: map[meta.SessionID]uint64{}, closeRequests: map[meta.SessionID]closeRequest{}}
}

// Wake starts the next pass at once.
func (w *WriteLogs) Wake() { w.wake.fire() }

// Failure returns why the last attempt to recover a session's log failed, or nil.
func (w *WriteLogs) Failure(session meta.SessionID) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failures[session]
}

// Failures counts the logs that this server, as the leader, has failed to recover.
func (w *WriteLogs) Failures() int {
	if _, leading := w.m.Group.IsLeading(); !leading {
		return 0
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.failures)
}

// Describe lists the open logs.
func (w *WriteLogs) Describe(v kv.View) (open []meta.WriteLogInfo, _ error) {
	logs, err := state.WriteLogs(v)
	for _, log := range logs {
		if !log.IsOpen() {
			continue
		}
		d, err := state.LoadDrive(v, log.Drive)
		if err != nil {
			return nil, err
		}
		info := meta.WriteLogInfo{Drive: d.Name, Members: log.Members, Session: log.Session, Mount: log.IsOpenForMount(), Ended: log.Ended}
		if failure := w.Failure(log.Session); failure != nil {
			info.Failure = failure.Error()
		}
		open = append(open, info)
	}
	return open, err
}

// Pass goes through all logs once.
func (w *WriteLogs) Pass(ctx context.Context) error {
	var logs []state.WriteLogState
	err := w.m.Read(func(v kv.View) (err error) {
		w.forgetEnded(v)
		logs, err = state.WriteLogs(v)
		return err
	})
	if err == nil && len(logs) > 0 {
		err = w.m.BeginPass(ctx, false)
	}
	if err != nil {
		return err
	}
	err = w.endOverdue(ctx, logs)
	w.recoverAll(ctx, logs)
	return errors.Join(err, w.trimAll(ctx, logs))
}

// recoverAll recovers several logs at once, since a host that crashes leaves many, and their drives wait.
func (w *WriteLogs) recoverAll(ctx context.Context, logs []state.WriteLogState) {
	results := make([]error, len(logs))
	var recoveries errgroup.Group
	recoveries.SetLimit(concurrentRecoveries)
	for i, log := range logs {
		if log.NeedsRecovery() || !log.Ended && w.IsEnding(log.Session) {
			recoveries.Go(func() error {
				results[i] = w.recoverOne(ctx, log)
				return nil
			})
		}
	}
	_ = recoveries.Wait() // the errors are in results
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failures = map[meta.SessionID]error{}
	for i, err := range results {
		if err != nil {
			w.failures[logs[i].Session] = err
		}
	}
}

// recoverOne returns an error only if the operator should hear of it.
func (w *WriteLogs) recoverOne(ctx context.Context, log state.WriteLogState) (err error) {
	m := NewWorker(w.m.Env)
	m.Map = w.m.Map
	if log.NeedsRecovery() {
		err = m.recoverLog(ctx, &log.WriteLog)
	} else {
		err = ignoring(w.recoverMount(ctx, m, log.WriteLog), func(err error) bool { return errs.Is(err, errs.Again) })
	}
	if err == nil || errs.Is(err, errs.Stale) || errs.Is(err, errs.NotLeader) || ctx.Err() != nil {
		return nil
	}
	owner, remedy := w.mountName(log.Session)+", whose files wait,", meta.MountLogRemedy
	if log.Ino != 0 {
		owner, remedy = fmt.Sprintf("volume %.60q", w.volumeName(log.Session)), meta.WriteLogRemedy
	}
	what := fmt.Sprintf("cannot recover the write log of %s from chunk servers %v", owner, log.Members)
	if w.Failure(log.Session) == nil {
		m.Log.Warn(what+"; will retry", "group", m.ID, "drive", uint64(log.Drive), "err", err)
	}
	return errs.E("", errs.KindOf(err), what, err).WithHint(remedy)
}

// volumeName returns what an ended session called its volume. It is only for messages.
func (w *WriteLogs) volumeName(session meta.SessionID) (name string) {
	_ = w.m.Read(func(v kv.View) error {
		closed, err := state.Closed(v, session-1, 1)
		if len(closed) == 1 {
			name = strings.TrimPrefix(closed[0].Client.Dir, "volume:")
		}
		return err
	})
	return name
}

// trimAll deletes the folded records of live sessions. What it misses on a server that a
// new placement epoch has dropped goes with the sweep of the session.
func (w *WriteLogs) trimAll(ctx context.Context, logs []state.WriteLogState) (failed error) {
	trimmed := map[logCopy]chunk.LogPosition{}
	for _, log := range logs {
		if log.Ended {
			continue
		}
		for _, server := range logCandidates(&w.m.Map, log.ID) {
			var err error
			at := logCopy{log.Session, server}
			if w.trimmed[at] != log.Folded {
				err = w.m.askToDelete(ctx, server, func(ctx context.Context, c *chunkclient.Client) error {
					return w.m.trimLog(ctx, c, &log.WriteLog)
				})
			}
			if err == nil {
				trimmed[at] = log.Folded
			} else if !Away(err) {
				failed = errors.Join(failed, err)
			}
		}
	}
	w.trimmed = trimmed
	return failed
}

func (m *Worker) trimLog(ctx context.Context, c *chunkclient.Client, log *state.WriteLog) error {
	folded, err := m.listLog(ctx, c, log, 1, log.Folded)
	for page := range slices.Chunk(folded, chunk.MaxPerCall) {
		var ids []chunk.BlockID
		for _, record := range page {
			ids = append(ids, record.ID)
		}
		if err == nil {
			err = c.Delete(ctx, m.Grant(chunk.RightDelete), ids)
		}
	}
	return err
}

// listLog lists the records that a server has, from one position to below another.
func (m *Worker) listLog(
	ctx context.Context, c *chunkclient.Client, log *state.WriteLog, from, to chunk.LogPosition,
) (found []chunk.Info, _ error) {
	// A list by owner would go on through the blocks of the whole server.
	for after, limit := log.ID.Block(from-1), 64; ; limit = chunk.MaxPerCall {
		page, err := c.List(ctx, m.Grant(chunk.RightRead), nil, after, limit)
		for _, b := range page {
			if id, position := b.ID.InLog(); id != log.ID || position >= to {
				return found, nil
			}
			if b.Owner == log.Owner(m.ID) {
				found = append(found, b)
			}
			after = b.ID
		}
		if err != nil || len(page) < limit {
			return found, err
		}
	}
}

// logCandidates returns the servers, in distinct failure domains, that a log may use.
func logCandidates(m *meta.MapReply, id chunk.LogID) []chunk.ServerID {
	_, _, servers, _ := m.Place(id.Block(0)) // StartLog notices if they are too few
	return servers
}

// LogIsPlaced reports whether the members of an open log still suit the cluster.
func LogIsPlaced(m *meta.MapReply, log *state.WriteLog) bool {
	candidates := logCandidates(m, log.ID)
	dropped := slices.ContainsFunc(log.Members, func(s chunk.ServerID) bool { return !slices.Contains(candidates, s) })
	return !dropped && len(log.Members) >= max(m.Quorum, m.MinCopies)
}

// StartLog stores the first record of a log on its candidates. The first write quorum
// of them to have it are the log's members.
func (m *Worker) StartLog(ctx context.Context, log state.WriteLog) (members []chunk.ServerID, failed error) {
	type answer struct {
		server chunk.ServerID
		err    error
	}
	candidates := logCandidates(&m.Map, log.ID)
	answers := make(chan answer, len(candidates))
	for _, server := range candidates {
		go func() {
			answers <- answer{server, m.call(ctx, server, startTimeout, func(ctx context.Context, c *chunkclient.Client) error {
				return m.putMarker(ctx, c, &log, log.Folded)
			})}
		}()
	}
	for range candidates {
		a := <-answers
		if a.err != nil {
			failed = a.err
			continue
		}
		members = append(members, a.server)
		if len(members) >= max(m.Map.Quorum, m.Map.MinCopies) {
			slices.Sort(members)
			return members, nil
		}
	}
	return nil, errs.E("", errs.Unavailable, "too few chunk servers take the log", failed)
}

func (m *Worker) putMarker(ctx context.Context, c *chunkclient.Client, log *state.WriteLog, at chunk.LogPosition) error {
	data := writelog.EmptyRecord()
	marker := chunk.Block{ID: log.ID.Block(at), Owner: log.Owner(m.ID), Data: data, Sums: chunk.Sums(data)}
	return c.Append(ctx, m.Grant(chunk.RightWrite), marker)
}
