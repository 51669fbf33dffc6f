// Package history is a drive's history: it records who changed which path, and keeps the states
// between the changes, so that they can be listed, undone and restored. Every replica runs it while
// it applies an entry, so it is a pure function of the store. metaserver/SNAPSHOTS.md has the design.
//
// # Checkpoints and intervals
//
// The history stores no file contents. It pins the drive from time to time, as a snapshot does;
// such a pin is an automatic checkpoint. An interval is the changes from one checkpoint to the next, and
// has the number of the checkpoint at its start. The central invariant is that in an interval, only one author
// changes each path. The checkpoints on both sides of an interval then hold exactly the state before
// and after each author's change, which is what an undo needs.
//
// For example, A and B work within the same second:
//
//	checkpoint 1
//	  interval 1: A writes /a, B writes /b, A writes /a again
//	checkpoint 2  (taken because B is about to write /a)
//	  interval 2: B writes /a
//
// A's change of /a is the difference between checkpoints 1 and 2 at that path. B's change of /a is the
// difference between checkpoint 2 and the live drive.
//
// # The log
//
// Each change is a record in the log, at a position that counts from 1. A page is the 16 records
// that share a key. A segment is 64 pages, and is added to the index when it is complete.
//
//	record.go            decides when to take a checkpoint, and makes the records
//	versions.go          takes further checkpoints, so that the result of each entry can be restored
//	log.go, page.go      append records, and store them
//	index.go             finds the pages with the records of an author and a path
//	walk.go, query.go    read the selected records, for a listing
//	seal.go              keeps the meaning of the IDs that a listing shows
//	links.go             finds the records of a file under its other names
//	bounds.go            limits a selection by times and entries
//	steps.go, undone.go  turn the selected records into the steps of an undo
//	earlierundos.go      keeps an undo from taking a change back twice
//	restore.go, redo.go  find what a restore and a redo bring back
//	expire.go            turns a history on and off, and deletes old intervals
package history

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"sort"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// Prefix is the first byte of this package's keys. A kind and the drive follow.
const Prefix = '#'

const (
	kindHead       = 'h' // -> Timeline
	kindCheckpoint = 'm' // number -> checkpoint
	kindPage       = 'r' // number -> page
	kindIndex      = 'x' // segment, level, digit -> node
	kindWrite      = 'w' // hash of a path -> position of the path's last record, if that record is a write; but see KeepsWritesOfDeleted
)

const (
	recordVersion = 1
	// limitedVersion is the version of a head record with MaxBytes or BudgetFull, from meta.ClusterV5.
	limitedVersion = 2
)

// Timeline is the head record of a drive's history. The released state.TimelineOf returns it, so it keeps that name.
type Timeline struct {
	Drive    meta.DriveID
	Layer    meta.LayerID
	Keep     time.Duration // how long changes are kept; 0 if the history is off
	MaxBytes uint64        // 0 for no limit

	// The intervals from First to Last can be read. The intervals from Freed to First-1 have expired, and await deletion.
	Freed, First, Last uint64
	Expired            int64  // the time of the newest change that has expired
	Shortened          int64  // when the history was last cut early, for lack of space; or 0
	Entries, Bytes     uint64 // the stored records, and the size of their pages and index
	Next               uint64 // the position of the next record in the log
	Revision           uint64 // counts the writes of this record, so that it changes whenever a page does; see Cache

	BudgetFull int64 // when the budget for the checkpoints of versions.go has refilled; 0 if it was never used

	// The remaining fields describe the newest interval, Last.
	Began, Changed int64  // when the interval began, and the time of the drive's last change
	Records        uint32 // how many the interval has
	Author         string // the author of all its records, or "" if there are several
	Exclusive      bool   // a change by another author must start a new interval
	Sealed         bool   // any change must start a new interval
}

// Wire codes the fields in order.
func (t *Timeline) Wire(c *wire.Coder) {
	wire.Uint(c, &t.Drive)
	wire.Uint(c, &t.Layer)
	for _, n := range []*int64{(*int64)(&t.Keep), &t.Expired, &t.Shortened, &t.Began, &t.Changed} {
		c.I64(n)
	}
	for _, n := range []*uint64{&t.Freed, &t.First, &t.Last, &t.Entries, &t.Bytes, &t.Next, &t.Revision} {
		c.U64(n)
	}
	c.U32(&t.Records)
	c.String(&t.Author)
	c.Bool(&t.Exclusive)
	c.Bool(&t.Sealed)
	if c.Version() >= limitedVersion {
		c.U64(&t.MaxBytes)
		c.I64(&t.BudgetFull)
	}
}

func (t *Timeline) encode() []byte {
	if t.MaxBytes > 0 || t.BudgetFull != 0 {
		return wire.Marshal(nil, limitedVersion, t)
	}
	return wire.Marshal(nil, recordVersion, t)
}

// checkpoint is a pinned state of the drive. The drive had that state from the time Changed until at least Taken.
type checkpoint struct {
	Pin            layers.Pin
	Changed, Taken int64
	Start          uint64 // the position of the first record after the checkpoint
	// Continues is set if a merge has more changes than fit one interval. No state in the middle of a
	// merge may be restored, so each further interval repeats the checkpoint from before the merge.
	Continues bool
	Undone    Undone // set if the interval after the checkpoint is an undo, a restore or a redo
}

