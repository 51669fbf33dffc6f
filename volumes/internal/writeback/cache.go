package writeback

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"

	"agentdrive/fuseclient"
	"agentdrive/internal/rangeset"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/writelog"
)

// cache adds buffered discards to the buffered writes of a file.
type cache struct {
	file *fuseclient.File
	// changeLock orders writes, discards and punches. It is held across I/O.
	changeLock *semaphore.Weighted

	mu       sync.Mutex // guards discards; leaf
	discards discards
}

func (c *cache) read(ctx context.Context, p []byte, off uint64) error {
	c.mu.Lock()
	zeros := c.discards.within(rangeset.Range{Off: off, End: off + uint64(len(p))}) // first, as a punch removes them
	c.mu.Unlock()
	n, err := c.file.Read(ctx, p, off)
	clear(p[n:]) // the file ends at the last byte written
	for _, r := range zeros {
		clear(p[r.Off-off : r.End-off])
	}
	return err
}

// apply calls log and then buffers a change, both before the next one.
func (c *cache) apply(ctx context.Context, change writelog.Change, log func(writelog.Change)) error {
	if err := c.changeLock.Acquire(ctx, 1); err != nil {
		return err
	}
	defer c.changeLock.Release(1)
	log(change)
	update := c.discards.add
	if change.Data != nil {
		if err := c.file.Write(ctx, change.Data, change.Off); err != nil {
			return err
		}
		update = c.discards.overwrite
	}
	c.mu.Lock()
	update(rangeset.Range{Off: change.Off, End: change.Off + change.Len})
	c.mu.Unlock()
	return nil
}

func (c *cache) discardBacklog() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.discards.backlog()
}

// sync makes all earlier changes durable in the file. Calls must not overlap.
func (c *cache) sync(ctx context.Context) error {
	if err := c.changeLock.Acquire(ctx, 1); err != nil { // a logged change may not be buffered yet
		return err
	}
	c.mu.Lock()
	entries, pending := c.discards.startBatch(), c.discards.batch.Len() > 0
	c.mu.Unlock()
	c.changeLock.Release(1)
	for pending {
		var err error
		if pending, err = c.punchNext(ctx); err != nil {
			return err
		}
	}
	// Last, because a write that took a range out of the batch stands in for its discard.
	if err := c.file.Sync(ctx); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.discards.endBatch(entries)
	return nil
}

// skipTo removes everything below off from the batch, and returns its next range.
func (c *cache) skipTo(off uint64) (rangeset.Range, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.discards.batch.Remove(rangeset.Range{End: off})
	return c.discards.batch.First()
}

// punchNext advances through the batch. It skips all ranges before the next data at once,
// so that trimming costs in proportion to the data.
func (c *cache) punchNext(ctx context.Context) (more bool, _ error) {
	r, more := c.skipTo(0)
	if !more {
		return false, nil
	}
	data, err := c.file.Find(ctx, r.Off, meta.MaxSize, false)
	if err != nil {
		return false, err
	}
	if err := c.changeLock.Acquire(ctx, 1); err != nil {
		return false, err
	}
	defer c.changeLock.Release(1)
	if r, more = c.skipTo(data); !more || r.Off > data {
		return more, nil
	}
	if err := c.file.PunchHole(ctx, r.Off, r.End-r.Off); err != nil {
		return false, err
	}
	_, more = c.skipTo(r.End)
	return more, nil
}
