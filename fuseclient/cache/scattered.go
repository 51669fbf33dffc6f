package cache

import (
	"context"

	"agentdrive/chunkserver/chunk"
)

// Loading the whole page for a random read is a bet that later reads will hit the page. Its extra bytes are a debt.
// Each read repays an eighth of its length, and a hit also repays the bytes that it has saved. So random reads
// fetch about an eighth more than they ask for, and a file that fits the cache is loaded ever faster as hits grow.
//
// Some reads are out of order but close together, such as those of grep -r in the small files of a volume. They need
// more open bets than maxDebt allows. So a hit soon after a bet repays its bytes again, and can earn credit.
const (
	extraDivisor = 8
	maxDebt      = 2 * PageSize
	nearby       = 8 * PageSize // a hit is soon if fewer bytes were read since the bet; also the largest credit
)

// ReadScattered is Read for a random access to a large file.
func (c *Cache) ReadScattered(ctx context.Context, id chunk.BlockID, blockLen, off uint32, dst []byte, fetch Fetch) error {
	if err := checkRange(id, blockLen, off, len(dst)); err != nil {
		return err
	}
	if dst, off = c.copyPrefix(id, off, dst); len(dst) == 0 {
		return nil
	}
	wanted := c.max > 0 && !c.bypass(id, blockLen, off, len(dst))
	if !c.mayLoadPages(id, blockLen, off, len(dst), wanted) {
		return fetch(ctx, id, off, dst)
	}
	defer c.noteBet(id, off, len(dst))
	return c.readPages(ctx, id, blockLen, off, dst, fetch)
}

// noteBet marks the pages that were loaded for a range.
func (c *Cache) noteBet(id chunk.BlockID, off uint32, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for k := (pageKey{id, off / PageSize}); k.index*PageSize < off+uint32(n); k.index++ {
		if element := c.pages[k]; element != nil {
			element.Value.(*entry).earnsUntil = c.asked + nearby
		}
	}
}

// mayLoadPages counts a miss, and takes on the debt for its pages if they are wanted and the limit allows that.
func (c *Cache) mayLoadPages(id chunk.BlockID, blockLen, off uint32, n int, wanted bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.noteReadLocked(n, 0)
	extra, end := 0, off+uint32(n)
	for k := (pageKey{id, off / PageSize}); k.index*PageSize < end; k.index++ {
		if lo, hi := k.index*PageSize, min((k.index+1)*PageSize, blockLen); !c.hasLocked(k) && (lo < off || end < hi) {
			extra += int(max(lo, off) - lo + hi - min(hi, end))
		}
	}
	if !wanted || c.debt+extra > maxDebt {
		return false
	}
	c.debt += extra
	return true
}

// NoteHit counts a read of n bytes that a lower cache has answered from pages that this cache once loaded.
func (c *Cache) NoteHit(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.noteReadLocked(n, n)
}

// noteHitLocked counts a read of n bytes from a cached page.
func (c *Cache) noteHitLocked(e *entry, n int) {
	c.noteReadLocked(n, n)
	if c.asked <= e.earnsUntil {
		c.debt = max(c.debt-n, -nearby)
	}
}

// noteReadLocked counts a read of n bytes, of which saved did not have to be fetched. It earns no credit.
func (c *Cache) noteReadLocked(n, saved int) {
	c.asked += int64(n)
	c.debt -= min(saved+n/extraDivisor, max(c.debt, 0))
}
