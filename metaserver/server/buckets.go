package server

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/s3"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
)

// bucketAction is a method of maintenance.ObjectCollector.
type bucketAction func(*maintenance.ObjectCollector, context.Context, *maintenance.Worker, string) error

// bucketCall runs a call about a bucket on the leader of a drive group. Its errors are
// errs.Unavailable only if another leader may do better, because the caller retries them.
func (s *Server) bucketCall(ctx context.Context, q *meta.BucketCall, fn bucketAction) (*meta.Empty, error) {
	bucket, err := s.checkBucketCall(ctx, q)
	if err != nil {
		return nil, err
	}
	h, err := s.host(q.Group)
	if err != nil {
		return nil, err
	}
	m := h.newWorker()
	if err := m.RefreshMap(ctx, true); err != nil {
		return nil, err
	}
	err = fn(h.loops.Collector, ctx, m, bucket)
	if errs.Is(err, errs.Unavailable) {
		err = errs.E("", errs.Refused, "cannot use "+bucket, err).
			WithHint("check the location, the S3 service and the chunk servers' AWS variables")
	}
	return &meta.Empty{}, err
}

func (s *Server) checkBucketCall(ctx context.Context, q *meta.BucketCall) (bucket string, err error) {
	if bucket, err = s3.CleanLocation(q.Bucket); err == nil && q.Group == 0 {
		err = errs.E("", errs.Invalid, "group 0 has no objects", nil)
	}
	if err != nil {
		return "", err
	}
	return bucket, s.leading(ctx, q.Group, func(*host, kv.View) error { return nil })
}

func (s *Server) claimBucket(ctx context.Context, q *meta.BucketCall) (*meta.Empty, error) {
	return s.bucketCall(ctx, q, (*maintenance.ObjectCollector).TakeOver)
}

func (s *Server) checkOwner(ctx context.Context, q *meta.BucketCall) (*meta.Empty, error) {
	return s.bucketCall(ctx, q, (*maintenance.ObjectCollector).CheckOwner)
}

// acquireBucket fails if another cluster owns the group's objects in a bucket.
func (s *Server) acquireBucket(ctx context.Context, q *meta.BucketCall) error {
	_, err := s.bucketCall(ctx, q, (*maintenance.ObjectCollector).Acquire)
	return err
}
