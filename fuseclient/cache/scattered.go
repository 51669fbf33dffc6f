package cache

import (
	"context"

	"agentdrive/chunkserver/chunk"
)

// Loading the whole page for a random read is a bet that later reads will hit the page. Its extra bytes are a debt.
// Each read repays an eighth of its length, and a hit also repays the bytes that it has saved. So random reads
// fetch about an eighth more than they ask for, and a file that fits the cache is loaded ever faster as hits grow.
//
// Reads that are out of order but close together need no such budget: see recentMisses.
const (
	extraDivisor = 8
	maxDebt      = 2 * PageSize
)

// ReadScattered is Read for a random access to a large file.
func (c *Cache) ReadScattered(ctx context.Context, id chunk.BlockID, blockLen, off uint32, dst []byte, fetch Fetch) error {
	if err := checkRange(id, blockLen, off, len(dst)); err != nil {
		return err
	}
	if dst, off = c.copyPrefix(id, off, dst); len(dst) == 0 {
		return nil
	}
	if c.max <= 0 || !c.mayLoadPages(id, blockLen, off, len(dst), !c.bypass(id, blockLen, off, len(dst))) {
		return fetch(ctx, id, off, dst)
	}
	return c.readPages(ctx, id, blockLen, off, dst, fetch)
}

// mayLoadPages counts a miss, and reports whether to load its pages: if recent reads were close together,
// or if the pages are wanted and the limit allows their debt.
func (c *Cache) mayLoadPages(id chunk.BlockID, blockLen, off uint32, n int, wanted bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.repayLocked(n, 0)
	extra, end, dense := 0, off+uint32(n), c.recent.isDense()
	for k := (pageKey{id, off / PageSize}); k.index*PageSize < end; k.index++ {
		if !c.hasLocked(k) {
			lo, hi := k.index*PageSize, min((k.index+1)*PageSize, blockLen)
			asked := int(min(hi, end) - max(lo, off))
			rest := int(hi-lo) - asked
			c.recent.noteMiss(k, asked, rest)
			extra += rest
		}
	}
	if !dense && (!wanted || c.debt+extra > maxDebt) {
		return false
	}
	c.debt = min(c.debt+extra, maxDebt)
	return true
}

// NoteHit counts a read of n bytes that a lower cache has answered from pages that this cache once loaded.
func (c *Cache) NoteHit(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.repayLocked(n, n)
}

// repayLocked counts a read of n bytes, of which saved did not have to be fetched.
func (c *Cache) repayLocked(n, saved int) {
	c.debt = max(c.debt-saved-n/extraDivisor, 0)
}
