package server

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/s3"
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
	if err := m.refreshMap(ctx, true); err != nil {
		return nil, err
	}
	if q.Erasure != nil && policy.Erasure.Valid() {
		if err := carries(&m.view, policy.Erasure); err != nil {
			return nil, err
		}
		if err := m.checkServers(ctx, ""); err != nil {
			return nil, err
		}
	}
	if q.Bucket != nil && policy.Bucket != "" {
		if err := m.checkServers(ctx, policy.Bucket); err != nil {
			return nil, err
		}
		if err := s.acquireBucket(ctx, &meta.BucketCall{Group: q.Group, Bucket: policy.Bucket}); err != nil {
			return nil, err
		}
	}
	return s.inGroup(ctx, q.Group, &state.SetTiers{Drive: q.Drive, Policy: policy})
}

// acquireBucket fails if another cluster owns the group's objects in a bucket.
func (s *Server) acquireBucket(ctx context.Context, q *meta.BucketCall) error {
	_, err := s.bucketCall(ctx, q, func(c *objectCollector, via *relays, bucket string) error {
		inUse, err := c.tierer.bucketsInUse()
		if err != nil {
			return err
		}
		if slices.Contains(inUse, bucket) {
			return c.owner.check(ctx, via, bucket, false)
		}
		return c.owner.checkNew(ctx, via, bucket)
	})
	return err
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

// carries fails unless the active chunk servers can hold a scheme's shards.
func carries(view *meta.MapReply, scheme erasure.Scheme) error {
	for pg := range view.PGs {
		if n := len(view.ShardServers(pg, scheme)); n < scheme.Shards() {
			return errs.E("", errs.Refused, tooFewServers(scheme, n), nil).WithHint("add chunk servers, or choose a scheme with fewer data shards")
		}
	}
	return nil
}

func tooFewServers(scheme erasure.Scheme, usable int) string {
	return fmt.Sprintf("erasure coding %v needs %d active chunk servers, at most %d in one zone, rack or host, but only %d qualify",
		scheme, scheme.Shards(), scheme.Parity, usable)
}

// checkSchemesWithout refuses to drain a server that a drive's erasure scheme needs.
func (m *maintainer) checkSchemesWithout(id chunk.ServerID) error {
	if m.view.Epoch() == 0 || m.view.StateOf(meta.ChunkRef(id)) != meta.ServerActive {
		return nil
	}
	active := m.view.Placements[m.view.Epoch()-1].Servers
	others := slices.DeleteFunc(slices.Clone(active), func(s meta.ServerInfo) bool { return s.ID == id })
	after := &meta.MapReply{PGs: m.view.PGs, Placements: []meta.PlacementInfo{{Servers: others}}}
	checked := map[erasure.Scheme]bool{{}: true}
	for _, h := range m.s.hosts[1:] {
		drives, err := newMaintainer(m.s, h).tieredDrives()
		if err != nil {
			return err
		}
		for _, d := range drives {
			if scheme := d.Policy.Erasure; !checked[scheme] && len(others) < len(active) {
				if err := carries(after, scheme); err != nil {
					return errs.E("", errs.Refused, fmt.Sprintf("drive %q needs %s", d.Name, meta.ChunkRef(id)), err).
						WithHint("add another chunk server first, or change the drive's --erasure")
				}
				checked[scheme] = true
			}
		}
	}
	return nil
}

func (m *maintainer) tieredDrives() (drives map[meta.LayerID]state.TieredDrive, err error) {
	err = m.withView(func(v kv.View) (err error) {
		drives, err = state.TieredDrives(v)
		return err
	})
	return drives, err
}

// call is ask for concurrent use, with its own timeout.
func (m *maintainer) call(ctx context.Context, id chunk.ServerID, timeout time.Duration, fn func(context.Context, *chunkclient.Client) error) error {
	c, err := m.s.chunks.Client(id)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return fn(ctx, c)
}

// checkBucket asks chunk servers at once whether they can read a bucket.
func (m *maintainer) checkBucket(ctx context.Context, servers []chunk.ServerID, bucket string) []error {
	results := make([]error, len(servers))
	var wg sync.WaitGroup
	for i, id := range servers {
		wg.Go(func() {
			results[i] = m.call(ctx, id, callTimeout/2, func(ctx context.Context, c *chunkclient.Client) error {
				return c.CheckBucket(ctx, m.grant(chunk.RightRead), bucket)
			})
		})
	}
	wg.Wait()
	return results
}

// checkServers makes sure that all chunk servers in use can serve cold blocks, also
// from the bucket if there is one. Its errors are never errs.Unavailable, which the
// caller would retry.
func (m *maintainer) checkServers(ctx context.Context, bucket string) error {
	var servers []chunk.ServerID
	for _, s := range m.view.ChunkServers {
		if m.view.StateOf(meta.ChunkRef(s.ID)) != meta.ServerOut {
			servers = append(servers, s.ID)
		}
	}
	for i, err := range m.checkBucket(ctx, servers, "") {
		if errs.Is(err, errs.Unsupported) {
			return errs.E("", errs.Version, meta.ChunkRef(servers[i]).String()+" is too old for cold blocks", nil).WithHint("upgrade all chunk servers first")
		} else if err != nil {
			return errs.E("", errs.Refused, meta.ChunkRef(servers[i]).String()+" does not answer", err).WithHint("start it first")
		}
	}
	if bucket == "" || len(servers) == 0 {
		return nil
	}
	results := []error{m.call(ctx, servers[0], callTimeout/2, func(ctx context.Context, c *chunkclient.Client) error {
		return c.PrepareBucket(ctx, m.grant(chunk.RightWrite), bucket)
	})}
	if results[0] == nil {
		results = m.checkBucket(ctx, servers, bucket)
	}
	for i, err := range results {
		if err != nil {
			return errs.E("", errs.Refused, fmt.Sprintf("%s cannot use %s", meta.ChunkRef(servers[i]), bucket), err).
				WithHint("create the bucket, and start every chunk server with the same AWS_ACCESS_KEY_ID, " +
					"AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL")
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
