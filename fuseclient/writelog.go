package fuseclient

import (
	"context"
	"errors"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/writelog"
)

const (
	// appendTimeout is how long a flush waits for a member of its log before it does without the log.
	appendTimeout = 500 * time.Millisecond
	// Bounds of one attempt to update a log, for a leader that hangs.
	minUpdateTimeout = 2 * time.Second
	maxUpdateTimeout = 30 * time.Second
)

var errSessionEnded = errs.E("writelog", errs.Expired, "the session has ended", nil)

// ClusterVersion returns a version that the cluster is known to have committed.
func (c *Client) ClusterVersion() meta.ClusterVersion { return c.run.data.currentMap().ClusterVersion }

// CurrentSession returns the id of the session, or 0 between two.
func (c *Client) CurrentSession() meta.SessionID { return c.run.session().Session }

func (r *runner) session() meta.Resume {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.core.Session()
}

// UpdateWriteLog makes a call about a session's write log, and waits for the servers until
// ctx ends. It returns errs.Expired once the client knows that the session has ended.
func (c *Client) UpdateWriteLog(ctx context.Context, session meta.SessionID, call meta.WriteLogCall) (meta.WriteLogReply, error) {
	for timeout := minUpdateTimeout; ; timeout = min(2*timeout, maxUpdateTimeout) {
		var reply meta.WriteLogReply
		call.Group, call.Session = c.run.group.Load(), c.run.session()
		if call.Session.Session != session {
			return reply, errSessionEnded
		}
		attempt, cancel := context.WithTimeout(ctx, timeout)
		err := c.run.client.Leader(attempt, call.Group, meta.CallWriteLog, &call, &reply)
		cancel()
		// A flush can do without a new log, but not without the other updates.
		final := err == nil || call.Opens()
		if final || retry.Sleep(ctx, mapRetry) != nil {
			return reply, err
		}
	}
}

// StartAppend begins one attempt to store a record on all members of a session's log. The
// caller must call finish, which reports the result.
func (c *Client) StartAppend(session meta.SessionID, log chunk.LogID, a writelog.Append) (finish func() error) {
	var err error
	grant := c.run.grants.latest() // if it has expired, the servers refuse it
	if grant.Owner.Session != uint64(session) {
		err = errSessionEnded
	}
	record := chunk.Block{ID: log.Block(a.Position), Owner: grant.Owner, Sums: chunk.Sums(a.Record), Data: a.Record}
	var started []func() error
	for _, id := range a.Members {
		server, unknown := c.run.data.servers.Client(id)
		if err = errors.Join(err, unknown); err == nil {
			started = append(started, server.StartAppend(appendTimeout, grant, record))
		}
	}
	return func() error {
		for _, finish := range started {
			err = errors.Join(err, finish())
		}
		return err
	}
}
