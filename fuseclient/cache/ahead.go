package cache

import (
	"context"
	"math"
	"sync/atomic"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/iobuf"
)

// lentBuffer holds the pages of one fetch.
type lentBuffer struct {
	*iobuf.Buffer
	users atomic.Int32 // the fetch, the cache, and the reads that are copying
	pages int          // in the cache; guarded by Cache.mu
}

func (b *lentBuffer) release() {
	if b != nil && b.users.Add(-1) == 0 {
		b.Free()
	}
}

// LoadAtOnce is Load for an origin whose requests are slow. It makes one fetch, from the first
// to the last of the pages that are neither here nor on their way, and does not wait for the others.
func (c *Cache) LoadAtOnce(ctx context.Context, id chunk.BlockID, blockLen, off, n uint32, fetch Fetch) error {
	if err := checkRange(id, blockLen, off, int(n)); err != nil {
		return err
	}
	if load := c.Reserve(id, blockLen, off, n, true); load != nil {
		return load(ctx, fetch)
	}
	return nil
}

// Reserve makes reads of the missing pages of a range wait for load, which the caller must call unless it is nil.
// Without keep, each page stays only until it has been read, unless another stream has asked for it too.
func (c *Cache) Reserve(id chunk.BlockID, blockLen, off, n uint32, keep bool) (load func(context.Context, Fetch) error) {
	if checkRange(id, blockLen, off, int(n)) != nil || c.max <= 0 || blockLen > chunk.MaxBlock {
		return nil
	}
	f := &flight{done: make(chan struct{})}
	var pages []*entry
	c.mu.Lock()
	defer c.mu.Unlock()
	for k := (pageKey{id, off / PageSize}); k.index*PageSize < off+n; k.index++ {
		start := k.index * PageSize
		if c.hasLocked(k) {
			if start >= off { // otherwise the same stream has asked for the beginning of the page
				c.keepLocked(k)
			}
			continue
		}
		e := &entry{key: k, unread: int(min(start+PageSize, blockLen) - max(start, off))}
		if keep || c.passedLatelyLocked(k) {
			e.unread = math.MaxInt
		}
		c.notePassLocked(k)
		c.flights[k], pages = f, append(pages, e)
	}
	if len(pages) == 0 {
		return nil
	}
	return func(ctx context.Context, fetch Fetch) error {
		start, end := pages[0].key.index*PageSize, min((pages[len(pages)-1].key.index+1)*PageSize, blockLen)
		buffer := &lentBuffer{Buffer: iobuf.Get(int(end - start))}
		buffer.users.Store(1)
		defer buffer.release()
		for _, e := range pages {
			rest := buffer.Bytes[e.key.index*PageSize-start:]
			e.lent, e.data = buffer, rest[:min(PageSize, len(rest))]
		}
		err := fetch(ctx, id, start, buffer.Bytes)
		c.land(f, err, pages...)
		return err
	}
}

// keepLocked lets a page that is here, or on its way, stay after it has been read.
func (c *Cache) keepLocked(k pageKey) {
	if f := c.flights[k]; f != nil {
		f.shared = true
	} else {
		c.pages[k].Value.(*entry).unread = math.MaxInt
	}
}

// Borrow returns up to n bytes of one page without copying them, or nil if the page is missing. It waits for
// a page that is on its way. The data is read-only, and valid until release.
func (c *Cache) Borrow(ctx context.Context, id chunk.BlockID, off uint32, n int) (data []byte, release func()) {
	if f := c.flightAt(id, off); f != nil {
		select {
		case <-f.done:
		case <-ctx.Done():
		}
	}
	data, buffer := c.take(id, off, min(n, int(PageSize-off%PageSize)))
	return data, buffer.release
}
