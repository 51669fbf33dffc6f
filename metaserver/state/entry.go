package state

import (
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// entryVersion is the version of an Entry, unless one of its operations needs a later
// frame version. The leader admits such an operation only at that cluster version.
// So a new field of an entry or a command takes the number of its gate, not 5.
const entryVersion = 4

// oldestEntry is the oldest version that is read: before tokens.
const oldestEntry = 2

// Entry is one command of the Raft log: a batch of items under one time
// stamp. The leader puts everything into it that is not a function of the
// state: time, and who pins an orphan.
//
// Term is the Raft term in which the leader built the entry. An entry appended in
// another one is refused: what its proposer knew of pins, and which operations
// it had seen answered, may be out of date.
type Entry struct {
	Now   int64  // leader's wall clock, Unix nanoseconds
	Term  uint64 // 0 = any
	Items []Item
}

// Item is one step of an entry. Exactly one of Op, Records and Internal is set.
type Item struct {
	Session meta.SessionID // 0 for internal items
	Epoch   uint64

	ID    meta.OpID // with Op: exactly-once channel of synchronous operations
	After uint64
	Acked []meta.OpID
	Op    meta.Op
	// Reserved is the credit that the leader has given to sessions and that the state
	// does not show yet. Op must leave that much of the drive's quota free. If it is
	// not zero, an Op over the quota is postponed (errs.Again) instead of refused.
	Reserved Reserved
	// Outside says that Op names inodes beyond the subtree of its session. Nobody was
	// asked for leases on them, so it is refused whatever the state says by now.
	Outside bool

	First   uint64 // with Records: exactly-once channel of the log
	Records []meta.LogRecord
	Check   *LogCheck // with the Records of an untrusted session

	Internal Internal
}

// Reserved are the credits outstanding under a drive's quota.
type Reserved = meta.Room

// Kinds of items on the wire. Append only.
const (
	itemOp         uint8 = 1
	itemLog        uint8 = 2
	itemInternal   uint8 = 3
	itemCheckedLog uint8 = 4 // ClusterV4
)

// Wire codes the entry.
func (x *Entry) Wire(c *wire.Coder) {
	c.I64(&x.Now)
	c.U64(&x.Term)
	wire.List(c, &x.Items, func(c *wire.Coder, i *Item) { i.Wire(c) })
}

func (x *Item) kind() uint8 {
	switch {
	case x.Op != nil:
		return itemOp
	case x.Internal != nil:
		return itemInternal
	case x.Check != nil:
		return itemCheckedLog
	}
	return itemLog
}

// Wire codes the item.
func (x *Item) Wire(c *wire.Coder) {
	k := x.kind()
	c.U8(&k)
	switch k {
	case itemOp:
		wire.Uint(c, &x.Session)
		c.U64(&x.Epoch)
		wire.Uint(c, &x.ID)
		c.U64(&x.After)
		wire.List(c, &x.Acked, wire.Uint[meta.OpID])
		meta.WireOp(c, &x.Op)
		x.Reserved.Wire(c)
		if c.Version() >= 4 {
			c.Bool(&x.Outside)
		}
	case itemCheckedLog:
		if c.Decoding() {
			x.Check = new(LogCheck)
		}
		x.Check.Wire(c)
		fallthrough
	case itemLog:
		wire.Uint(c, &x.Session)
		c.U64(&x.Epoch)
		c.U64(&x.First)
		wire.List(c, &x.Records, func(c *wire.Coder, r *meta.LogRecord) { r.Wire(c) })
	case itemInternal:
		wireInternal(c, &x.Internal)
	default:
		c.Fail("unknown item %d", k)
	}
}

// EncodeEntry appends the record of e to dst.
func EncodeEntry(dst []byte, e *Entry) []byte {
	version := uint8(entryVersion)
	for i := range e.Items {
		version = max(version, meta.FrameVersionOf(e.Items[i].Op), meta.FrameVersionOfRecords(e.Items[i].Records))
	}
	return wire.Marshal(dst, version, e)
}

// DecodeEntry reads a record made by EncodeEntry; the entry aliases b.
func DecodeEntry(b []byte) (*Entry, error) {
	e := new(Entry)
	if err := wire.UnmarshalFrom(b, oldestEntry, meta.MaxFrameVersion, e); err != nil {
		return nil, err
	}
	return e, nil
}

// Outcomes answers an entry, one outcome for each item.
type Outcomes struct {
	List []meta.Outcome
}

// Wire codes the list.
func (x *Outcomes) Wire(c *wire.Coder) {
	wire.List(c, &x.List, func(c *wire.Coder, o *meta.Outcome) { o.Wire(c) })
}

// EncodeOutcomes appends the record of o to dst. The record stays in the process, so it has the newest version.
func EncodeOutcomes(dst []byte, o *Outcomes) []byte {
	return wire.Marshal(dst, meta.MaxFrameVersion, o)
}

// DecodeOutcomes reads a record made by EncodeOutcomes.
func DecodeOutcomes(b []byte) (*Outcomes, error) {
	o := new(Outcomes)
	if err := wire.UnmarshalFrom(b, oldestEntry, meta.MaxFrameVersion, o); err != nil {
		return nil, err
	}
	return o, nil
}
