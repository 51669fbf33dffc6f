package tree

import (
	"strings"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/internal/layers"
)

// Restorable reports whether a key holds the files of a drive, rather than
// the state of sessions or copies. Snapshots may have orphans and queued work.
func Restorable(key []byte) bool {
	return len(key) > 0 && (strings.IndexByte(layers.Versioned, key[0]) >= 0 || key[0] == prefixBlock || layers.Owns(key))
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
