package cache

import (
	"context"

	"agentdrive/chunkserver/chunk"
)

// Loading the whole page for a random read is a bet that later reads will hit the page. Its extra bytes are a debt.
// Each read repays an eighth of its length, and a hit also repays the bytes that it has saved. So random reads
// fetch at most an eighth more than they ask for, and a file that fits the cache is loaded ever faster as hits grow.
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
	wanted := c.max > 0 && !c.bypass(id, blockLen, off, len(dst))
	if c.mayLoadPages(id, blockLen, off, len(dst), wanted) {
		return c.readPages(ctx, id, blockLen, off, dst, fetch)
	}
	return fetch(ctx, id, off, dst)
}

// mayLoadPages counts a miss, and takes on the debt for its pages if they are wanted and the limit allows that.
func (c *Cache) mayLoadPages(id chunk.BlockID, blockLen, off uint32, n int, wanted bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.repayLocked(n / extraDivisor)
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
	c.repayLocked(n + n/extraDivisor)
}

func (c *Cache) repayLocked(n int) { c.debt = max(c.debt-n, 0) }
