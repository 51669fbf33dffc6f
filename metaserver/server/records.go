package server

import (
	"context"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// watchLimit is how long WatchRecords waits before it answers that nothing has changed.
// It bounds how long a watcher misses another leader's changes while this server is cut
// off and unaware that it was deposed.
const watchLimit = 5 * time.Second

func (s *Server) records(ctx context.Context, q *meta.RecordsCall) (*meta.RecordsReply, error) {
	r := new(meta.RecordsReply)
	err := s.leading(ctx, 0, func(_ *host, v kv.View) (err error) {
		if r.Revision, err = state.LastRecordRevision(v); err == nil && q.Limit >= 0 {
			r.Records, err = state.ListRecords(v, q.Prefix, q.After, q.Limit)
		}
		return err
	})
	return r, err
}

func (s *Server) putRecord(ctx context.Context, q *meta.PutRecordCall) (*meta.RecordRevision, error) {
	// Checked here as well: an entry that is too large would fail with all that
	// shares it.
	if err := meta.CheckRecord(q.Key, q.Value); err != nil {
		return nil, err
	}
	if _, ok := s.root.group.IsLeading(); !ok {
		return nil, s.root.leadingError()
	}
	res, err := s.root.submit(ctx, &state.PutRecord{Key: q.Key, Value: q.Value, Expect: q.Expect, Nonce: q.Nonce})
	if err != nil {
		return nil, err
	}
	revision, err := state.RecordRevision(res)
	return &meta.RecordRevision{Revision: revision}, err
}

func (s *Server) deleteRecord(ctx context.Context, q *meta.DeleteRecordCall) (*meta.Empty, error) {
	if err := meta.CheckRecord(q.Key, []byte{0}); err != nil {
		return nil, err
	}
	return s.inGroup(ctx, 0, &state.RemoveRecord{Key: q.Key, Expect: q.Expect})
}

// watchRecords answers when something has changed. Every change is an entry of
// the log, so it looks at the state again with each entry: many wait at once, and
// what is applied here was committed, whoever leads now.
func (s *Server) watchRecords(ctx context.Context, q *meta.WatchRecordsCall) (*meta.RecordsReply, error) {
	group := s.root.group
	index, _, err := group.Confirm(ctx)
	if err == nil {
		err = group.WaitApplied(ctx, index)
	}
	if err != nil {
		return nil, err
	}
	wait, cancel := context.WithTimeout(ctx, watchLimit)
	defer cancel()
	for r := (&meta.RecordsReply{Revision: q.Since}); ; {
		if err := s.changes(r, q.Prefix); err != nil || len(r.Records) > 0 {
			return r, err
		}
		index++
		if err := group.WaitApplied(wait, index); errs.Is(err, errs.Timeout) && ctx.Err() == nil {
			return r, nil
		} else if err != nil {
			return nil, err
		}
	}
}

// changes fills r with what has changed here after its revision.
func (s *Server) changes(r *meta.RecordsReply, prefix string) error {
	v, err := s.root.group.View()
	if err != nil {
		return err
	}
	defer v.Release()
	r.Records, r.Revision, err = state.RecordChanges(v, prefix, r.Revision)
	return err
}
