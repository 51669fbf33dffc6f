package state

import (
	"encoding/binary"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// The feed of a drive lists what its operations changed, numbered from 1 in the
// order of the log. It is written only while somebody reads it: Follow turns it
// on, and it ends by itself as many events after the last Follow as are kept. A
// reader that came later would be too late anyway, so nobody misses anything by
// it, and no clock takes part.

// Follow has the feed of a drive written from now on, for Keep events at least; so many are kept.
// errs.NotExist: no such drive.
type Follow struct {
	Drive meta.DriveID
	Keep  uint32
}

// Wire codes the fields in order.
func (x *Follow) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.U32(&x.Keep)
}

// feedState is where a feed stands.
type feedState struct {
	Last  uint64 // number of the newest event
	Floor uint64 // what was behind a smaller number is lost
	Asked uint64 // Last at the newest Follow
	Keep  uint64 // events; the most that any Follow wanted
}

// Wire codes the fields in order.
func (x *feedState) Wire(c *wire.Coder) {
	c.U64(&x.Last)
	c.U64(&x.Floor)
	c.U64(&x.Asked)
	c.U64(&x.Keep)
}

// lost tells whether a reader that knows all up to cursor has missed something.
func (x *feedState) lost(cursor uint64) bool {
	return cursor < x.Floor || cursor > x.Last || x.Last-cursor > x.Keep
}

// place is a name in a directory.
type place struct {
	Dir  meta.Ino
	Name string
}

// Wire codes the fields in order.
func (x *place) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Dir)
	c.String(&x.Name)
}

// Kinds of events on disk. Append only.
const (
	feedCreated  uint8 = 1 // At
	feedRemoved  uint8 = 2 // At
	feedRenamed  uint8 = 3 // At -> To
	feedSwapped  uint8 = 4 // At <-> To
	feedWritten  uint8 = 5
	feedAttrsSet uint8 = 6
)

// feedEvent is an event as it is kept. Changes of an inode name no place: where
// it was is found when somebody asks.
type feedEvent struct {
	Kind   uint8
	Ino    meta.Ino // what At names, before a rename
	At, To place
	Author string // from meta.ClusterV4
}

// feedHasAuthor is a bit of the stored kind.
const feedHasAuthor = 0x80

// Wire codes the fields that the kind has.
func (x *feedEvent) Wire(c *wire.Coder) {
	kind := x.Kind
	if x.Author != "" {
		kind |= feedHasAuthor
	}
	c.U8(&kind)
	if x.Kind = kind &^ feedHasAuthor; kind != x.Kind {
		c.String(&x.Author)
		if x.Author == "" {
			c.Fail("the author is empty")
		}
	}
	wire.Uint(c, &x.Ino)
	if x.Kind <= feedSwapped {
		x.At.Wire(c)
	}
	if x.Kind == feedRenamed || x.Kind == feedSwapped {
		x.To.Wire(c)
	}
}

func keyFeedState(d meta.DriveID) []byte { return key64(spaceFeedState, uint64(d)) }

func keyFeed(d meta.DriveID, n uint64) []byte {
	return binary.BigEndian.AppendUint64(key64(spaceFeed, uint64(d)), n)
}

func (x *Follow) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	d, err := LoadDrive(tx, x.Drive)
	if err != nil || d.Dropped {
		return nil, err
	}
	var f feedState
	if _, err := load(tx, keyFeedState(d.ID), &f); err != nil {
		return nil, err
	}
	if !d.Feed {
		// What happened while nobody followed has a number that nobody can have
		// read up to.
		f.Last++
		f.Floor = f.Last
		d.Feed = true
		store(tx, keyDrive(d.ID), &d)
	}
	f.Asked, f.Keep = f.Last, max(f.Keep, uint64(x.Keep))
	store(tx, keyFeedState(d.ID), &f)
	return nil, nil
}

// tell appends what a mutation changed to the feed of its drive.
func (m *Machine) tell(tx kv.Tx, d *DriveState, s *Session, op meta.Op, res meta.Result) error {
	e, ok := eventOf(op, res)
	if !ok {
		return nil
	}
	if m.version >= meta.GateHistory {
		e.Author = s.Token.Author()
	}
	return appendEvent(tx, d, &e)
}

func appendEvent(tx kv.Tx, d *DriveState, e *feedEvent) error {
	var f feedState
	if _, err := load(tx, keyFeedState(d.ID), &f); err != nil {
		return err
	}
	if f.Last-f.Asked >= f.Keep {
		d.Feed = false
		store(tx, keyDrive(d.ID), d)
		return nil
	}
	f.Last++
	store(tx, keyFeed(d.ID, f.Last), e)
	if f.Last > f.Keep {
		tx.Delete(keyFeed(d.ID, f.Last-f.Keep))
	}
	store(tx, keyFeedState(d.ID), &f)
	return nil
}

// eventOf describes a mutation that succeeded; ok is false if it changed nothing
// that is told.
func eventOf(op meta.Op, res meta.Result) (e feedEvent, ok bool) {
	var ino meta.Ino
	made := false
	switch r := res.(type) {
	case *meta.EntryResult:
		ino, made = r.Attr.Ino, r.Created
	case *meta.AttrResult:
		ino = r.Attr.Ino
	}
	switch op := op.(type) {
	case *meta.Make:
		return feedEvent{Kind: feedCreated, Ino: ino, At: place{op.Parent, op.Name}}, made && !op.Unnamed()
	case *meta.Link:
		return feedEvent{Kind: feedCreated, Ino: ino, At: place{op.Parent, op.Name}}, true
	case *meta.Unlink:
		return feedEvent{Kind: feedRemoved, Ino: ino, At: place{op.Parent, op.Name}}, true
	case *meta.Rmdir:
		return feedEvent{Kind: feedRemoved, Ino: ino, At: place{op.Parent, op.Name}}, true
	case *meta.Rename:
		e = feedEvent{Kind: feedRenamed, Ino: ino, At: place{op.OldParent, op.OldName}, To: place{op.NewParent, op.NewName}}
		if op.Flags&meta.RenameExchange != 0 {
			e.Kind = feedSwapped
		}
		return e, e.At != e.To
	}
	switch desc := meta.Describe(op); desc.Access {
	case meta.ChangesContent:
		return feedEvent{Kind: feedWritten, Ino: desc.Inodes[0]}, true
	case meta.ChangesAttributes:
		return feedEvent{Kind: feedAttrsSet, Ino: desc.Inodes[0]}, true
	}
	return e, false
}

// interruptFeed tells the readers of a drive's feed that they have missed changes.
func interruptFeed(tx kv.Tx, d *DriveState) error {
	var f feedState
	ok, err := load(tx, keyFeedState(d.ID), &f)
	if err != nil || !ok {
		return err
	}
	f.Last++
	f.Floor = f.Last
	if f.Last > f.Keep {
		tx.Delete(keyFeed(d.ID, f.Last-f.Keep))
	}
	store(tx, keyFeedState(d.ID), &f)
	return nil
}
