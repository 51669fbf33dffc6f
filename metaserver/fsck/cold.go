package fsck

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// checkCold is checkBlock for a block that is erasure coded or in S3.
func (g *groupChecker) checkCold(ctx context.Context, id chunk.BlockID, rec tree.BlockRec) (lost bool, err error) {
	var bad []chunk.ServerID
	switch {
	case rec.Source() != nil:
		lost = g.objectLost(ctx, id, rec, rec.Source().Location)
	case rec.Cold.InS3():
		lost = g.objectLost(ctx, id, rec, rec.Cold.Bucket)
	default:
		bad, lost = g.readShards(ctx, id, rec)
	}
	if !lost && len(bad) == 0 {
		return false, nil
	}
	now, err := g.current(ctx, id)
	switch {
	case now == nil || err != nil:
		return false, err
	case !reflect.DeepEqual(now.Cold, rec.Cold):
		return g.checkAgain(ctx, id, *now)
	case lost:
		return true, nil
	}
	for _, server := range bad {
		if slices.Contains(rec.Missing, server) || slices.Contains(now.Missing, server) {
			g.mu.Lock()
			g.summary.PendingCopies++
			g.mu.Unlock()
			continue
		}
		f := Finding{Kind: BadCopy, Detail: fmt.Sprintf("a shard of block %v is missing or corrupt on chunk server %d", id, server)}
		if err == nil {
			err = g.reportRepairable(f, action{Block: id, Server: server, Group: g.id})
		}
	}
	return false, err
}

// readShards returns the servers whose shards are missing or corrupt.
func (g *groupChecker) readShards(ctx context.Context, id chunk.BlockID, rec tree.BlockRec) (bad []chunk.ServerID, lost bool) {
	scheme, intact := rec.Cold.Scheme, 0
	shards, pieces := make([][]byte, scheme.Shards()), rec.Pieces(id, g.cluster.Map())
	for _, piece := range pieces {
		err := g.ask(ctx, piece.Server, func(ctx context.Context, c *chunkclient.Client) error {
			if g.Quick {
				return g.exists(ctx, c, piece.ID)
			}
			b, err := c.Fetch(ctx, g.cluster.Grant(chunk.RightRead), piece.ID)
			shards[rec.Cold.ShardOn(piece.Server)] = b.Data
			return err
		})
		if err == nil {
			intact++
		} else if !errors.Is(err, errUnchecked) {
			bad = append(bad, piece.Server)
		}
	}
	if g.Quick || intact < int(scheme.Data) {
		return bad, len(pieces)-len(bad) < int(scheme.Data)
	}
	return bad, !shardsAgree(shards, rec)
}

// shardsAgree reports whether shards that pass their own checksums are those of the block.
func shardsAgree(shards [][]byte, rec tree.BlockRec) bool {
	scheme := rec.Cold.Scheme
	if scheme.Recover(shards) != nil {
		return false
	}
	data := bytes.Join(shards[:scheme.Data], nil)
	if len(data) < int(rec.Len) || !slices.Equal(chunk.Sums(data[:rec.Len]), rec.Cold.Sums) {
		return false
	}
	want, err := scheme.Split(data[:rec.Len])
	return err == nil && slices.EqualFunc(shards, want, func(got, want []byte) bool { return got == nil || bytes.Equal(got, want) })
}

// askBucket makes a request of the chunk servers in turn, beginning with the n-th,
// until one reaches the bucket. If none does, it reports that once.
func (c *checker) askBucket(ctx context.Context, bucket string, n int, request func(context.Context, *chunkclient.Client) error) (chunk.ServerID, error) {
	var failure error
	servers := c.cluster.ChunkServers()
	for i := range servers {
		server := servers[(n+i)%len(servers)]
		c.mu.Lock()
		skip := c.down[server] || c.unreachable[bucket]
		c.mu.Unlock()
		if skip {
			continue
		}
		failure = c.cluster.AtChunkServer(ctx, server, request)
		if failure == nil || errs.Is(failure, errs.NotExist) || errs.Is(failure, errs.Corrupt) {
			return server, failure
		}
	}
	c.mu.Lock()
	reported := c.unreachable[bucket]
	c.unreachable[bucket] = true
	c.mu.Unlock()
	if !reported && ctx.Err() == nil {
		c.report(Finding{Kind: Unchecked, Detail: fmt.Sprintf("%s: %v", bucket, cmp.Or(failure, errors.New("no chunk server answers")))})
	}
	return 0, errUnchecked
}

