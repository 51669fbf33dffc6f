package tree

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// EachStoredExtent calls fn for the extents that the layer itself stores, also those that only its
// pins read. block is zero for inline data.
func (s Space) EachStoredExtent(v kv.View, fn func(block chunk.BlockID, bytes uint64, span layers.Span)) error {
	return layers.EachStored(v, s.Layer, prefixExtent, func(val []byte, span layers.Span) error {
		var e extent
		err := decode([]byte{prefixExtent}, val, &e)
		if e.Kind == meta.ExtentBlock {
			fn(e.Block, uint64(e.Len), span)
		} else {
			fn(chunk.BlockID{}, uint64(len(e.Inline)), span)
		}
		return err
	})
}
