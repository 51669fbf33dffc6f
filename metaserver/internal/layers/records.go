// Package layers versions the records of drives, for snapshots and forks. It knows nothing
// about files, and is a pure function of the store. metaserver/SNAPSHOTS.md has the design.
//
// A drive's records are the head of its layer. A pin is a state of a layer that can still be
// read: the first change of a key after the pin saves the old state in an undo record, unless the key is
// new and gets a stamp. A fork
// is a layer that reads what it lacks from a pin of its base. In a long chain of forks, shortcuts keep such reads short.
package layers

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// Versioned has the first bytes of the keys that this package versions. The layer follows
// as eight bytes. No such key may be another one followed by a zero byte, and no value empty.
const Versioned = "ADEIKNOQ"

// First bytes of this package's keys. A name is a versioned key without its layer.
const (
	prefixLayer = 'L' // layer -> Layer
	prefixPin   = 'p' // layer, ^pin -> pinRecord; the newest first
	prefixUndo  = 'h' // layer, name, 0, pin -> version
	prefixIndex = 'i' // layer, pin, name -> empty, for an undo record; or a page of names
	prefixFork  = 'b' // base, pin, layer -> empty. Pin 0 of a root lists the family's stubs
	prefixWork  = 'd' // layer, pin -> where Collect continues; pin Head removes the layer

	prefixShortcut = 'f' // layer, number, name -> an entry of a Shortcut
)

// Owns reports whether a key is one of this package's own.
func Owns(key []byte) bool {
	return slices.Contains([]byte{prefixLayer, prefixPin, prefixUndo, prefixIndex, prefixFork, prefixWork, prefixShortcut}, key[0])
}

// Pin numbers the pinned states of one layer, from 1.
type Pin uint64

// Head stands for the present.
const Head Pin = math.MaxUint64

// Point is a state that can be read.
type Point struct {
	Layer meta.LayerID
	Pin   Pin
}

// Wire codes the fields in order.
func (x *Point) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Layer)
	wire.Uint(c, &x.Pin)
}

// Layer is the record of a layer that is a fork or has had a pin.
type Layer struct {
	ID    meta.LayerID
	Root  meta.LayerID // the first layer of its family
	Base  Point        // zero in the root
	Depth uint32
	Origin

	Last     Pin    // the highest pin so far
	Newest   Pin    // the highest that lives, or 0
	Released uint32 // pins whose undo records await Collect
	// Merged has the pins of the merges that the parent or its snapshots contain. Such a layer
	// leaves its record as a stub, because blocks of its drive live on.
	Merged []Pin
	// Updated has the pins of its parent that the updates of this fork or its snapshots contain.
	Updated []Pin
	Retired bool // its drive was deleted, and only forks read it
	Lent    bool // see Lend
	Stamped bool // see StartStamping

	Shortcut     Shortcut
	Draft        Shortcut // the next Shortcut, while Flatten builds it
	DraftNext    string   // the first name that the draft lacks
	LastShortcut Pin      // the highest number so far
	Copied       bool     // shortcuts of its forks may have copies of its values
}

// Origin describes the drive of a layer, also after its deletion.
type Origin struct {
	Drive    meta.DriveID
	Name     string
	Snapshot string // from which it was forked
	Forked   int64
}

// Wire codes the fields in order.
func (x *Layer) Wire(c *wire.Coder) {
	wire.Uint(c, &x.ID)
	wire.Uint(c, &x.Root)
	x.Base.Wire(c)
	c.U32(&x.Depth)
	wire.Uint(c, &x.Drive)
	c.String(&x.Name)
	c.String(&x.Snapshot)
	c.I64(&x.Forked)
	wire.Uint(c, &x.Last)
	wire.Uint(c, &x.Newest)
	c.U32(&x.Released)
	wire.List(c, &x.Merged, wire.Uint[Pin])
	c.Bool(&x.Retired)
	if c.Version() >= updatedVersion {
		wire.List(c, &x.Updated, wire.Uint[Pin])
	}
	if c.Version() >= stampedVersion {
		c.Bool(&x.Stamped)
	}
	if c.Version() >= shortcutVersion {
		x.Shortcut.Wire(c)
		x.Draft.Wire(c)
		c.String(&x.DraftNext)
		wire.Uint(c, &x.LastShortcut)
		c.Bool(&x.Copied)
	}
	if c.Version() >= lentVersion {
		c.Bool(&x.Lent)
	}
}

type pinRecord struct{ Refs uint64 }

// Wire codes the count.
func (x *pinRecord) Wire(c *wire.Coder) { c.U64(&x.Refs) }

// version is a layer's own state of a key. An empty value is a tombstone, which hides the base's.
type version struct {
	present bool
	value   []byte
	after   Pin // its stamp, or 0
}

func (s version) equal(o version) bool {
	return s.present == o.present && bytes.Equal(s.value, o.value)
}

// encode returns the value of an undo record, which is empty if the key was not present.
func (s version) encode() []byte {
	if !s.present {
		return []byte{}
	}
	return s.appendTo([]byte{recordVersion})
}

// undoVersion is the inverse of encode. It copies the value.
func undoVersion(name, val []byte) version {
	if len(val) == 0 {
		return version{}
	}
	return headVersion(name[0], bytes.Clone(val[1:]))
}

