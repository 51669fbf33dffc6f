package server

import (
	"context"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/s3"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// tierService sets the policy for cold blocks, and answers for them and for their buckets.
type tierService struct{ replicas *replicaSet }

func (s *tierService) setTiers(ctx context.Context, q *meta.TiersCall) (*meta.Empty, error) {
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	policy, err := read(h.view, func(v kv.View) (meta.TierPolicy, error) {
		d, err := state.LoadDrive(v, q.Drive)
		if err != nil {
			return meta.TierPolicy{}, err
		}
		drives, err := state.TieredDrives(v)
		return drives[d.Layer].Policy, err
	})
	if err != nil {
		return nil, err
	}
	if h.clusterVersion() < meta.GateTiers {
		return nil, errOldCluster("erasure coding and the S3 tier need", meta.GateTiers)
	}
	if policy, err = changePolicy(policy, q); err != nil {
		return nil, err
	}
	w, err := h.workerWithMap(ctx, true)
	if err != nil {
		return nil, err
	}
	if q.Erasure != nil && policy.Erasure.Valid() {
		if err := maintenance.CheckScheme(&w.Map, policy.Erasure); err != nil {
			return nil, err
		}
		if err := w.CheckServers(ctx, ""); err != nil {
			return nil, err
		}
	}
	if q.Bucket != nil && policy.Bucket != "" {
		if err := w.CheckServers(ctx, policy.Bucket); err != nil {
			return nil, err
		}
		call := &meta.BucketCall{Group: q.Group, Bucket: policy.Bucket}
		if _, err := s.bucketCall(ctx, call, (*maintenance.ObjectCollector).Acquire); err != nil { // another cluster may own it
			return nil, err
		}
	}
	return s.replicas.inGroup(ctx, q.Group, &state.SetTiers{Drive: q.Drive, Policy: policy})
}

func changePolicy(p meta.TierPolicy, q *meta.TiersCall) (_ meta.TierPolicy, err error) {
	if q.Erasure != nil {
		p.Erasure = *q.Erasure
	}
	if q.ColdAfter != nil {
		p.ColdAfter = *q.ColdAfter
	}
	if q.TierAfter != nil {
		p.TierAfter = *q.TierAfter
	}
	if q.Bucket != nil {
		if p.Bucket = *q.Bucket; p.Bucket != "" {
			if p.Bucket, err = s3.CleanLocation(p.Bucket); err != nil {
				return p, err
			}
		}
	}
	invalid := func(problem, hint string) error { return errs.E("", errs.Invalid, problem, nil).WithHint(hint) }
	switch coded := p.Erasure.Valid(); {
	case p.ColdAfter < 0 || p.TierAfter < 0 || !coded && p.Erasure != erasure.Scheme{}:
		err = invalid("invalid tier policy", "see `agentdrive drive set --help`")
	case q.TierAfter != nil && p.Bucket == "":
		err = invalid("--tier-after has no effect without an S3 tier", "add --tier s3://BUCKET/PREFIX")
	case q.ColdAfter != nil && !coded && (p.Bucket == "" || p.TierAfter != 0):
		err = invalid("--cold-after has no effect without erasure coding", "add --erasure, or use --tier-after for an S3 tier")
	case coded && p.Bucket != "" && p.BucketAge() < p.ErasureAge():
		err = invalid(fmt.Sprintf("blocks would move to S3 after %v, before they are erasure coded after %v",
			p.BucketAge(), p.ErasureAge()), "raise --tier-after, or lower --cold-after")
	}
	if p.Bucket == "" {
		p.TierAfter = 0
	}
	return p, err
}

// locate also answers for a freed block, which readers may need until it is deleted.
func (s *tierService) locate(ctx context.Context, q *meta.LocateCall) (*meta.LocateReply, error) {
	var rec tree.BlockRec
	var service chunk.Service
	err := s.replicas.confirmed(ctx, q.Group)(func(v kv.View) (err error) {
		if rec, _, err = tree.Block(v, q.Block); err == nil && rec.Source() != nil {
			service, err = state.ServiceOf(v, meta.DriveID(rec.Source().Mirror))
		}
		return err
	})
	if err != nil || rec.Cold == nil {
		return &meta.LocateReply{}, err
	}
	if rec.Cold.Encryption != nil && !q.Decrypts {
		return nil, errs.E("block.locate", errs.Version, "the block is encrypted; upgrade this chunk server", nil)
	}
	if rec.Cold.Source != nil && !q.ReadsSources || service != (chunk.Service{}) && !q.KnowsServices {
		return nil, errs.E("block.locate", errs.Version, "the block is in an imported bucket; upgrade this chunk server", nil)
	}
	view, err := s.replicas.clusterMap(ctx, &meta.MapCall{})
	if err != nil {
		return nil, err
	}
	if view.Epoch() < rec.Epoch {
		return nil, errs.E("block.locate", errs.Unavailable, "this server's cluster map is behind", nil)
	}
	b := view.ColdBlock(q.Group, q.Block, rec.Len, *rec.Cold)
	b.Service = service
	return &meta.LocateReply{Cold: &b}, nil
}

// bucketAction is a method of maintenance.ObjectCollector.
type bucketAction func(*maintenance.ObjectCollector, context.Context, *maintenance.Worker, string) error

// bucketCall runs a call about a bucket on the leader of a drive group. Its errors are
// errs.Unavailable only if another leader may do better, because the caller retries them.
func (s *tierService) bucketCall(ctx context.Context, q *meta.BucketCall, fn bucketAction) (*meta.Empty, error) {
	bucket, err := s3.CleanLocation(q.Bucket)
	if err != nil {
		return nil, err
	} else if q.Group == 0 {
		return nil, errs.E("", errs.Invalid, "group 0 has no objects", nil)
	}
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	w, err := h.workerWithMap(ctx, true)
	if err != nil {
		return nil, err
	}
	err = fn(h.loops.Collector, ctx, w, bucket)
	if errs.Is(err, errs.Unavailable) {
		err = errs.E("", errs.Refused, "cannot use "+bucket, err).
			WithHint("check the location, the S3 service and the chunk servers' AWS variables")
	}
	return &meta.Empty{}, err
}

func (s *tierService) claimBucket(ctx context.Context, q *meta.BucketCall) (*meta.Empty, error) {
	return s.bucketCall(ctx, q, (*maintenance.ObjectCollector).TakeOver)
}

func (s *tierService) checkOwner(ctx context.Context, q *meta.BucketCall) (*meta.Empty, error) {
	return s.bucketCall(ctx, q, (*maintenance.ObjectCollector).CheckOwner)
}
