package server

import (
	"context"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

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
	if !s.root.isLeading() {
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

// watchRecords answers when something has changed.
func (s *Server) watchRecords(ctx context.Context, q *meta.WatchRecordsCall) (*meta.RecordsReply, error) {
	r := &meta.RecordsReply{Revision: q.Since}
	return r, s.root.poll(ctx, func() (bool, error) {
		err := s.root.view(func(v kv.View) (err error) {
			r.Records, r.Revision, err = state.RecordChanges(v, q.Prefix, r.Revision)
			return err
		})
		return len(r.Records) > 0, err
	})
}
