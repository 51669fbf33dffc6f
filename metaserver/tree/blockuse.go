package tree

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// ExtentKey names the extents that a layer has at one place of a file, in its head and its pins.
type ExtentKey []byte

// extentKeyLen is the length of a prefix, a layer, a content and an offset.
const extentKeyLen = 1 + 3*8

// Layer returns the layer that stores the extents, or 0 for a malformed key.
func (k ExtentKey) Layer() meta.LayerID {
	if len(k) != extentKeyLen || k[0] != prefixExtent {
		return 0
	}
	return meta.LayerID(keyInt(k, 0))
}

// UsesBlockOf reports whether one of the extents is in a live block that a layer has published.
func (k ExtentKey) UsesBlockOf(v kv.View, layer meta.LayerID) (uses bool, err error) {
	if k.Layer() == 0 {
		return false, nil
	}
	err = layers.EachValueOf(v, k, func(val []byte) error {
		b, err := liveBlockOf(v, k, val)
		uses = uses || b != nil && b.Rec.Layer == layer
		return err
	})
	return uses, err
}

// EachBlockUse calls fn for each extent of a group that is in a live block. The key is valid only during the call.
func EachBlockUse(v kv.View, fn func(ExtentKey, LiveBlock)) error {
	return layers.EachValue(v, prefixExtent, func(k, val []byte) error {
		b, err := liveBlockOf(v, k, val)
		if b != nil {
			fn(k, *b)
		}
		return err
	})
}

// liveBlockOf returns nil for an extent that is in no live block.
func liveBlockOf(v kv.View, k, val []byte) (*LiveBlock, error) {
	e, err := decodeExtent(k, val)
	if err != nil || e.Kind != meta.ExtentBlock {
		return nil, err
	}
	rec, ok, err := block(v, e.Block)
	if err != nil || !ok || rec.State != BlockLive {
		return nil, err
	}
	return &LiveBlock{e.Block, rec}, nil
}
