package layers

import (
	"bytes"
	"cmp"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// Flatten adds up to budget names to a layer's draft. If there is no draft, it starts one that covers the bases
// down to the layer to. A complete draft replaces the layer's shortcut. Flatten needs meta.ClusterV5.
func Flatten(tx kv.Tx, id, to meta.LayerID, budget int) error {
	l, err := Find(tx, id)
	if err != nil || !l.isReadable() {
		return err
	}
	if l.Draft.Number == 0 {
		if to <= l.Root || to >= cmp.Or(l.Shortcut.To, l.ID) { // it would gain nothing
			return nil
		}
		l.LastShortcut = max(l.LastShortcut+1, firstShortcut)
		l.Draft = Shortcut{Number: l.LastShortcut, To: to}
	}
	entries, next, err := l.nextEntries(tx, budget)
	if err != nil {
		return err
	}
	for _, e := range entries {
		tx.Set(e.key, e.val)
	}
	l.Draft.Size += uint64(len(entries))
	l.DraftNext = string(next)
	if next == nil {
		l.discard(tx, &l.Shortcut)
		l.Shortcut, l.Draft = l.Draft, Shortcut{}
	}
	l.save(tx)
	return nil
}

// isReadable reports whether a layer exists, and is not being removed. x may be nil.
func (x *Layer) isReadable() bool { return x != nil && (!x.Retired || x.Newest != 0) }

// nextEntries returns the draft's entries for the next budget names, and the name at which to continue, or nil at the end.
func (x *Layer) nextEntries(tx kv.Tx, budget int) (entries []pair, next []byte, err error) {
	covered, oldest, err := appendBases(tx, nil, x, x.Draft.To)
	if err != nil {
		return nil, nil, err
	}
	if oldest.ID != x.Draft.To {
		return nil, nil, errs.E("layers", errs.Invalid, fmt.Sprintf("layer %d is not a base of layer %d", x.Draft.To, x.ID), nil)
	}
	below, err := oldest.bases(tx)
	if err != nil {
		return nil, nil, err
	}
	sizes := map[meta.LayerID]int{}
	err = mergeFrom(tx, covered, []byte(x.DraftNext), func(name []byte, s version, at level) (bool, error) {
		if budget--; budget < 0 {
			next = name
			return false, nil
		}
		if !s.present {
			return true, nil
		}
		entry := s.value
		if len(entry) == 0 {
			// A file that was created and deleted within the covered bases needs no entry.
			if hidden, err := resolve(tx, below, name); err != nil || len(hidden) == 0 {
				return true, err
			}
			entry = []byte{}
		} else if !at.pin.isShortcut() {
			var err error
			if entry, err = at.entryFor(tx, name, s.value, sizes); err != nil {
				return false, err
			}
		}
		entries = append(entries, pair{shortcutKey(x.ID, x.Draft.Number, name), entry})
		return true, nil
	})
	return entries, next, err
}

// maxCopiedLevel is the size up to which a level's entries and inodes are copied. Reading them from hundreds of small layers
// would take a search of the store for each. A large layer is read in order, and must stay free to be pruned.
const maxCopiedLevel = 1024

// entryFor returns the entry of a shortcut for one of the level's values. sizes caches those of the levels.
func (l level) entryFor(tx kv.Tx, name, val []byte, sizes map[meta.LayerID]int) (_ []byte, err error) {
	if mayCopy(name) && sizes[l.ID] == 0 {
		sizes[l.ID], err = l.size(tx, maxCopiedLevel)
	}
	if err != nil || !mayCopy(name) || sizes[l.ID] > maxCopiedLevel {
		return encodeEntry(Point{l.ID, l.pin}), err
	}
	if !l.Copied {
		l.Copied = true
		l.save(tx)
	}
	return append([]byte{copyMark}, val...), nil
}

// mergeFrom is mergeLevels for the names of all first bytes, beginning with the name from.
func mergeFrom(store kv.View, chain []level, from []byte, visit visitor) error {
	for _, prefix := range []byte(Versioned) {
		lo := []byte{prefix}
		if len(from) > 0 && from[0] > prefix {
			continue
		} else if bytes.HasPrefix(from, lo) {
			lo = from
		}
		if ended, err := mergeLevels(store, chain, headKey(0, lo), layerKey(prefix, 1), visit); !ended || err != nil {
			return err
		}
	}
	return nil
}

// DropShortcut discards a layer's shortcut and draft.
func DropShortcut(tx kv.Tx, id meta.LayerID) error {
	l, err := Find(tx, id)
	if err != nil || !l.isReadable() || !l.hasShortcut() {
		return err
	}
	l.discard(tx, &l.Shortcut)
	l.discard(tx, &l.Draft)
	l.DraftNext = ""
	l.save(tx)
	return nil
}

func (x *Layer) hasShortcut() bool { return x.Shortcut.Number != 0 || x.Draft.Number != 0 }

// discard leaves the entries of a shortcut or a draft to Collect.
func (x *Layer) discard(tx kv.Tx, s *Shortcut) {
	if s.Number != 0 {
		tx.Set(pointKey(prefixWork, x.ID, s.Number), []byte{})
	}
	*s = Shortcut{}
}
