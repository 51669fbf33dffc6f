package maintenance

import (
	"context"
	"fmt"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// CheckScheme fails unless the active chunk servers can hold a scheme's shards.
func CheckScheme(view *meta.MapReply, scheme erasure.Scheme) error {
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

// TieredDrives returns the group's drives that have had a tier policy.
func (m *Worker) TieredDrives() (drives map[meta.LayerID]state.TieredDrive, err error) {
	err = m.Read(func(v kv.View) (err error) {
		drives, err = state.TieredDrives(v)
		return err
	})
	return drives, err
}

// checkBucket asks chunk servers at once whether they can read a bucket.
func (m *Worker) checkBucket(ctx context.Context, servers []chunk.ServerID, bucket string) []error {
	results := make([]error, len(servers))
	var wg sync.WaitGroup
	for i, id := range servers {
		wg.Go(func() {
			results[i] = m.call(ctx, id, callTimeout/2, func(ctx context.Context, c *chunkclient.Client) error {
				return c.CheckBucket(ctx, m.Grant(chunk.RightRead), bucket)
			})
		})
	}
	wg.Wait()
	return results
}

// CheckSource makes sure that the chunk servers which answer can read from a user's bucket. It adds the request's grant.
func (m *Worker) CheckSource(ctx context.Context, request chunkclient.ServiceRequest) error {
	request.Grant = m.Grant(chunk.RightRead)
	servers := m.Probe(ctx)
	if len(servers) == 0 {
		return errs.E("", errs.Refused, "no chunk server answers", nil).WithHint("check `agentdrive status`")
	}
	for id := range servers {
		err := m.call(ctx, id, callTimeout/2, func(ctx context.Context, c *chunkclient.Client) error { return c.CheckService(ctx, request) })
		switch {
		case errs.Is(err, errs.Unsupported):
			return errs.E("", errs.Version, meta.ChunkRef(id).String()+" is too old for this bucket", nil).WithHint("upgrade all chunk servers first")
		case errs.Is(err, errs.Invalid):
			return errs.E("", errs.Invalid, meta.ChunkRef(id).String(), err).WithHint("name the drive's service once, with `agentdrive drive refresh DRIVE --endpoint URL`")
		case err != nil:
			return errs.E("", errs.Refused, fmt.Sprintf("%s cannot read %s", meta.ChunkRef(id), request.Source.Location), err).
				WithHint("every chunk server must reach the endpoint, and have credentials that allow s3:GetObject and s3:GetObjectVersion: " +
					"in the profile that --profile names, or else in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
		}
	}
	return nil
}

// CheckServers makes sure that all chunk servers in use can serve cold blocks, also
// from the bucket if there is one. Its errors are never errs.Unavailable, which the
// caller would retry.
func (m *Worker) CheckServers(ctx context.Context, bucket string) error {
	var servers []chunk.ServerID
	for _, s := range m.Map.ChunkServers {
		if m.Map.StateOf(meta.ChunkRef(s.ID)) != meta.ServerOut {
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
		return c.PrepareBucket(ctx, m.Grant(chunk.RightWrite), bucket)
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

// checkEncryption fails if the group or one of the chunk servers is too old for encrypted objects.
func (m *Worker) checkEncryption(ctx context.Context, servers []chunk.ServerID) error {
	if m.Group.ClusterVersion() < meta.GateEncryptedObjects {
		return errs.E("", errs.Version, "encrypted objects need cluster version 3; upgrade all metadata servers", nil)
	}
	for _, id := range servers {
		err := m.call(ctx, id, statusTimeout, func(ctx context.Context, c *chunkclient.Client) error { return c.CheckDecrypts(ctx) })
		if errs.Is(err, errs.Unsupported) {
			return errs.E("", errs.Version, meta.ChunkRef(id).String()+" is too old for encrypted objects; upgrade it", nil)
		}
	}
	return nil
}
