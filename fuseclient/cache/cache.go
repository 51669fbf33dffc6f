// Package cache keeps parts of blocks in memory.
//
// Blocks never change, so a cached page is right as long as it exists; nothing
// has to be invalidated. Pages have a fixed size; reads of one page at a time
// share one fetch. The least recently used pages go first.
//
// Long reads are those of a stream, which mostly reads on and does not come back;
// and the kernel keeps what they bring. At first they are fetched to where they are
// wanted, and not kept: so a stream costs one copy less, and drives nothing out.
// What is read so a second time, with less than the size of the cache between, is
// kept like anything else.
//
// A short read of a large page fetches only its own range, until the page has missed
// several times: random reads do not pay for bytes that nobody uses.
package cache

import (
	"bytes"
	"container/list"
	"context"
	"fmt"
	"maps"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// PageSize is the unit of caching in bytes.
const PageSize = 256 << 10

// longRead is from how many bytes on a read is one of a stream.
const longRead = 2 * PageSize

const (
	shortRead   = 16 << 10 // longest read that is fetched without its page
	shortMisses = 3        // such reads of one page before the next loads it
)

// Fetch fills dst with the bytes at off of a block from where it is stored.
type Fetch func(ctx context.Context, id chunk.BlockID, off uint32, dst []byte) error

type pageKey struct {
	id    chunk.BlockID
	index uint32
}

type page struct {
	key  pageKey
	data []byte
}

// flight is a fetch in flight.
type flight struct {
	done chan struct{} // closed when data and err are set
	data []byte
	err  error
}

// Cache is a bounded set of pages. Safe for concurrent use.
type Cache struct {
	max int64

	mu      sync.Mutex // guards the fields below; leaf: no fetch under it
	bytes   int64
	pages   map[pageKey]*list.Element // of *page
	lru     list.List                 // most recent first
	passed  map[pageKey]int64         // pages of long reads that were not kept, and the value of passes then
	passes  int64                     // such pages so far
	flights map[pageKey]*flight
	missed  map[pageKey]int // short reads of pages that are not loaded
}

// New makes a cache of at most max bytes. With a negative max, reads fetch exactly
// their range and nothing is kept.
func New(max int64) *Cache {
	return &Cache{max: max, pages: map[pageKey]*list.Element{}, flights: map[pageKey]*flight{}, passed: map[pageKey]int64{}, missed: map[pageKey]int{}}
}

// Read fills dst with the bytes at off of a block of blockLen bytes;
// errs.Corrupt if they do not all lie inside it, since then the map of the file
// is wrong. Pages that are missing are fetched at once. Other errors are those
// of fetch, errs.Canceled or errs.Timeout.
func (c *Cache) Read(ctx context.Context, id chunk.BlockID, blockLen, off uint32, dst []byte, fetch Fetch) error {
	if len(dst) == 0 {
		return nil
	}
	if err := checkRange(id, blockLen, off, len(dst)); err != nil {
		return err
	}
	if c.max < 0 || c.bypass(id, blockLen, off, len(dst)) {
		return fetch(ctx, id, off, dst)
	}
	var wg sync.WaitGroup
	var once sync.Once
	var failed error
	for len(dst) > 0 {
		at := off
		n, passes := c.pass(id, blockLen, at, len(dst))
		if !passes {
			n = min(len(dst), int(PageSize-at%PageSize))
		}
		part := dst[:n]
		read := func() {
			var err error
			if passes {
				err = fetch(ctx, id, at, part)
			} else {
				err = c.copy(ctx, id, blockLen, at, part, fetch)
			}
			if err != nil {
				once.Do(func() { failed = err })
			}
		}
		dst, off = dst[n:], off+uint32(n)
		if len(dst) == 0 {
			read() // the last one needs no goroutine of its own
			break
		}
		wg.Go(read)
	}
	wg.Wait()
	return failed
}

func checkRange(id chunk.BlockID, blockLen, off uint32, n int) error {
	if uint64(off)+uint64(n) > uint64(blockLen) {
		return errs.E("cache.read", errs.Corrupt, fmt.Sprintf("block %s has %d bytes; requested %d at offset %d", id, blockLen, n, off), nil)
	}
	return nil
}

// Copy fills dst if its range lies within one cached page, and reports whether it did.
func (c *Cache) Copy(id chunk.BlockID, off uint32, dst []byte) bool {
	var data []byte
	c.mu.Lock()
	if e := c.pages[pageKey{id, off / PageSize}]; e != nil {
		c.lru.MoveToFront(e)
		data = e.Value.(*page).data
	}
	c.mu.Unlock()
	if int(off%PageSize)+len(dst) > len(data) {
		return false
	}
	copy(dst, data[off%PageSize:])
	return true
}

// Load fetches the missing pages that hold n bytes at off of a block. Its errors are
// those of Read.
func (c *Cache) Load(ctx context.Context, id chunk.BlockID, blockLen, off, n uint32, fetch Fetch) error {
	if err := checkRange(id, blockLen, off, int(n)); err != nil || c.max <= 0 {
		return err
	}
	for index := off / PageSize; index*PageSize < off+n; index++ {
		if _, err := c.page(ctx, pageKey{id, index}, min(PageSize, blockLen-index*PageSize), fetch); err != nil {
			return err
		}
	}
	return nil
}

// LoadAtOnce is Load for an origin whose requests are slow. It makes one fetch, from the first
// to the last of the pages that are neither here nor on their way, and does not wait for the others.
func (c *Cache) LoadAtOnce(ctx context.Context, id chunk.BlockID, blockLen, off, n uint32, fetch Fetch) error {
	if err := checkRange(id, blockLen, off, int(n)); err != nil || c.max <= 0 || blockLen > chunk.MaxBlock {
		return err
	}
	var keys []pageKey
	var flights []*flight
	c.mu.Lock()
	for k := (pageKey{id, off / PageSize}); k.index*PageSize < off+n; k.index++ {
		if c.pages[k] == nil && c.flights[k] == nil {
			c.flights[k] = &flight{done: make(chan struct{})}
			keys, flights = append(keys, k), append(flights, c.flights[k])
		}
	}
	c.mu.Unlock()
	if len(keys) == 0 {
		return nil
	}
	start, end := keys[0].index*PageSize, min((keys[len(keys)-1].index+1)*PageSize, blockLen)
	buffer := blockBuffers.Get().(*[chunk.MaxBlock]byte)
	defer blockBuffers.Put(buffer)
	err := fetch(ctx, id, start, buffer[start:end])
	for i, f := range flights {
		f.err = err
		if err == nil { // a copy, or one page would keep the whole buffer in memory
			at := keys[i].index * PageSize
			f.data = bytes.Clone(buffer[at:min(at+PageSize, end)])
		}
		c.landed(keys[i], f)
	}
	return err
}

var blockBuffers = sync.Pool{New: func() any { return new([chunk.MaxBlock]byte) }}

// bypass reports whether a read is to be fetched without the rest of its page.
func (c *Cache) bypass(id chunk.BlockID, blockLen, off uint32, n int) bool {
	k := pageKey{id, off / PageSize}
	if n > shortRead || blockLen-k.index*PageSize <= 4*shortRead {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pages[k] != nil || c.flights[k] != nil || c.missed[k] >= shortMisses {
		delete(c.missed, k)
		return false
	}
	// Pages that do not fit the cache together are not worth loading.
	if c.missed[k] == 0 && int64(len(c.missed)) >= c.max/PageSize {
		clear(c.missed)
	}
	c.missed[k]++
	return true
}

// pass finds out how many of the n bytes at off are to be fetched without keeping
// them: whole pages, one after the other, that are neither here nor on their way,
// and did not pass lately. false: too few.
func (c *Cache) pass(id chunk.BlockID, blockLen, off uint32, n int) (int, bool) {
	if n < longRead || off%PageSize != 0 {
		return 0, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	most := c.max / PageSize
	have, first := 0, pageKey{id, off / PageSize}
	last := first
	for ; off < blockLen; last.index++ {
		length := int(min(PageSize, blockLen-off))
		at, again := c.passed[last]
		if length > n-have || c.pages[last] != nil || c.flights[last] != nil || again && c.passes-at < most {
			break
		}
		have += length
		off += uint32(length)
	}
	if have < longRead {
		return 0, false
	}
	for k := first; k != last; k.index++ {
		c.passes++
		c.passed[k] = c.passes
	}
	if int64(len(c.passed)) > 2*most {
		maps.DeleteFunc(c.passed, func(_ pageKey, at int64) bool { return c.passes-at >= most })
	}
	return have, true
}

// copy fills dst from one page.
func (c *Cache) copy(ctx context.Context, id chunk.BlockID, blockLen, off uint32, dst []byte, fetch Fetch) error {
	index := off / PageSize
	data, err := c.page(ctx, pageKey{id, index}, min(PageSize, blockLen-index*PageSize), fetch)
	if err == nil {
		copy(dst, data[off-index*PageSize:])
	}
	return err
}

// page returns a page, read-only.
func (c *Cache) page(ctx context.Context, k pageKey, length uint32, fetch Fetch) ([]byte, error) {
	for {
		c.mu.Lock()
		if e := c.pages[k]; e != nil {
			c.lru.MoveToFront(e)
			c.mu.Unlock()
			return e.Value.(*page).data, nil
		}
		f := c.flights[k]
		if f == nil {
			f = &flight{done: make(chan struct{})}
			c.flights[k] = f
			c.mu.Unlock()
			f.data = make([]byte, length)
			f.err = fetch(ctx, k.id, k.index*PageSize, f.data)
			c.landed(k, f)
			return f.data, f.err
		}
		c.mu.Unlock()
		select {
		case <-f.done:
			if f.err == nil {
				return f.data, nil
			}
			// The fetch failed or its owner gave up; try on our own behalf.
			if ctx.Err() != nil {
				return nil, f.err
			}
		case <-ctx.Done():
			return nil, chunk.Ended("cache.read", ctx)
		}
	}
}

func (c *Cache) landed(k pageKey, f *flight) {
	c.mu.Lock()
	delete(c.flights, k)
	if f.err == nil {
		c.pages[k] = c.lru.PushFront(&page{k, f.data})
		c.bytes += int64(len(f.data))
		for c.bytes > c.max {
			e := c.lru.Back()
			p := e.Value.(*page)
			c.lru.Remove(e)
			delete(c.pages, p.key)
			c.bytes -= int64(len(p.data))
		}
	}
	c.mu.Unlock()
	close(f.done)
}

// Bytes returns the bytes held.
func (c *Cache) Bytes() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.bytes
}
