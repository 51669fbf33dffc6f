package tree

import (
	"slices"

	"agentdrive/chunkserver/chunk"
)

// Restorable reports whether a key holds the files of a drive, rather than
// orphans, queued work or the state of copies.
func Restorable(key []byte) bool {
	return len(key) > 0 && slices.Contains([]byte{prefixInode, prefixEntry, prefixExtent, prefixXattr, prefixParent, prefixCounter, prefixBlock}, key[0])
}

// DecodeBlock decodes a pair if it belongs to the block table.
func DecodeBlock(key, value []byte) (id chunk.BlockID, rec BlockRec, ok bool, err error) {
	if key[0] != prefixBlock {
		return id, rec, false, nil
	}
	err = decode(key, value, &rec)
	return blockOf(key), rec, true, err
}

// EncodeBlock returns the value of a block's pair.
func EncodeBlock(rec BlockRec) []byte { return encode(&rec) }
