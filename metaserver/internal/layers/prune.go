package layers

import (
	"bytes"
	"cmp"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// A retired layer is read only through its forks. Pruning frees the values that all of them
// have replaced or deleted, and those that were written after the last was made. Searching
// reads the whole layer, so the leader does that outside the Raft log and proposes what it finds.

// maxForkVisits ends a search early. Prune repeats its checks in one Raft entry, and a
// record may need one for each fork.
const maxForkVisits = 4096

// FindUnreachable examines up to limit stored records of a retired layer, from the key from on.
// It returns the keys for Prune, and where to continue, or nil at the end.
func FindUnreachable(v kv.View, id meta.LayerID, from []byte, limit int) (keys [][]byte, next []byte, err error) {
	r := newReachability(v)
	for _, prefix := range append([]byte(Versioned), prefixUndo) {
		lo, hi := layerKey(prefix, id), layerKey(prefix, id+1)
		if bytes.Compare(from, hi) >= 0 {
			continue
		}
		if bytes.Compare(from, lo) > 0 {
			lo = from
		}
		pairs, err := firstPairs(v, lo, hi, limit+1)
		if err != nil {
			return nil, nil, err
		}
		for _, p := range pairs {
			if limit == 0 || r.visits >= maxForkVisits {
				return keys, p.key, nil
			}
			limit--
			unreachable, err := r.isUnreachable(storedRecord(p))
			if err != nil {
				return nil, nil, err
			}
			if unreachable {
				keys = append(keys, p.key)
			}
		}
	}
	return keys, nil, nil
}

// Prune frees those of the records that are still unreachable.
func Prune(tx kv.Tx, keys [][]byte, book Ledger) error {
	r := newReachability(tx)
	for _, key := range keys {
		val, ok, err := tx.Get(key)
		if err != nil {
			return err
		}
		if !ok || key[0] != prefixUndo && !isVersioned(key) {
			continue
		}
		rec := storedRecord(pair{key, val})
		unreachable, err := r.isUnreachable(rec)
		if err != nil {
			return err
		}
		if unreachable {
			book.add(rec.name, rec.version, -1)
			// An undo record stays, as "not present", so that Changes still lists its name.
			put(tx, key, version{present: rec.at.Pin != Head})
		}
	}
	return nil
}

// record is a pair of a head or an undo table.
type record struct {
	at Point
	namedVersion
}

func storedRecord(p pair) record {
	if p.key[0] != prefixUndo {
		return record{Point{layerOf(p.key), Head}, namedVersion{nameOf(p.key), headVersion(p.key[0], p.val)}}
	}
	name, pin := splitUndoKey(p.key)
	return record{Point{layerOf(p.key), pin}, namedVersion{name, undoVersion(name, p.val)}}
}

type reachability struct {
	store  kv.View
	layers map[meta.LayerID]*Layer
	forks  map[meta.LayerID][]*Layer
	visits int // of forks, summed over all records
}

func newReachability(v kv.View) *reachability {
	return &reachability{store: v, layers: map[meta.LayerID]*Layer{}, forks: map[meta.LayerID][]*Layer{}}
}

func (r *reachability) isUnreachable(rec record) (_ bool, err error) {
	l := r.layers[rec.at.Layer]
	if l == nil {
		l, err = Find(r.store, rec.at.Layer)
		r.layers[rec.at.Layer] = l
	}
	if err != nil || l == nil || !l.Retired || !rec.present {
		return false, err
	}
	reached, err := r.anyForkReads(l, rec.name, func(at level) (bool, error) {
		_, pin, err := at.undo(r.store, rec.name)
		return (pin == rec.at.Pin || pin == 0 && rec.at.Pin == Head) && rec.after < at.pin, err
	})
	return !reached, err
}

// anyForkReads reports whether a fork of l reads a name from it, at a pin that matches.
func (r *reachability) anyForkReads(l *Layer, name []byte, matches func(level) (bool, error)) (_ bool, err error) {
	forks, known := r.forks[l.ID]
	if !known {
		forks, err = Forks(r.store, l.ID)
		r.forks[l.ID] = forks
	}
	var match, reads bool
	for i := 0; i < len(forks) && !reads && err == nil; i++ {
		r.visits++
		if i == 0 || forks[i].Base != forks[i-1].Base {
			match, err = matches(level{l, forks[i].Base.Pin})
		}
		if match && err == nil {
			reads, err = r.readsBase(forks[i], name)
		}
	}
	return reads, err
}

// readsBase reports whether any readable state of l, or of its forks, gets a name from l's base.
func (r *reachability) readsBase(l *Layer, name []byte) (bool, error) {
	if l.Retired {
		return r.anyForkReads(l, name, func(at level) (bool, error) {
			own, err := at.own(r.store, name)
			return !own.present, err
		})
	}
	own, err := readHead(r.store, headKey(l.ID, name))
	if err != nil || !own.present || l.Newest == 0 {
		return !own.present, err
	}
	var lacked bool
	var previous Pin // of the last undo record
	visit := func(s version, until Pin) bool {
		var denied Pin // the newest pin that is older than the stamp
		if s.after > previous {
			denied, err = pinBefore(r.store, Point{l.ID, s.after + 1})
		}
		lacked, previous = !s.present || denied > previous, until
		return !lacked && err == nil
	}
	scanErr := r.store.Scan(undoKey(l.ID, name, 0), undoKey(l.ID, name, Head), func(key, val []byte) bool {
		return visit(undoVersion(name, val), Pin(lastInt(key)))
	})
	if !lacked && err == nil {
		visit(own, Head)
	}
	return lacked, cmp.Or(scanErr, err)
}
