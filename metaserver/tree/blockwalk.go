package tree

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
)

// LiveBlock is an entry of the block table that a file refers to.
type LiveBlock struct {
	ID  chunk.BlockID
	Rec BlockRec
}

// WalkLiveBlocks reads the block table above after in pages of pageSize records, each
// in its own call of read. It then calls fn with the live blocks of the page, of which
// there may be none. No view is open during that call, so fn may be slow.
func WalkLiveBlocks(read func(func(kv.View) error) error, after chunk.BlockID, pageSize int, fn func([]LiveBlock) error) error {
	for {
		var page []LiveBlock
		records := 0
		err := read(func(v kv.View) error {
			return ScanBlocks(v, after, func(id chunk.BlockID, rec BlockRec) bool {
				if rec.State == BlockLive {
					page = append(page, LiveBlock{id, rec})
				}
				after = id
				records++
				return records < pageSize
			})
		})
		if err == nil {
			err = fn(page)
		}
		if err != nil || records < pageSize {
			return err
		}
	}
}
