package server

import (
	"context"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// recordService keeps the records of the control plane in group 0.
type recordService struct{ replicas *replicaSet }

func (s *recordService) list(ctx context.Context, q *meta.RecordsCall) (*meta.RecordsReply, error) {
	r := new(meta.RecordsReply)
	err := s.replicas.confirmed(ctx, 0)(func(v kv.View) (err error) {
		if r.Revision, err = state.LastRecordRevision(v); err == nil && q.Limit >= 0 {
			r.Records, err = state.ListRecords(v, q.Prefix, q.After, q.Limit)
		}
		return err
	})
	return r, err
}

func (s *recordService) put(ctx context.Context, q *meta.PutRecordCall) (*meta.RecordRevision, error) {
	// Checked here as well: an entry that is too large would fail with all that
	// shares it.
	if err := meta.CheckRecord(q.Key, q.Value); err != nil {
		return nil, err
	}
	if !s.replicas.root.isLeading() {
		return nil, s.replicas.root.leadingError()
	}
	res, err := s.replicas.root.submit(ctx, &state.PutRecord{Key: q.Key, Value: q.Value, Expect: q.Expect, Nonce: q.Nonce})
	if err != nil {
		return nil, err
	}
	revision, err := state.RecordRevision(res)
	return &meta.RecordRevision{Revision: revision}, err
}

func (s *recordService) delete(ctx context.Context, q *meta.DeleteRecordCall) (*meta.Empty, error) {
	if err := meta.CheckRecord(q.Key, []byte{0}); err != nil {
		return nil, err
	}
	return s.replicas.inGroup(ctx, 0, &state.RemoveRecord{Key: q.Key, Expect: q.Expect})
}

// watch answers when something has changed.
func (s *recordService) watch(ctx context.Context, q *meta.WatchRecordsCall) (*meta.RecordsReply, error) {
	r := &meta.RecordsReply{Revision: q.Since}
	return r, s.replicas.root.poll(ctx, func() (bool, error) {
		err := s.replicas.root.view(func(v kv.View) (err error) {
			r.Records, r.Revision, err = state.RecordChanges(v, q.Prefix, r.Revision)
			return err
		})
		return len(r.Records) > 0, err
	})
}
