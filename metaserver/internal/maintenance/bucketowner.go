package maintenance

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// keptTokens is how many earlier tokens a claim keeps, for the delayed upload of a
// deposed leader.
const keptTokens = 8

// bucketOwner proves that this cluster, and not a copy of it or another with the same
// ID, owns a group's objects in a bucket.
//
// The owner keeps a random token in the bucket, and commits each token before it
// uploads it. Whoever finds a token that it has not committed is not the owner. The
// owner replaces its token periodically, which locks out the copies made before. A copy
// made while the cluster was stopped has the latest token, but is told by its directories.
type bucketOwner struct {
	group Group
	mu    sync.Mutex // held across a whole check or renewal
}

func notOwner(bucket, why string) error {
	return errs.E("", errs.Mismatch, fmt.Sprintf("this cluster does not own %s: %s", bucket, why), nil).
		WithHint("use another prefix; if the other cluster is gone for good, run `agentdrive cluster claim " + bucket + "`")
}

// bucketState is a group's claim to a bucket, and the tokens that are there.
type bucketState struct {
	claim  state.ClaimBucket
	tokens []string
}

func (o *bucketOwner) read(ctx context.Context, via *relays, bucket string) (b bucketState, err error) {
	if via.m.Map.Formation.IsZero() || o.group.ClusterVersion() < meta.GateOwnership {
		return b, errs.E("", errs.Version, "the S3 tier needs cluster version 3", nil).WithHint("upgrade and start all metadata servers")
	}
	if b.tokens, err = via.owners(ctx, bucket, "", nil); err != nil {
		return b, err
	}
	// A deposed leader would take the token of its successor for a stranger's.
	if err := o.group.Confirm(ctx, 0); err != nil {
		return b, err
	}
	err = via.m.Read(func(v kv.View) (err error) {
		b.claim, err = state.BucketClaim(v, bucket)
		return err
	})
	b.claim.Bucket = bucket
	return b, err
}

// checkTokens fails with errs.Mismatch if the bucket has a token of another cluster.
func (b bucketState) checkTokens(own incarnation.ID) error {
	for _, token := range b.tokens {
		if slices.Contains(b.claim.Tokens, token) {
			continue
		}
		var other incarnation.ID
		if text, _, _ := strings.Cut(token, "-"); other.UnmarshalText([]byte(text)) == nil && other != own {
			return notOwner(b.claim.Bucket, other.Describe()+" does")
		}
		return notOwner(b.claim.Bucket, "another copy of this cluster has used it since")
	}
	return nil
}

// verify fails with errs.Mismatch if another cluster may own the bucket.
func (o *bucketOwner) verify(ctx context.Context, via *relays, bucket string) (bucketState, error) {
	b, err := o.read(ctx, via, bucket)
	if err == nil {
		err = b.checkTokens(via.m.Map.Formation)
	}
	original := func(d meta.Directory) bool {
		if len(b.claim.Tokens) == 0 { // an earlier release has left no claim
			return !d.Copied
		}
		return slices.Contains(b.claim.Directories, d.ID^d.Device) || slices.Contains(b.claim.Directories, d.ID)
	}
	if c := via.m.Cluster; err != nil || original(c.Directory()) || slices.ContainsFunc(c.Directories(ctx), original) {
		return b, err
	}
	if len(b.claim.Tokens) == 0 {
		if objects, err := via.listObjects(ctx, bucket, chunk.BlockID{}); len(objects) == 0 {
			return b, err
		}
	}
	return b, notOwner(bucket, "its metadata directories are copies or on other disks, and the original may still need the objects")
}

// replaceToken commits a new token, and puts it in place of those of b.
func (o *bucketOwner) replaceToken(ctx context.Context, via *relays, b bucketState) (err error) {
	own := via.m.Map.Formation
	token := own.String() + "-" + rand.Text()
	old := len(b.claim.Tokens) - keptTokens
	kept := []string{}
	for i, t := range b.claim.Tokens {
		if i >= old || slices.Contains(b.tokens, t) {
			kept = append(kept, t)
		}
	}
	b.claim.Tokens, b.claim.Directories = append(kept, token), nil
	for _, d := range via.m.Cluster.Directories(ctx) {
		if o.group.ClusterVersion() >= meta.GateOwnerDevices { // an older leader does not know the device
			d.ID ^= d.Device
		}
		b.claim.Directories = append(b.claim.Directories, d.ID)
	}
	if err := o.group.Submit(ctx, &b.claim); err != nil {
		return err
	}
	// Of two copies that do this at once, at least one sees the other's token.
	if b.tokens, err = via.owners(ctx, b.claim.Bucket, token, b.tokens); err != nil {
		return err
	}
	return b.checkTokens(own)
}

// check verifies the ownership, and makes the first claim to a bucket that nobody owns.
// With renew, it also replaces the token.
func (o *bucketOwner) check(ctx context.Context, via *relays, bucket string, renew bool) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	b, err := o.verify(ctx, via, bucket)
	if err != nil || !renew && len(b.tokens) > 0 {
		return err
	}
	if len(b.tokens) > 1 { // no more are added while deleting them fails
		if _, err := via.owners(ctx, bucket, "", b.tokens[1:]); err != nil {
			return err
		}
	}
	return o.replaceToken(ctx, via, b)
}

// checkNew is check for a bucket that the group has not used so far. Objects without
// a token belong to a cluster of an earlier release.
func (o *bucketOwner) checkNew(ctx context.Context, via *relays, bucket string) error {
	o.mu.Lock()
	b, err := o.verify(ctx, via, bucket)
	o.mu.Unlock()
	if err == nil && len(b.claim.Tokens) == 0 {
		var objects []chunk.Info
		if objects, err = via.listObjects(ctx, bucket, chunk.BlockID{}); len(objects) > 0 {
			err = notOwner(bucket, "it holds objects of another cluster with the same ID")
		}
	}
	if err != nil {
		return err
	}
	return o.check(ctx, via, bucket, false)
}

// takeOver makes this cluster the owner, whoever it was before.
func (o *bucketOwner) takeOver(ctx context.Context, via *relays, bucket string) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	b, err := o.read(ctx, via, bucket)
	if err != nil {
		return err
	}
	return o.replaceToken(ctx, via, b)
}
