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

// Search looks for unreachable records in one state of the store. The layers of a chain share
// what it learns about their forks.
type Search struct {
	reach *reachability
	left  int
}

// NewSearch returns a Search that examines up to limit stored records in all.
func NewSearch(v kv.View, limit int) *Search {
	r := newReachability(v)
	r.keepTombstones = true
	return &Search{r, limit}
}

// FindUnreachable examines the stored records of a retired layer, from the key from on. It returns the keys
// for Prune, and where a new Search must continue, or nil at the end.
func (s *Search) FindUnreachable(id meta.LayerID, from []byte) (keys [][]byte, next []byte, err error) {
	r := s.reach
	for _, prefix := range append([]byte(Versioned), prefixUndo) {
		lo, hi := layerKey(prefix, id), layerKey(prefix, id+1)
		if bytes.Compare(from, hi) >= 0 {
			continue
		}
		if bytes.Compare(from, lo) > 0 {
			lo = from
		}
		pairs, err := firstPairs(r.store, lo, hi, s.left+1)
		if err != nil {
			return nil, nil, err
		}
		for _, p := range pairs {
			if s.left == 0 || r.visits >= maxForkVisits {
				return keys, p.key, nil
			}
			s.left--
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
	ends   map[meta.LayerID]*lineEnd
	visits int // of forks, summed over all records

	keepTombstones bool
}

func newReachability(v kv.View) *reachability {
	return &reachability{store: v, layers: map[meta.LayerID]*Layer{}, forks: map[meta.LayerID][]*Layer{}, ends: map[meta.LayerID]*lineEnd{}}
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
	reached, err := r.anyForkReads(l, rec, func(at level) (bool, error) {
		_, pin, err := at.undo(r.store, rec.name)
		return (pin == rec.at.Pin || pin == 0 && rec.at.Pin == Head) && rec.after < at.pin, err
	})
	return !reached, err
}

func (r *reachability) forksOf(l *Layer) (forks []*Layer, err error) {
	forks, known := r.forks[l.ID]
	if !known {
		forks, err = Forks(r.store, l.ID)
		r.forks[l.ID] = forks
	}
	return forks, err
}

// anyForkReads reports whether a fork of l reads a record through l, at a pin that matches.
func (r *reachability) anyForkReads(l *Layer, rec record, matches func(level) (bool, error)) (bool, error) {
	forks, err := r.forksOf(l)
	var match, reads bool
	for i := 0; i < len(forks) && !reads && err == nil; i++ {
		r.visits++
		if i == 0 || forks[i].Base != forks[i-1].Base {
			match, err = matches(level{l, forks[i].Base.Pin})
		}
		switch {
		case !match || err != nil:
		case r.mustStay(rec):
			reads = true
		case l.ID != rec.at.Layer && len(forks) == 1 && len(rec.value) > 0:
			reads, err = r.lineReads(forks[i], rec)
		default:
			reads, err = r.readsBase(forks[i], rec)
		}
	}
	return reads, err
}

// mustStay reports whether shortcuts rely on a record at the pin of a fork, even if newer layers hide the record.
// Only a Search spares tombstones, because Prune must decide as it does in releases without shortcuts.
func (r *reachability) mustStay(rec record) bool {
	if len(rec.value) == 0 {
		return r.keepTombstones
	}
	return r.layers[rec.at.Layer].Copied && mayCopy(rec.name)
}

// A line is a sequence of retired layers with one fork each, such as the deleted ancestors of a drive.
// lineEnd is the first layer after a line.
type lineEnd struct {
	layer *Layer
	bases []level
}

// lineReads is readsBase for a record with a value. It passes a line with one read, whatever its length.
func (r *reachability) lineReads(l *Layer, rec record) (bool, error) {
	end, err := r.endOfLine(l)
	if err != nil {
		return false, err
	}
	if end.layer.ID != l.ID {
		if val, from, err := locate(r.store, end.bases, rec.name); err != nil || len(val) == 0 || from != rec.at.Layer {
			return false, err
		}
	}
	return r.readsBase(end.layer, rec)
}

func (r *reachability) endOfLine(l *Layer) (_ *lineEnd, err error) {
	var line []meta.LayerID
	for r.ends[l.ID] == nil {
		var forks []*Layer
		if l.Retired {
			if forks, err = r.forksOf(l); err != nil {
				return nil, err
			}
		}
		if len(forks) == 1 {
			line, l = append(line, l.ID), forks[0]
			continue
		}
		bases, err := l.bases(r.store)
		if err != nil {
			return nil, err
		}
		r.ends[l.ID] = &lineEnd{l, bases}
	}
	for _, id := range line {
		r.ends[id] = r.ends[l.ID]
	}
	return r.ends[l.ID], nil
}

// readsBase reports whether any readable state of l, or of its forks, gets a record from l's base, which shows it.
func (r *reachability) readsBase(l *Layer, rec record) (bool, error) {
	name := rec.name
	if l.Retired {
		return r.anyForkReads(l, rec, func(at level) (bool, error) {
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
