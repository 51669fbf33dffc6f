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
// A stream's pages that were fetched ahead leave the cache as soon as they have been read.
//
// A short read of a large page fetches only its own range, until the page has missed
// several times. ReadScattered also limits the bytes that random reads fetch in vain, and
// loads a page at its first miss while reads are close together.
//
// This package is not a supported API.
package cache

import (
	"container/list"
	"context"
	"fmt"
	"maps"
	"math"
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

type entry struct {
	key  pageKey
	data []byte
	// A page that was fetched ahead is part of a lent buffer, and stays until so many bytes have been read.
	lent   *lentBuffer
	unread int
}

// flight is a fetch in flight.
type flight struct {
	done   chan struct{} // closed when its pages are in the cache, or it has failed
	shared bool          // another stream wants its pages too; guarded by Cache.mu
}

// Cache is a bounded set of pages. Safe for concurrent use.
type Cache struct {
	max int64

	mu      sync.Mutex // guards the fields below; leaf: no fetch under it
	bytes   int64
	pages   map[pageKey]*list.Element // of *entry
	lru     list.List                 // most recent first
	passed  map[pageKey]int64         // pages of long reads that were not kept, and the value of passes then
	passes  int64                     // such pages so far
	flights map[pageKey]*flight
	missed  map[pageKey]int // short reads of pages that are not loaded
	debt    int             // see ReadScattered
	recent  recentMisses
}

// New makes a cache of at most max bytes. With a negative max, reads fetch exactly
// their range and nothing is kept.
func New(max int64) *Cache {
	return &Cache{
		max: max, pages: map[pageKey]*list.Element{}, flights: map[pageKey]*flight{}, passed: map[pageKey]int64{},
		missed: map[pageKey]int{}, recent: newRecentMisses(max),
	}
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
	return c.readPages(ctx, id, blockLen, off, dst, fetch)
}

func (c *Cache) readPages(ctx context.Context, id chunk.BlockID, blockLen, off uint32, dst []byte, fetch Fetch) error {
	var wg sync.WaitGroup
	var once sync.Once
	var failed error
	for dst, off = c.copyPrefix(id, off, dst); len(dst) > 0; dst, off = c.copyPrefix(id, off, dst) {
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
		if len(dst) == 0 || c.flightAt(id, at) != nil && c.flightAt(id, off) != nil {
			read() // no other fetch has to start meanwhile
		} else {
			wg.Go(read)
		}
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
	data, buffer := c.take(id, off, len(dst))
	copy(dst, data)
	buffer.release()
	return data != nil
}

// Peek returns the rest of the page that holds the byte at off, or nil. The bytes never change,
// so it leaves out the pages of streams, whose memory is reused.
func (c *Cache) Peek(id chunk.BlockID, off uint32) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	element := c.pages[pageKey{id, off / PageSize}]
	if element == nil || element.Value.(*entry).lent != nil {
		return nil
	}
	c.lru.MoveToFront(element)
	data := element.Value.(*entry).data
	return data[min(int(off%PageSize), len(data)):]
}

// take returns a cached range, or nil. The data is valid until the buffer, which may be nil, is released.
func (c *Cache) take(id chunk.BlockID, off uint32, n int) ([]byte, *lentBuffer) {
	k, skip := pageKey{id, off / PageSize}, int(off%PageSize)
	c.mu.Lock()
	defer c.mu.Unlock()
	element := c.pages[k]
	if element == nil || skip+n > len(element.Value.(*entry).data) {
		return nil, nil
	}
	c.lru.MoveToFront(element)
	e := element.Value.(*entry)
	c.repayLocked(n, n)
	c.recent.noteUse(k, n)
	if e.lent != nil {
		e.lent.users.Add(1)
		if e.unread -= n; e.unread <= 0 {
			c.removeLocked(element)
		}
	}
	return e.data[skip:][:n], e.lent
}

// copyPrefix fills dst up to the first missing page, and returns the rest of the range.
func (c *Cache) copyPrefix(id chunk.BlockID, off uint32, dst []byte) ([]byte, uint32) {
	for len(dst) > 0 {
		n := min(len(dst), int(PageSize-off%PageSize))
		if !c.Copy(id, off, dst[:n]) {
			break
		}
		dst, off = dst[n:], off+uint32(n)
	}
	return dst, off
}

func (c *Cache) flightAt(id chunk.BlockID, off uint32) *flight {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.flights[pageKey{id, off / PageSize}]
}

// Load fetches the missing pages that hold n bytes at off of a block. Its errors are
// those of Read.
func (c *Cache) Load(ctx context.Context, id chunk.BlockID, blockLen, off, n uint32, fetch Fetch) error {
	if err := checkRange(id, blockLen, off, int(n)); err != nil || c.max <= 0 {
		return err
	}
	for index := off / PageSize; index*PageSize < off+n; index++ {
		if err := c.copy(ctx, id, blockLen, index*PageSize, nil, fetch); err != nil {
			return err
		}
	}
	return nil
}

// bypass reports whether a read is to be fetched without the rest of its page.
func (c *Cache) bypass(id chunk.BlockID, blockLen, off uint32, n int) bool {
	k := pageKey{id, off / PageSize}
	return n <= shortRead && blockLen-k.index*PageSize > 4*shortRead && !c.isWorthLoading(k)
}

// isWorthLoading counts the miss of a short read, and reports whether the page has had several.
func (c *Cache) isWorthLoading(k pageKey) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.hasLocked(k) || c.missed[k] >= shortMisses {
		return true
	}
	// Pages that do not fit the cache together are not worth loading.
	if c.missed[k] == 0 && int64(len(c.missed)) >= c.max/PageSize {
		clear(c.missed)
	}
	c.missed[k]++
	return false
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
	have, first := 0, pageKey{id, off / PageSize}
	last := first
	for ; off < blockLen; last.index++ {
		length := int(min(PageSize, blockLen-off))
		if length > n-have || c.hasLocked(last) || c.passedLatelyLocked(last) {
			break
		}
		have += length
		off += uint32(length)
	}
	if have < longRead {
		return 0, false
	}
	for k := first; k != last; k.index++ {
		c.notePassLocked(k)
	}
	return have, true
}

