package layers

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// Span is the pins of a layer that read a stored value: those above After, up to and
// including Until. Until is Head for a value in the head.
type Span struct{ After, Until Pin }

// EachStored calls fn with the values of the keys of one first byte in a layer's undo records and head.
func EachStored(v kv.View, id meta.LayerID, prefix byte, fn func(val []byte, span Span) error) error {
	changed := map[string]Pin{} // the last undo record of each name
	visit := func(key, val []byte) error {
		rec := storedRecord(pair{key, val})
		span := Span{max(changed[string(rec.name)], rec.after), rec.at.Pin}
		if span.Until != Head {
			changed[string(rec.name)] = span.Until
		}
		if len(rec.value) == 0 {
			return nil
		}
		return fn(rec.value, span)
	}
	if err := Each(v, undoPrefix(id, []byte{prefix}), undoPrefix(id, []byte{prefix + 1}), visit); err != nil {
		return err
	}
	return Each(v, layerKey(prefix, id), layerKey(prefix, id+1), visit)
}
