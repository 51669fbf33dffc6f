package timeline

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"iter"
	"strings"

	"agentdrive/internal/kv"
)

// The index leads a query from an author and a path to the intervals that have its answer. Two kinds
// of record come in long series, and only the end of a series is indexed. A query goes back from there.
//   - Writes to a file by one author: each record names the interval of the one that it continues.
//   - Changes of one name in the successive batches of a directory that is made again and again.

// indexIntervalStart is where the interval begins in a key of the index.
const indexIntervalStart = 2 + 8 + 16

// subject is what a query selects. The author "" is anybody.
type subject struct{ author, path string }

// indexKey exists if an author has changed something at or below a path in an interval, except in
// a series. That of anybody has the position of the path's last record. It also exists for anybody and the contents of a batch.
func (t *Timeline) indexKey(author, path string, interval uint64) []byte {
	sum := sha256.Sum256([]byte(path + "\x00" + author))
	return binary.BigEndian.AppendUint64(append(key(kindIndex, t.Drive), sum[:16]...), ^interval)
}

// seriesKey marks the end of a series. It belongs to one record, or with the position 0 to one batch.
func (t *Timeline) seriesKey(s subject, interval uint64, position uint32) []byte {
	return binary.BigEndian.AppendUint32(t.indexKey(s.author, s.path, interval), position)
}

func intervalOf(indexKey []byte) uint64 {
	return ^binary.BigEndian.Uint64(indexKey[indexIntervalStart:])
}

// newestIndexed returns the intervals of the first keys of a subject, from newest down to oldest.
func (t *Timeline) newestIndexed(v kv.View, s subject, newest, oldest uint64, limit int) (intervals []uint64, err error) {
	err = v.Scan(t.indexKey(s.author, s.path, newest), t.indexKey(s.author, s.path, oldest-1), func(key, _ []byte) bool {
		intervals = append(intervals, intervalOf(key))
		return len(intervals) < limit
	})
	return intervals, err
}

func (r *record) indexedAuthors() []string {
	if r.Via == "" {
		return []string{"", r.Author}
	}
	return []string{"", r.Author, r.Via}
}

func parent(path string) string { return path[:strings.LastIndexByte(path, '/')] }

// subjects yields all that select the record.
func (r *record) subjects() iter.Seq[subject] {
	return func(yield func(subject) bool) {
		for path := r.path(); ; path = parent(path) {
			for _, author := range r.indexedAuthors() {
				if !yield(subject{author, path}) {
					return
				}
			}
			if path == "" {
				return
			}
		}
	}
}

// continuationKeys returns the keys of a record that continues another.
func (t *Timeline) continuationKeys(interval uint64, r *record) (keys [][]byte) {
	for s := range r.subjects() {
		if s != (subject{"", r.path()}) { // that one has the key with the position
			keys = append(keys, t.seriesKey(s, interval, r.position))
		}
	}
	return keys
}

func (t *Timeline) deleteContinuation(tx kv.Tx, interval uint64, r *record) {
	tx.Delete(t.indexKey("", r.path(), interval))
	for _, key := range t.continuationKeys(interval, r) {
		tx.Delete(key)
	}
}

// index adds the keys of a record, except that with its position.
func (r *Recorder) index(rec *record) error {
	if rec.Continues != 0 {
		for _, key := range r.continuationKeys(r.Last, rec) {
			r.tx.Set(key, []byte{})
		}
		return nil
	}
	path := rec.path()
	for _, author := range rec.indexedAuthors() {
		if author != "" {
			r.tx.Set(r.indexKey(author, path, r.Last), []byte{})
		}
		if err := r.indexAbove(author, path); err != nil {
			return err
		}
	}
	return nil
}

// indexAbove adds the directories above a path to the index, up to the first that is there.
func (r *Recorder) indexAbove(author, path string) error {
	for path != "" {
		if path = parent(path); r.indexed[subject{author, path}] {
			break
		}
		r.indexed[subject{author, path}] = true
		key := r.indexKey(author, path, r.Last)
		if _, found, err := r.tx.Get(key); found || err != nil {
			return err
		}
		r.tx.Set(key, []byte{})
	}
	return nil
}

// unindexedBatches is how many of a directory's batches may end a series without a key: the newest may
// still grow, so what the one before it ends is not known.
const unindexedBatches = 2

// indexBatch adds a directory's new batch, and the series that end in the last batch but two.
func (r *Recorder) indexBatch(dir string) error {
	earlier, err := r.newestIndexed(r.tx, subject{"", contents(dir)}, r.Last, r.First, unindexedBatches)
	r.tx.Set(r.indexKey("", contents(dir), r.Last), []byte{})
	if len(earlier) < unindexedBatches || err != nil {
		return err
	}
	newer, newerErr := loadBatch(r.tx, r.batchKey(earlier[0], dir))
	older, err := loadBatch(r.tx, r.batchKey(earlier[1], dir))
	if err := cmp.Or(newerErr, err); err != nil {
		return err
	}
	continued := newer.names()
	for s := range older.names() { // the order does not matter
		if !continued[s] {
			r.tx.Set(r.seriesKey(s, earlier[1], 0), []byte{})
		}
	}
	return nil
}

// names returns the subjects that have the very path of a record. b may be nil.
func (b *batch) names() map[subject]bool {
	names := map[subject]bool{}
	if b == nil {
		return names
	}
	for _, r := range b.records {
		for _, author := range r.indexedAuthors() {
			names[subject{author, r.path()}] = true
		}
	}
	return names
}

// deleteIndex deletes the keys of a batch. deleted has the subjects that are gone from its interval.
func (t *Timeline) deleteIndex(tx kv.Tx, interval uint64, b *batch, deleted map[subject]bool) error {
	if dir, ok := b.directory(); ok {
		tx.Delete(t.indexKey("", contents(dir), interval))
		for s := range b.names() {
			key := t.seriesKey(s, interval, 0)
			_, found, err := tx.Get(key) // few exist, and a deletion is a write
			if err != nil {
				return err
			} else if found {
				tx.Delete(key)
			}
		}
		return nil
	}
	for _, r := range b.records {
		if r.Continues != 0 {
			if !r.Superseded {
				t.deleteContinuation(tx, interval, r)
			}
			continue
		}
		for s := range r.subjects() {
			if !deleted[s] {
				deleted[s] = true
				tx.Delete(t.indexKey(s.author, s.path, interval))
			}
		}
	}
	return nil
}