// objectLost reads a block from S3, or only its last byte for a quick check. The
// chunk server verifies what it reads. A block in a user's bucket has no checksums, so
// one byte shows all that can be shown: that the imported version is still there.
func (g *groupChecker) objectLost(ctx context.Context, id chunk.BlockID, rec tree.BlockRec, bucket string) bool {
	from := uint32(0)
	if g.Quick || rec.Source() != nil {
		from = rec.Len - 1
	}
	_, err := g.askBucket(ctx, bucket, int(id[0]), func(ctx context.Context, c *chunkclient.Client) error {
		_, err := chunk.Get(ctx, c, g.cluster.GroupGrant(g.id, chunk.RightRead), id, from, rec.Len-from)
		return err
	})
	return err != nil && !errors.Is(err, errUnchecked)
}

// findLeakedObjects is findLeaks for the buckets that the group uses.
func (g *groupChecker) findLeakedObjects(ctx context.Context) error {
	drives, err := state.TieredDrives(g.view)
	if err != nil {
		return err
	}
	for _, d := range drives {
		g.buckets[d.Policy.Bucket] = true
	}
	delete(g.buckets, "")
	for _, bucket := range slices.Sorted(maps.Keys(g.buckets)) {
		if !g.owns(ctx, bucket) {
			continue
		}
		for after, more := (chunk.BlockID{}), true; more; {
			page, _ := g.listObjects(ctx, bucket, after)
			if err := g.reportLeakedObjects(ctx, bucket, after, page); err != nil {
				return err
			}
			if more = len(page) == chunk.MaxPerCall; more {
				after = page[len(page)-1].ID
			}
		}
	}
	return ctx.Err()
}

// checkOwner fails unless the group's leader may delete in the bucket now.
func checkOwner(ctx context.Context, cluster *snapshot.Cluster, group uint32, bucket string) error {
	return cluster.Call(ctx, group, meta.CallCheckOwner, &meta.BucketCall{Group: group, Bucket: bucket}, &meta.Empty{})
}

// owns reports a bucket whose unknown objects may be another cluster's.
func (g *groupChecker) owns(ctx context.Context, bucket string) bool {
	if g.unreachable[bucket] {
		return false
	}
	err := checkOwner(ctx, g.cluster, g.id, bucket)
	if err == nil || errs.Is(err, errs.Again) { // it only must not delete yet
		return true
	}
	g.report(Finding{Kind: Unchecked, Detail: fmt.Sprintf("group %d: leaked objects are not looked for: %v", g.id, err)})
	return false
}

// listObjects returns nothing if the bucket has been reported as unreachable.
func (g *groupChecker) listObjects(ctx context.Context, bucket string, after chunk.BlockID) (page []chunk.Info, from chunk.ServerID) {
	from, _ = g.askBucket(ctx, bucket, 0, func(ctx context.Context, c *chunkclient.Client) (err error) {
		page, err = c.ListObjects(ctx, g.cluster.GroupGrant(g.id, chunk.RightRead), bucket, after)
		return err
	})
	return page, from
}

func (g *groupChecker) reportLeakedObjects(ctx context.Context, bucket string, after chunk.BlockID, page []chunk.Info) error {
	var unknown []chunk.Info
	for _, object := range page {
		g.stored.Add(chunk.MaxBlock)
		if known, err := tree.PieceKnown(g.view, 0, object.ID); err != nil {
			return err
		} else if !known {
			unknown = append(unknown, object)
		}
	}
	if len(unknown) == 0 {
		return nil
	}
	statuses, err := g.inspect(ctx, 0, unknown...)
	page, server := g.listObjects(ctx, bucket, after) // the cluster may have deleted some meanwhile
	for i, status := range statuses {
		if status.Record == nil && !status.Pending && slices.Contains(page, unknown[i]) {
			g.leaked.Add(chunk.MaxBlock)
			f := Finding{Kind: LeakedBlock, Detail: fmt.Sprintf("object %v in %s", unknown[i].ID, bucket)}
			if err == nil {
				err = g.reportRepairable(f, action{Block: unknown[i].ID, Server: server, Group: g.id, Bucket: bucket})
			}
		}
	}
	return err
}

// rebuildShard does nothing if the shard is no longer the server's.
func rebuildShard(ctx context.Context, cluster *snapshot.Cluster, c *chunkclient.Client, a action) error {
	var reply meta.LocateReply
	err := cluster.Call(ctx, a.Group, meta.CallLocate, &meta.LocateCall{Group: a.Group, Block: a.Block, Decrypts: true, ReadsSources: true, KnowsServices: true}, &reply)
	if err != nil || reply.Cold == nil || reply.Cold.Layout.ShardOn(a.Server) < 0 {
		return err
	}
	return c.RebuildShard(ctx, cluster.Grant(chunk.RightRead|chunk.RightWrite), *reply.Cold, reply.Cold.Layout.ShardOn(a.Server))
}
