// Package timeline records who changed what in a drive, and keeps the states between the changes.
// It is a pure function of the store. metaserver/SNAPSHOTS.md has the design.
//
// A moment is a pin of the drive's layer. An interval is the changes from one moment to the next,
// and has the number of the first. In an interval, only one author changes each file.
package timeline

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
	kindHead   = 'h' // -> Timeline
	kindMoment = 'm' // number -> moment
	kindPage   = 'r' // number -> page
	kindIndex  = 'x' // segment, level, digit -> node
	kindWrite  = 'w' // hash of a path -> position of its last record, if that is of a write
)

const (
	recordVersion = 1
	// limitedVersion is that of a head record with MaxBytes, from meta.ClusterV5.
	limitedVersion = 2
)

// Timeline is the head record of a drive's history.
type Timeline struct {
	Drive    meta.DriveID
	Layer    meta.LayerID
	Keep     time.Duration // 0 while it is being deleted
	MaxBytes uint64        // 0 for no limit

	// Intervals from First to Last can be read. Those from Freed to before First await deletion.
	Freed, First, Last uint64
	Expired            int64 // the time of the newest change that has expired
	Shortened          int64
	Entries, Bytes     uint64
	Next               uint64 // the position of the next record in the log
	Revision           uint64 // counts the writes of this record, so that it changes whenever a page does

	// These describe the interval Last.
	Began, Changed int64
	Records        uint32
	Author         string // of all its records, or ""
	Exclusive      bool   // another author's change ends it
	Sealed         bool   // any change ends it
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
	}
}

func (t *Timeline) encode() []byte {
	if t.MaxBytes > 0 {
		return wire.Marshal(nil, limitedVersion, t)
	}
	return wire.Marshal(nil, recordVersion, t)
}

// moment is the state that the drive had from Changed until Taken.
type moment struct {
	Pin            layers.Pin
	Changed, Taken int64
	Start          uint64 // the position of the first record after it
	// Continues marks a further interval of one merge, which repeats the moment before that merge.
	Continues bool
	Undone    Undone // by the patch that follows
}

// Wire codes the fields in order.
func (m *moment) Wire(c *wire.Coder) {
	wire.Uint(c, &m.Pin)
	c.I64(&m.Changed)
	c.I64(&m.Taken)
	c.U64(&m.Start)
	c.Bool(&m.Continues)
	m.Undone.Wire(c)
}

func key(kind byte, drive meta.DriveID) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 64), Prefix, kind), uint64(drive))
}

func (t *Timeline) numberedKey(kind byte, n uint64) []byte {
	return binary.BigEndian.AppendUint64(key(kind, t.Drive), n)
}

func (t *Timeline) momentKey(n uint64) []byte { return t.numberedKey(kindMoment, n) }

func load(v kv.View, key []byte, m wire.Message) (bool, error) {
	val, ok, err := v.Get(key)
	if err != nil || !ok {
		return false, err
	}
	return true, wire.Unmarshal(slices.Clone(val), limitedVersion, m)
}

func store(tx kv.Tx, key []byte, m wire.Message) { tx.Set(key, wire.Marshal(nil, recordVersion, m)) }

// replace writes a pair that counts in Bytes, or deletes it if val is nil. old is its value so far, or nil.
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

// Find returns nil if nothing of the drive's history is stored.
func Find(v kv.View, drive meta.DriveID) (*Timeline, error) {
	t := new(Timeline)
	if ok, err := load(v, key(kindHead, drive), t); !ok || err != nil {
		return nil, err
	}
	return t, nil
}

// IsOn reports whether changes are recorded. t may be nil.
func (t *Timeline) IsOn() bool { return t != nil && t.Keep > 0 }

// All lists the timelines of a group, those that are being deleted included.
func All(v kv.View) (list []*Timeline, _ error) {
	var failed error
	err := v.Scan([]byte{Prefix, kindHead}, []byte{Prefix, kindHead + 1}, func(_, val []byte) bool {
		list = append(list, new(Timeline))
		failed = wire.Unmarshal(slices.Clone(val), limitedVersion, list[len(list)-1])
		return failed == nil
	})
	return list, cmp.Or(err, failed)
}

func (t *Timeline) moment(v kv.View, n uint64) (m moment, _ error) {
	ok, err := load(v, t.momentKey(n), &m)
	if !ok && err == nil {
		err = errs.E("history", errs.Corrupt, fmt.Sprintf("drive %d has no moment %d", t.Drive, n), nil)
	}
	return m, err
}

// start returns the position of an interval's first record, or Next for one after the last.
func (t *Timeline) start(v kv.View, interval uint64) (uint64, error) {
	if interval > t.Last {
		return t.Next, nil
	}
	m, err := t.moment(v, interval)
	return m.Start, err
}

// search returns the first readable moment for which found holds, or Last+1.
func (t *Timeline) search(v kv.View, found func(moment) bool) (n uint64, err error) {
	i := sort.Search(int(t.Last+1-t.First), func(i int) bool {
		m, readErr := t.moment(v, t.First+uint64(i))
		err = cmp.Or(err, readErr)
		return err != nil || found(m)
	})
	return t.First + uint64(i), err
}

// Pins returns a pin for each reference that the timeline holds.
func (t *Timeline) Pins(v kv.View) (pins []layers.Point, _ error) {
	var m moment
	var failed error
	err := v.Scan(t.momentKey(t.Freed), t.momentKey(t.Last+1), func(_, val []byte) bool {
		failed = wire.Unmarshal(val, recordVersion, &m)
		pins = append(pins, layers.Point{Layer: t.Layer, Pin: m.Pin})
		return failed == nil
	})
	return pins, cmp.Or(err, failed)
}

// Status describes a timeline that is on.
func (t *Timeline) Status(v kv.View) (meta.TimelineStatus, error) {
	first, err := t.moment(v, t.First)
	return meta.TimelineStatus{Keep: t.Keep, MaxBytes: t.MaxBytes, Start: first.Changed, Shortened: t.Shortened, Entries: t.Entries, LogBytes: t.Bytes}, err
}
