package tree

import (
	"bytes"
	"cmp"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// recordVersion is the version of every record of this package. A change of a
// layout raises it and keeps decoding the older ones.
const recordVersion = 4

// tieredVersion is the version of a BlockRec with Born or Cold, which only
// meta.ClusterV2 writes.
const tieredVersion = 5

// writerVersion is the version of a BlockRec with a Writer, which only
// meta.ClusterV3 writes.
const writerVersion = 6

// dirQuotaVersion is the version of counters with DirQuotas, which only meta.ClusterV3 writes.
const dirQuotaVersion = 5

// encode makes the value of a record.
func encode(m wire.Message) []byte {
	if n, ok := m.(*inode); ok && n.Original != 0 {
		return wire.Marshal(nil, record.CopyVersion, m)
	}
	if n, ok := m.(*inode); ok && (n.NameHint != 0 || n.Written.Serial != 0) {
		return wire.Marshal(nil, record.SnapshotVersion, m)
	}
	if b, ok := m.(*BlockRec); ok && b.Writer != 0 {
		return wire.Marshal(nil, writerVersion, m)
	}
	if b, ok := m.(*BlockRec); ok && (b.Born != 0 || b.Cold != nil) {
		return wire.Marshal(nil, tieredVersion, m)
	}
	if c, ok := m.(*counters); ok && c.DirQuotas != 0 {
		return wire.Marshal(nil, dirQuotaVersion, m)
	}
	if x, ok := m.(*record.MergeMark); ok && x.SpentPushes != 0 {
		return wire.Marshal(nil, record.SpentPushesVersion, m)
	}
	if x, ok := m.(*record.MergeMark); ok && len(x.LeftOut) > 0 {
		return wire.Marshal(nil, record.LeftOutVersion, m)
	}
	return wire.Marshal(nil, recordVersion, m)
}

// decode reads the value val of key k into m; byte strings in m alias val.
func decode(k, val []byte, m wire.Message) error {
	newest := uint8(recordVersion)
	switch m.(type) {
	case *BlockRec:
		newest = writerVersion
	case *inode:
		newest = record.CopyVersion
	case *counters:
		newest = dirQuotaVersion
	case *record.MergeMark:
		newest = record.SpentPushesVersion
	}
	if err := wire.Unmarshal(val, newest, m); err != nil {
		return errs.E("tree.decode", errs.Other, fmt.Sprintf("record %q", k), err)
	}
	return nil
}

// get reads the record under k into m, if it is there.
func get(v kv.View, k []byte, m wire.Message) (bool, error) {
	val, ok, err := v.Get(k)
	if err != nil || !ok {
		return false, err
	}
	return true, decode(k, val, m)
}

// The records that package planner reads too.
type (
	inode = record.Inode // the record of an inode
	trim  = record.Trim  // a range of dead extents
	xattr = record.Xattr // an extended attribute in the inode
)

// entry is the record of a name.
type entry struct {
	Ino  meta.Ino
	Type uint32 // type bits of the mode
}

// Wire codes the fields in order.
func (x *entry) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Ino)
	c.U32(&x.Type)
	if c.Decoding() && c.Err() == nil && (x.Ino == 0 || x.Type&^meta.ModeType != 0) {
		c.Fail("entry of inode %d, type %o", x.Ino, x.Type)
	}
}

// counters is the record of a layer.
type counters struct {
	NextGroup   uint64 // locality group
	NextContent uint64
	Bytes       uint64 // sum of Attr.Bytes of all inodes
	Files       uint64 // inodes, orphans included
	Dropped     bool   // the layer waits for its removal; nothing lives in it
	DirQuotas   uint32 // directories with a quota
}

// Wire codes the fields in order.
func (x *counters) Wire(c *wire.Coder) {
	c.U64(&x.NextGroup)
	c.U64(&x.NextContent)
	c.U64(&x.Bytes)
	c.U64(&x.Files)
	c.Bool(&x.Dropped)
	if c.Version() >= dirQuotaVersion {
		c.U32(&x.DirQuotas)
	}
}

