package layers

import (
	"encoding/binary"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// Shortcut is an index of a layer's nearest bases, which lets a read ask all of them with one lookup. It has an entry
// for each name that these bases have: the point that has the value, a copy of the value, or nothing for a tombstone.
// Extents are never copied, so no block is counted twice. Dropping a shortcut loses nothing.
//
// A view must show the same with and without a shortcut. That holds because a base's state at its pin never
// gains a name. It can lose a value to Prune or Erase, and a read that finds its value gone continues below
// that base. It never loses a tombstone or a value that has a copy (see reachability.mustStay).
type Shortcut struct {
	Number Pin          // in the keys of its entries; 0 if there is no shortcut
	To     meta.LayerID // the oldest base that it covers, which is never the root
	Size   uint64       // entries
}

// Shortcuts are numbered above all pins. So a level, or a key of queued work, can name either.
const firstShortcut Pin = 1 << 63

func (p Pin) isShortcut() bool { return p >= firstShortcut && p != Head }

// Wire codes the fields in order.
func (x *Shortcut) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Number)
	wire.Uint(c, &x.To)
	c.U64(&x.Size)
}

func shortcutKey(id meta.LayerID, number Pin, name []byte) []byte {
	return append(pointKey(prefixShortcut, id, number), name...)
}

// copyMark starts an entry that is a copy. Other entries start with a layer, which is not 0.
const copyMark = 0

// mayCopy selects the keys that a listing reads, which are entries and inodes. No pinned value of these is ever replaced.
func mayCopy(name []byte) bool { return name[0] == 'D' || name[0] == 'I' }

func encodeEntry(p Point) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(nil, uint64(p.Layer)), uint64(p.Pin))
}

func decodeEntry(entry []byte) (Point, error) {
	if id, n := binary.Uvarint(entry); n > 0 {
		if pin, m := binary.Uvarint(entry[n:]); m > 0 {
			return Point{meta.LayerID(id), Pin(pin)}, nil
		}
	}
	return Point{}, errs.E("layers", errs.Corrupt, fmt.Sprintf("the entry %q of a shortcut does not decode", entry), nil)
}

// appendBases appends the levels below l to chain, down to and including the layer oldest. It takes each shortcut
// that does not lead past oldest. It also returns the record of oldest, from which the remaining levels start.
func appendBases(store kv.View, chain []level, l *Layer, oldest meta.LayerID) (_ []level, _ *Layer, err error) {
	for l.ID > oldest && l.Depth > 0 { // a base has a lower number than its forks
		fork := l
		if fork.Shortcut.To >= oldest {
			l, err = Get(store, fork.Shortcut.To)
			chain = append(chain, level{fork, fork.Shortcut.Number})
		} else {
			l, err = Get(store, fork.Base.Layer)
			chain = append(chain, level{l, fork.Base.Pin})
		}
		if err != nil {
			return nil, nil, err
		}
	}
	return chain, l, nil
}

// bases returns all levels below a layer.
func (x *Layer) bases(store kv.View) ([]level, error) {
	chain, _, err := appendBases(store, nil, x, x.Root)
	return chain, err
}

// follow returns the value that a level's state of a name stands for, and the layer that stores the value, or 0 for a copy.
func (l level) follow(store kv.View, name []byte, s version) (val []byte, from meta.LayerID, err error) {
	if !l.pin.isShortcut() || len(s.value) == 0 {
		return s.value, l.ID, nil
	}
	if s.value[0] == copyMark {
		return s.value[1:], 0, nil
	}
	at, err := decodeEntry(s.value)
	if err != nil {
		return nil, 0, err
	}
	// Reading needs only the number of the layer. The rest of its record would cost more than it saves.
	if s, err = (level{&Layer{ID: at.Layer}, at.Pin}).own(store, name); err != nil || s.present {
		return s.value, at.Layer, err
	}
	pruned, err := Get(store, at.Layer)
	if err != nil {
		return nil, 0, err
	}
	below, err := pruned.bases(store)
	if err != nil {
		return nil, 0, err
	}
	return locate(store, below, name)
}