const (
	recordVersion   = 1
	updatedVersion  = 2     // of a Layer with Updated, which only meta.ClusterV4 writes
	stampedVersion  = 3     // of a Layer with Stamped, likewise
	shortcutVersion = 4     // of a Layer that has had a Shortcut or is Copied, which only meta.ClusterV5 writes
	lentVersion     = 5     // of a Layer with Lent, from cluster version 6
	layerEnd        = 1 + 8 // the length of a key up to and including its layer
	undoSuffix      = 1 + 8
)

func isVersioned(key []byte) bool {
	return len(key) >= layerEnd && strings.IndexByte(Versioned, key[0]) >= 0
}

func layerKey(prefix byte, id meta.LayerID) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 64), prefix), uint64(id))
}

func pointKey(prefix byte, id meta.LayerID, pin Pin) []byte {
	return binary.BigEndian.AppendUint64(layerKey(prefix, id), uint64(pin))
}

func pointOf(key []byte) Point {
	return Point{layerOf(key), Pin(binary.BigEndian.Uint64(key[layerEnd:]))}
}

func layerOf(key []byte) meta.LayerID { return meta.LayerID(binary.BigEndian.Uint64(key[1:])) }

func nameOf(key []byte) []byte {
	name := make([]byte, 1+len(key)-layerEnd)
	name[0] = key[0]
	copy(name[1:], key[layerEnd:])
	return name
}

func headKey(id meta.LayerID, name []byte) []byte { return append(layerKey(name[0], id), name[1:]...) }

func undoPrefix(id meta.LayerID, name []byte) []byte {
	return append(layerKey(prefixUndo, id), name...)
}

func undoKey(id meta.LayerID, name []byte, pin Pin) []byte {
	return binary.BigEndian.AppendUint64(append(undoPrefix(id, name), 0), uint64(pin))
}

func splitUndoKey(key []byte) (name []byte, pin Pin) {
	return key[layerEnd : len(key)-undoSuffix], Pin(lastInt(key))
}

func lastInt(key []byte) uint64 { return binary.BigEndian.Uint64(key[len(key)-8:]) }

func indexKey(id meta.LayerID, pin Pin, name []byte) []byte {
	return append(pointKey(prefixIndex, id, pin), name...)
}

func indexedName(key []byte) []byte { return key[layerEnd+8:] }

func pinKey(p Point) []byte { return pointKey(prefixPin, p.Layer, ^p.Pin) }

func forkKey(base Point, id meta.LayerID) []byte {
	return binary.BigEndian.AppendUint64(pointKey(prefixFork, base.Layer, base.Pin), uint64(id))
}

func load(v kv.View, key []byte, m wire.Message) (bool, error) {
	val, ok, err := v.Get(key)
	if err != nil || !ok {
		return false, err
	}
	return true, wire.Unmarshal(val, recordVersion, m)
}

func store(tx kv.Tx, key []byte, m wire.Message) { tx.Set(key, wire.Marshal(nil, recordVersion, m)) }

func (x *Layer) save(tx kv.Tx) {
	version := uint8(recordVersion)
	if x.Lent {
		version = lentVersion
	} else if x.LastShortcut != 0 || x.Copied {
		version = shortcutVersion
	} else if x.Stamped {
		version = stampedVersion
	} else if len(x.Updated) > 0 {
		version = updatedVersion
	}
	tx.Set(layerKey(prefixLayer, x.ID), wire.Marshal(nil, version, x))
}

// Find reads the record of a layer. It returns nil for a plain drive.
func Find(v kv.View, id meta.LayerID) (*Layer, error) {
	val, ok, err := v.Get(layerKey(prefixLayer, id))
	if err != nil || !ok {
		return nil, err
	}
	l := new(Layer)
	return l, wire.Unmarshal(val, lentVersion, l)
}

// Get is Find for a layer that must have a record.
func Get(v kv.View, id meta.LayerID) (*Layer, error) {
	l, err := Find(v, id)
	if l == nil && err == nil {
		err = errs.E("layers", errs.Corrupt, fmt.Sprintf("layer %d has no record", id), nil)
	}
	return l, err
}

// All lists the records of a group's layers, oldest first.
func All(v kv.View) ([]Layer, error) { return From(v, 0) }

// From is All for the layers from an id on.
func From(v kv.View, first meta.LayerID) (list []Layer, err error) {
	err = Each(v, layerKey(prefixLayer, first), []byte{prefixLayer + 1}, func(_, val []byte) error {
		list = append(list, Layer{})
		return wire.Unmarshal(val, lentVersion, &list[len(list)-1])
	})
	return list, err
}

// Each calls fn for the pairs of v with keys from lo to below hi, until fn fails.
func Each(v kv.View, lo, hi []byte, fn func(key, val []byte) error) error {
	var failed error
	err := v.Scan(lo, hi, func(key, val []byte) bool {
		failed = fn(key, val)
		return failed == nil
	})
	return cmp.Or(err, failed)
}

type pair struct{ key, val []byte }

// firstPairs returns copies of up to limit pairs of a range, and at least one if there is any.
func firstPairs(v kv.View, lo, hi []byte, limit int) (list []pair, err error) {
	err = v.Scan(lo, hi, func(key, val []byte) bool {
		list = append(list, pair{bytes.Clone(key), bytes.Clone(val)})
		return len(list) < limit
	})
	return list, err
}