// extent is the record of a range of a file. Off follows from the key and Len.
type extent struct {
	meta.Extent
	Version uint64 // DataVersion of the inode when it was written
}

func (x *extent) end() uint64 { return x.Off + uint64(x.Len) }

// isTrimmed reports whether the mark t makes the extent dead.
func (x *extent) isTrimmed(t trim) bool {
	return x.Version < t.Version && x.Off >= t.From && x.end() <= t.To
}

// Wire codes everything but Off.
func (x *extent) Wire(c *wire.Coder) {
	c.U64(&x.Version)
	wire.Uint(c, &x.Kind)
	switch x.Kind {
	case meta.ExtentInline:
		c.Bytes(&x.Inline)
		if c.Decoding() && c.Err() == nil {
			x.Len = uint32(len(x.Inline))
			x.Inline = bytes.Clone(x.Inline)
		}
	case meta.ExtentBlock:
		c.U32(&x.Len)
		x.Block.Wire(c)
		c.U32(&x.BlockOff)
	default:
		c.Fail("extent kind %d", x.Kind)
	}
	if c.Decoding() && c.Err() == nil && (x.Len == 0 || x.Len > chunk.MaxBlock) {
		c.Fail("extent of %d bytes", x.Len)
	}
}

// decodeExtent reads a pair under E|; the extent keeps no reference to it.
func decodeExtent(k, val []byte) (extent, error) {
	var e extent
	if err := decode(k, val, &e); err != nil {
		return e, err
	}
	last := keyInt(k, 2)
	if last >= meta.MaxSize || last+1 < uint64(e.Len) {
		return e, errs.E("tree.decode", errs.Corrupt, fmt.Sprintf("record %q: extent of %d bytes", k, e.Len), nil)
	}
	e.Off = last + 1 - uint64(e.Len)
	return e, nil
}

// xattrRec is a value too large for its inode.
type xattrRec struct{ Value []byte }

// Wire codes the value.
func (x *xattrRec) Wire(c *wire.Coder) { c.Bytes(&x.Value) }

// count is a number of links.
type count struct{ N uint32 }

// Wire codes the number.
func (x *count) Wire(c *wire.Coder) {
	c.U32(&x.N)
	if c.Decoding() && c.Err() == nil && x.N == 0 {
		c.Fail("count of 0")
	}
}

// orphan is the record of an inode without a name.
type orphan struct {
	Resolved bool // Pins are known
	Pins     []meta.SessionID
	Above    []meta.Ino // subtrees in which the last name was; with Space.Bound or directory quotas
	Since    uint64     // Raft index at which the last name went
	Dir      meta.Ino   // where the last name was
	Name     string     // the last name
}

// Wire codes the fields in order.
func (x *orphan) Wire(c *wire.Coder) {
	c.Bool(&x.Resolved)
	wire.List(c, &x.Pins, wire.Uint[meta.SessionID])
	if c.Version() >= 2 {
		wire.List(c, &x.Above, wire.Uint[meta.Ino])
	}
	if c.Version() >= 3 {
		c.U64(&x.Since)
	}
	if c.Version() >= 4 {
		wire.Uint(c, &x.Dir)
		c.String(&x.Name)
	}
}

// gcTask is a queued piece of garbage collection.
type gcTask struct {
	Next uint64 // where the next step begins
}

// Wire codes the cursor.
func (x *gcTask) Wire(c *wire.Coder) { c.U64(&x.Next) }

// scanRecords decodes the records with keys from lo to below hi, and calls fn for each until it returns false.
func scanRecords[T any, P interface {
	*T
	wire.Message
}](v kv.View, lo, hi []byte, fn func(k []byte, rec P) bool) error {
	var failed error
	err := v.Scan(lo, hi, func(k, val []byte) bool {
		rec := P(new(T))
		failed = decode(k, val, rec)
		return failed == nil && fn(k, rec)
	})
	return cmp.Or(err, failed)
}
