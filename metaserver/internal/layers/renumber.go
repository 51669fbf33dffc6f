package layers

import (
	"bytes"
	"encoding/binary"
	"slices"

	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// Catalog has the first bytes of the keys by which a group finds its layers and their queued work.
// Without them, nothing reads or collects the other records of a layer.
const Catalog = string(prefixLayer) + string(prefixWork)

// Renumbering gives the layers of a family the numbers that they have in another group.
type Renumbering struct {
	// Layer must keep the order of the family's layers, and return other numbers unchanged.
	Layer func(meta.LayerID) meta.LayerID
	// Record changes the layers that a versioned record refers to. Its name is its key without the layer.
	Record func(name, val []byte) (newName, newVal []byte, err error)
}

// Pair translates a versioned pair, or one of this package. val is nil for a deleted key.
func (r Renumbering) Pair(key, val []byte) (newKey, newVal []byte, err error) {
	id, rest := r.Layer(layerOf(key)), key[layerEnd:]
	var name []byte
	switch key[0] {
	case prefixLayer:
		val, err = r.layerRecord(val)
	case prefixWork:
		val = []byte{} // a key at which to continue; starting over is only slower
	case prefixFork:
		rest = binary.BigEndian.AppendUint64(bytes.Clone(rest[:8]), uint64(r.Layer(meta.LayerID(lastInt(key)))))
	case prefixIndex:
		name, _, err = r.Record(indexedName(key), nil)
		rest = slices.Concat(rest[:8], name)
	case prefixShortcut:
		if name, _, err = r.Record(indexedName(key), nil); err == nil {
			val, err = r.shortcutEntry(val)
		}
		rest = slices.Concat(rest[:8], name)
	case prefixUndo:
		header := min(1, len(val))
		old, pin := splitUndoKey(key)
		name, newVal, err = r.Record(old, val[header:])
		return undoKey(id, name, pin), slices.Concat(val[:header], newVal), err
	case prefixPin:
	default:
		name, val, err = r.Record(nameOf(key), val)
		return headKey(id, name), val, err
	}
	return append(layerKey(key[0], id), rest...), val, err
}

func (r Renumbering) layerRecord(val []byte) ([]byte, error) {
	var l Layer
	if err := wire.Unmarshal(val, lentVersion, &l); err != nil {
		return nil, err
	}
	l.ID, l.Root, l.Base.Layer = r.Layer(l.ID), r.Layer(l.Root), r.Layer(l.Base.Layer)
	l.Shortcut.To, l.Draft.To = r.Layer(l.Shortcut.To), r.Layer(l.Draft.To)
	if l.DraftNext != "" {
		next, _, err := r.Record([]byte(l.DraftNext), nil)
		if err != nil {
			return nil, err
		}
		l.DraftNext = string(next)
	}
	return wire.Marshal(nil, val[0], &l), nil
}

func (r Renumbering) shortcutEntry(entry []byte) ([]byte, error) {
	if len(entry) == 0 || entry[0] == copyMark {
		return entry, nil
	}
	at, err := decodeEntry(entry)
	return encodeEntry(Point{r.Layer(at.Layer), at.Pin}), err
}
