package badgerhooks

import (
	"bytes"
	"cmp"
	"math"
	"slices"

	badger "github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/y"
)

// pairOverhead bounds what a table needs for a pair beyond its key and value.
const pairOverhead = 32

// Merge is a compaction of some tables into the level below them.
type Merge struct {
	first, last            []byte // of the keys of the upper tables
	UpperBytes, LowerBytes int64
	edgeBytes              int64 // of the lower tables that also have other keys
}

// NextMerge returns the step that Flatten takes next: all of level 0, or else the
// oldest tables of the highest level, of which it takes one.
func NextMerge(db *badger.DB) (m Merge) {
	tables := db.Tables() // by level
	if len(tables) == 0 {
		return m
	}
	level := tables[0].Level
	upper := slices.DeleteFunc(slices.Clone(tables), func(t badger.TableInfo) bool { return t.Level != level })
	below := level + 1
	if level == 0 {
		below = slices.IndexFunc(db.Levels(), func(l badger.LevelInfo) bool { return l.IsBaseLevel })
	} else if level == db.Opts().MaxLevels-1 {
		return m
	} else {
		oldest := slices.MinFunc(upper, func(a, b badger.TableInfo) int { return cmp.Compare(a.MaxVersion, b.MaxVersion) })
		upper = slices.DeleteFunc(upper, func(t badger.TableInfo) bool { return t.MaxVersion != oldest.MaxVersion })
	}
	for _, t := range upper {
		first, last := y.ParseKey(t.Left), y.ParseKey(t.Right)
		if m.first == nil || bytes.Compare(first, m.first) < 0 {
			m.first = first
		}
		if bytes.Compare(last, m.last) > 0 {
			m.last = last
		}
		m.UpperBytes += int64(t.OnDiskSize)
	}
	for _, t := range tables {
		first, last := y.ParseKey(t.Left), y.ParseKey(t.Right)
		if t.Level != below || bytes.Compare(first, m.last) > 0 || bytes.Compare(last, m.first) < 0 {
			continue
		}
		m.LowerBytes += int64(t.OnDiskSize)
		if bytes.Compare(first, m.first) < 0 || bytes.Compare(last, m.last) > 0 {
			m.edgeBytes += int64(t.OnDiskSize)
		}
	}
	return m
}

// KeptBytes bounds what the merge keeps of the lower tables: the versions above discardTs, and
// of each key the newest other one. It stops counting at LowerBytes.
func (m Merge) KeptBytes(db *badger.DB, discardTs uint64) int64 {
	txn := db.NewTransactionAt(math.MaxUint64, false)
	defer txn.Discard()
	it := txn.NewIterator(badger.IteratorOptions{AllVersions: true})
	defer it.Close()
	kept := m.edgeBytes
	var settled []byte // the key whose older versions are dropped
	for it.Seek(m.first); it.Valid() && kept < m.LowerBytes && bytes.Compare(it.Item().Key(), m.last) <= 0; it.Next() {
		item := it.Item()
		if bytes.Equal(item.Key(), settled) {
			continue
		}
		if item.Version() <= discardTs {
			settled = item.KeyCopy(settled)
		}
		if !item.IsDeletedOrExpired() {
			kept += item.EstimatedSize() + pairOverhead
		}
	}
	return kept
}