// hasLocked reports whether a page is here or on its way.
func (c *Cache) hasLocked(k pageKey) bool {
	return c.pages[k] != nil || c.flights[k] != nil
}

func (c *Cache) passedLatelyLocked(k pageKey) bool {
	at, passed := c.passed[k]
	return passed && c.passes-at < c.max/PageSize
}

func (c *Cache) notePassLocked(k pageKey) {
	c.passes++
	c.passed[k] = c.passes
	if int64(len(c.passed)) > 2*c.max/PageSize {
		maps.DeleteFunc(c.passed, func(k pageKey, _ int64) bool { return !c.passedLatelyLocked(k) })
	}
}

// copy fills dst from one page, which it loads if necessary.
func (c *Cache) copy(ctx context.Context, id chunk.BlockID, blockLen, off uint32, dst []byte, fetch Fetch) error {
	k := pageKey{id, off / PageSize}
	for !c.Copy(id, off, dst) {
		c.mu.Lock()
		f, arrived := c.flights[k], c.pages[k]
		switch {
		case arrived != nil && len(arrived.Value.(*entry).data) >= int(off%PageSize)+len(dst):
			c.mu.Unlock()
		case f == nil:
			f = &flight{done: make(chan struct{})}
			c.flights[k] = f
			c.mu.Unlock()
			e := &entry{key: k, data: make([]byte, min(PageSize, blockLen-k.index*PageSize))}
			err := fetch(ctx, id, k.index*PageSize, e.data)
			c.land(f, err, e)
			copy(dst, e.data[off%PageSize:])
			return err
		default:
			c.mu.Unlock()
			select {
			case <-f.done: // if that fetch has failed, this read tries for itself
			case <-ctx.Done():
				return chunk.Ended("cache.read", ctx)
			}
		}
	}
	return nil
}

// land ends a flight.
func (c *Cache) land(f *flight, err error, pages ...*entry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range pages {
		delete(c.flights, e.key)
		if f.shared {
			e.unread = math.MaxInt
		}
		if err == nil {
			c.addLocked(e)
		}
	}
	close(f.done)
}

func (c *Cache) addLocked(e *entry) {
	if old := c.pages[e.key]; old != nil {
		c.removeLocked(old)
	}
	delete(c.missed, e.key)
	c.pages[e.key] = c.lru.PushFront(e)
	if e.lent == nil {
		c.bytes += e.size()
	} else if e.lent.pages++; e.lent.pages == 1 {
		c.bytes += e.size()
		e.lent.users.Add(1)
	}
	for c.bytes > max(c.max, 0) {
		c.removeLocked(c.lru.Back())
	}
}

func (c *Cache) removeLocked(element *list.Element) {
	e := c.lru.Remove(element).(*entry)
	delete(c.pages, e.key)
	if e.lent == nil {
		c.bytes -= e.size()
	} else if e.lent.pages--; e.lent.pages == 0 {
		c.bytes -= e.size()
		e.lent.release()
	}
}

// size is the memory that the entry keeps in use, perhaps together with others.
func (e *entry) size() int64 {
	if e.lent != nil {
		return int64(e.lent.Size())
	}
	return int64(len(e.data))
}

// Bytes returns the bytes held.
func (c *Cache) Bytes() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.bytes
}
