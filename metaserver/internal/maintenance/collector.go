package maintenance

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// deleteBatch is small, because some services delete one object for each request.
const deleteBatch = 64

// ObjectCollector keeps up a group's ownership of its buckets, and deletes the
// discarded objects in those that it owns.
type ObjectCollector struct {
	m      *Worker
	owner  *bucketOwner
	tierer *Tierer
	// renewFrom is the monotonic time from which this process replaces tokens. A
	// running original does so first, and so locks out a copy that has just started.
	renewFrom int64
	after     chunk.BlockID // where deleting continues

	mu      sync.Mutex // guards the fields below; leaf
	term    uint64
	buckets map[string]ownership
}

// ownership is the result of the last check of a bucket.
type ownership struct {
	err     error
	renewed bool  // by this leader
	due     int64 // monotonic time of the next check
}

// NewObjectCollector returns a collector for the buckets that t writes to.
func NewObjectCollector(t *Tierer) *ObjectCollector {
	return &ObjectCollector{
		m: NewWorker(t.m.Env), owner: t.owner, tierer: t,
		renewFrom: t.m.Clock.Mono() + int64(t.m.FreeGrace)*3/2,
	}
}

// currentLocked returns the results of this leader term.
func (c *ObjectCollector) currentLocked() map[string]ownership {
	if term, _ := c.m.Group.IsLeading(); term != c.term || c.buckets == nil {
		c.term, c.buckets = term, map[string]ownership{}
	}
	return c.buckets
}

func (c *ObjectCollector) current() map[string]ownership {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.currentLocked())
}

// record stores the result of a check, and schedules the next.
func (c *ObjectCollector) record(bucket string, err error, renewed bool) {
	o := ownership{err: err, renewed: renewed && err == nil, due: c.m.Clock.Mono() + int64(c.m.FreeGrace)}
	if err != nil && !errs.Is(err, errs.Mismatch) {
		o.due = c.m.Clock.Mono() + int64(rebalanceRetry)
	} else if !renewed {
		o.due = min(o.due, c.renewFrom)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.currentLocked()[bucket] = o
}

// Owners reports the buckets that have been checked.
func (c *ObjectCollector) Owners() map[string]meta.BucketOwner {
	owners := map[string]meta.BucketOwner{}
	for bucket, o := range c.current() {
		if o.err == nil {
			owners[bucket] = meta.BucketOwner{}
		} else if errs.Is(o.err, errs.Mismatch) {
			owners[bucket] = meta.BucketOwner{Other: o.err.Error()}
		} else if !errs.Is(o.err, errs.Version) { // status names the servers that are too old
			owners[bucket] = meta.BucketOwner{Failure: o.err.Error()}
		}
	}
	return owners
}

// Pass checks the buckets that are due, and deletes a page of discarded objects.
func (c *ObjectCollector) Pass(ctx context.Context) error {
	discarded, err := c.nextDiscarded()
	if err != nil {
		return err
	}
	buckets, err := c.tierer.bucketsInUse()
	if buckets = slices.AppendSeq(buckets, maps.Keys(discarded)); err != nil || len(buckets) == 0 {
		return err
	}
	if err := c.m.RefreshMap(ctx, false); err != nil {
		return err
	}
	via, clock := &relays{m: c.m}, c.m.Clock
	var failed []error
	for _, bucket := range slices.Compact(slices.Sorted(slices.Values(buckets))) {
		if last := c.current()[bucket]; clock.Mono() >= last.due {
			renew := clock.Mono() >= c.renewFrom
			err := c.owner.check(ctx, via, bucket, renew)
			c.record(bucket, err, renew)
			if err != nil && (last.err == nil || errs.KindOf(last.err) != errs.KindOf(err)) {
				c.m.Log.Warn("not deleting objects", "group", c.m.ID, "bucket", bucket, "err", err, "hint", errs.HintOf(err))
			}
		}
		if ids := discarded[bucket]; len(ids) > 0 && c.current()[bucket].renewed {
			err := c.delete(ctx, via, bucket, ids)
			if err != nil {
				c.record(bucket, err, false)
			}
			failed = append(failed, err)
		}
	}
	return errors.Join(failed...)
}

// nextDiscarded returns the objects of the next page whose grace period is over.
func (c *ObjectCollector) nextDiscarded() (byBucket map[string][]chunk.BlockID, err error) {
	var page []tree.DiscardedObject
	err = c.m.Read(func(v kv.View) (err error) {
		page, err = tree.DiscardedObjects(v, c.after, chunk.MaxPerCall)
		return err
	})
	c.after = chunk.BlockID{}
	if len(page) == chunk.MaxPerCall {
		c.after = page[len(page)-1].ID
	}
	byBucket = map[string][]chunk.BlockID{}
	for _, o := range page {
		if o.Since < c.m.Clock.Now().Add(-c.m.FreeGrace).UnixNano() {
			byBucket[o.Bucket] = append(byBucket[o.Bucket], o.ID)
		}
	}
	return byBucket, err
}

// mayDelete fails unless this leader has renewed the ownership and still has it.
func (c *ObjectCollector) mayDelete(ctx context.Context, via *relays, bucket string) error {
	if err := c.owner.check(ctx, via, bucket, false); err != nil {
		return err
	}
	if !c.current()[bucket].renewed {
		return errs.E("", errs.Again, "the ownership of "+bucket+" has not been renewed since the last restart or election", nil).
			WithHint("try again in a minute")
	}
	return nil
}

// delete commits each batch, and stops in time for the next renewal.
func (c *ObjectCollector) delete(ctx context.Context, via *relays, bucket string, ids []chunk.BlockID) error {
	clock := c.m.Clock
	start := clock.Mono()
	for batch := range slices.Chunk(ids, deleteBatch) {
		if time.Duration(clock.Mono()-start) > callTimeout {
			return nil
		}
		if err := c.mayDelete(ctx, via, bucket); err != nil {
			return err
		}
		err := via.call(ctx, func(ctx context.Context, id chunk.ServerID, client *chunkclient.Client) error {
			if err := c.m.mayDelete(ctx, id, client); err != nil {
				return err
			}
			return client.DeleteObjects(ctx, c.m.Grant(chunk.RightDelete), bucket, batch)
		})
		if err == nil {
			err = c.m.Group.Submit(ctx, &state.ForgetObjects{IDs: batch})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Acquire fails if another cluster owns the group's objects in a bucket, and claims it
// otherwise. Like the following calls, it uses the caller's worker.
func (c *ObjectCollector) Acquire(ctx context.Context, m *Worker, bucket string) error {
	inUse, err := c.tierer.bucketsInUse()
	if err != nil {
		return err
	}
	if slices.Contains(inUse, bucket) {
		return c.owner.check(ctx, &relays{m: m}, bucket, false)
	}
	return c.owner.checkNew(ctx, &relays{m: m}, bucket)
}

// TakeOver makes this cluster the owner of a bucket, whichever cluster owned it.
func (c *ObjectCollector) TakeOver(ctx context.Context, m *Worker, bucket string) error {
	err := c.owner.takeOver(ctx, &relays{m: m}, bucket)
	if err == nil {
		c.record(bucket, nil, true)
	}
	return err
}

// CheckOwner fails unless objects in a bucket may be deleted now.
func (c *ObjectCollector) CheckOwner(ctx context.Context, m *Worker, bucket string) error {
	return c.mayDelete(ctx, &relays{m: m}, bucket)
}

// Recheck makes the next pass check every bucket, as after an election.
func (c *ObjectCollector) Recheck() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.buckets = nil
}
