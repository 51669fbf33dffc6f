package server

import (
	"context"
	"fmt"
	"slices"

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

func (s *Server) setTiers(ctx context.Context, q *meta.TiersCall) (*meta.Empty, error) {
	var m *maintainer
	var policy meta.TierPolicy
	err := s.leading(ctx, q.Group, func(h *host, v kv.View) error {
		m = newMaintainer(s, h)
		d, err := state.LoadDrive(v, q.Drive)
		if err != nil {
			return err
		}
		drives, err := state.TieredDrives(v)
		policy = drives[d.Layer].Policy
		return err
	})
	if err != nil {
		return nil, err
	}
	if m.h.clusterVersion() < meta.ClusterV2 {
		return nil, errs.E("", errs.Version, "erasure coding and the S3 tier need cluster version 2", nil).WithHint("upgrade and start all metadata servers")
	}
	if policy, err = changePolicy(policy, q); err != nil {
		return nil, err
	}
	if err := m.RefreshMap(ctx, true); err != nil {
		return nil, err
	}
	if q.Erasure != nil && policy.Erasure.Valid() {
		if err := maintenance.CheckScheme(&m.Map, policy.Erasure); err != nil {
			return nil, err
		}
		if err := m.CheckServers(ctx, ""); err != nil {
			return nil, err
		}
	}
	if q.Bucket != nil && policy.Bucket != "" {
		if err := m.CheckServers(ctx, policy.Bucket); err != nil {
			return nil, err
		}
		if err := s.acquireBucket(ctx, &meta.BucketCall{Group: q.Group, Bucket: policy.Bucket}); err != nil {
			return nil, err
		}
	}
	return s.inGroup(ctx, q.Group, &state.SetTiers{Drive: q.Drive, Policy: policy})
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

// checkSchemesWithout refuses to drain a server that a drive's erasure scheme needs.
func (m *maintainer) checkSchemesWithout(ctx context.Context, id chunk.ServerID) error {
	if m.Map.Epoch() == 0 || m.Map.StateOf(meta.ChunkRef(id)) != meta.ServerActive {
		return nil
	}
	active := m.Map.Placements[m.Map.Epoch()-1].Servers
	others := slices.DeleteFunc(slices.Clone(active), func(s meta.ServerInfo) bool { return s.ID == id })
	after := &meta.MapReply{PGs: m.Map.PGs, Placements: []meta.PlacementInfo{{Servers: others}}}
	checked := map[erasure.Scheme]bool{{}: true}
	for group := uint32(1); group <= uint32(m.Map.Groups); group++ {
		drives, err := m.s.groupDrives(ctx, group)
		if err != nil {
			return err
		}
		for _, d := range drives {
			if d.Tiers == nil {
				continue
			}
			if scheme := d.Tiers.Policy.Erasure; !checked[scheme] && len(others) < len(active) {
				if err := maintenance.CheckScheme(after, scheme); err != nil {
					return errs.E("", errs.Refused, fmt.Sprintf("drive %q needs %s", d.Name, meta.ChunkRef(id)), err).
						WithHint("add another chunk server first, or change the drive's --erasure")
				}
				checked[scheme] = true
			}
		}
	}
	return nil
}

// locate also answers for a freed block, which readers may need until it is deleted.
func (s *Server) locate(ctx context.Context, q *meta.LocateCall) (*meta.LocateReply, error) {
	var rec tree.BlockRec
	err := s.leading(ctx, q.Group, func(_ *host, v kv.View) (err error) {
		rec, _, err = tree.Block(v, q.Block)
		return err
	})
	if err != nil || rec.Cold == nil {
		return &meta.LocateReply{}, err
	}
	if rec.Cold.Encryption != nil && !q.Decrypts {
		return nil, errs.E("block.locate", errs.Version, "the block is encrypted; upgrade this chunk server", nil)
	}
	view, err := s.clusterMap(ctx, &meta.MapCall{})
	if err != nil {
		return nil, err
	}
	if view.Epoch() < rec.Epoch {
		return nil, errs.E("block.locate", errs.Unavailable, "this server's cluster map is behind", nil)
	}
	b := view.ColdBlock(q.Group, q.Block, rec.Len, *rec.Cold)
	return &meta.LocateReply{Cold: &b}, nil
}