// Wire codes the fields in order.
func (cp *checkpoint) Wire(c *wire.Coder) {
	wire.Uint(c, &cp.Pin)
	c.I64(&cp.Changed)
	c.I64(&cp.Taken)
	c.U64(&cp.Start)
	c.Bool(&cp.Continues)
	cp.Undone.Wire(c)
}

func key(kind byte, drive meta.DriveID) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 64), Prefix, kind), uint64(drive))
}

func (t *Timeline) numberedKey(kind byte, n uint64) []byte {
	return binary.BigEndian.AppendUint64(key(kind, t.Drive), n)
}

func (t *Timeline) checkpointKey(n uint64) []byte { return t.numberedKey(kindCheckpoint, n) }

func load(v kv.View, key []byte, m wire.Message) (bool, error) {
	val, ok, err := v.Get(key)
	if err != nil || !ok {
		return false, err
	}
	return true, wire.Unmarshal(slices.Clone(val), limitedVersion, m)
}

func store(tx kv.Tx, key []byte, m wire.Message) { tx.Set(key, wire.Marshal(nil, recordVersion, m)) }

// replace writes a pair and adjusts Bytes. old is the value so far, or nil. A nil val deletes the pair.
func (t *Timeline) replace(tx kv.Tx, key, old, val []byte) {
	if old != nil {
		t.Bytes -= uint64(len(key) + len(old))
	}
	if val == nil {
		tx.Delete(key)
		return
	}
	t.Bytes += uint64(len(key) + len(val))
	tx.Set(key, val)
}

func (t *Timeline) save(tx kv.Tx) {
	t.Revision++
	tx.Set(key(kindHead, t.Drive), t.encode())
}

// Find returns the head record of a drive's history, or nil if nothing of the history is stored.
func Find(v kv.View, drive meta.DriveID) (*Timeline, error) {
	t := new(Timeline)
	if ok, err := load(v, key(kindHead, drive), t); !ok || err != nil {
		return nil, err
	}
	return t, nil
}

// IsOn reports whether changes are recorded. t may be nil.
func (t *Timeline) IsOn() bool { return t != nil && t.Keep > 0 }

// All lists the histories of a group, including the histories that are off.
func All(v kv.View) (list []*Timeline, err error) {
	err = layers.Each(v, []byte{Prefix, kindHead}, []byte{Prefix, kindHead + 1}, func(_, val []byte) error {
		list = append(list, new(Timeline))
		return wire.Unmarshal(slices.Clone(val), limitedVersion, list[len(list)-1])
	})
	return list, err
}

func (t *Timeline) checkpoint(v kv.View, n uint64) (cp checkpoint, _ error) {
	ok, err := load(v, t.checkpointKey(n), &cp)
	if !ok && err == nil {
		err = errs.E("history", errs.Corrupt, fmt.Sprintf("drive %d has no moment %d", t.Drive, n), nil)
	}
	return cp, err
}

// start returns the position of an interval's first record. For the interval after the last, it returns Next.
func (t *Timeline) start(v kv.View, interval uint64) (uint64, error) {
	if interval > t.Last {
		return t.Next, nil
	}
	cp, err := t.checkpoint(v, interval)
	return cp.Start, err
}

// search returns the number of the first readable checkpoint for which found holds, or Last+1.
// It is a binary search, so found must also hold for all later checkpoints.
func (t *Timeline) search(v kv.View, found func(checkpoint) bool) (n uint64, err error) {
	i := sort.Search(int(t.Last+1-t.First), func(i int) bool {
		cp, readErr := t.checkpoint(v, t.First+uint64(i))
		err = cmp.Or(err, readErr)
		return err != nil || found(cp)
	})
	return t.First + uint64(i), err
}

// Pins returns the pin of each stored checkpoint. A pin is listed once for each reference that the history holds.
func (t *Timeline) Pins(v kv.View) (pins []layers.Point, err error) {
	err = layers.Each(v, t.checkpointKey(t.Freed), t.checkpointKey(t.Last+1), func(_, val []byte) error {
		var cp checkpoint
		err := wire.Unmarshal(val, recordVersion, &cp)
		pins = append(pins, layers.Point{Layer: t.Layer, Pin: cp.Pin})
		return err
	})
	return pins, err
}

// Status describes a history that is on.
func (t *Timeline) Status(v kv.View) (meta.TimelineStatus, error) {
	first, err := t.checkpoint(v, t.First)
	return meta.TimelineStatus{Keep: t.Keep, MaxBytes: t.MaxBytes, Start: first.Changed, Shortened: t.Shortened, Entries: t.Entries, LogBytes: t.Bytes}, err
}

// Heads is the prefix of the keys of head records, by which a group finds its histories. A drive's id follows.
const Heads = string(Prefix) + string(kindHead)

// Renumber changes the layer in a head record, for a drive that moves to another group.
// No other record of a history names a layer.
func Renumber(head []byte, to func(meta.LayerID) meta.LayerID) ([]byte, error) {
	var t Timeline
	err := wire.Unmarshal(head, limitedVersion, &t)
	t.Layer = to(t.Layer)
	return t.encode(), err
}
