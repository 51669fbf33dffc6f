// Package state is the replicated state machine of a metadata group: what one
// entry of the Raft log does to the ordered store.
//
// Apply is a pure function of store and entry. It has no clock or
// randomness; the leader stamped time and pins into the entry. Group 0
// keeps the cluster's records (cluster.go), the other groups drives: sessions,
// the two exactly-once channels (session.go), and the namespace, whose rules
// are in metaserver/tree.
//
// This package is not a supported API.
package state

import (
	"cmp"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/drivehints"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/recent"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Machine applies entries of one group. Unless it is from NewMachine, it is stateless and safe to share.
type Machine struct {
	Group  uint32
	cache  *history.Cache
	drives *drivehints.Hints // or nil
	recent *recent.Log       // or nil

	// These are set in the copy that applies one entry.
	version   meta.ClusterVersion
	item      int // the position of the current command in the entry
	recording *recording
}

// NewMachine returns a Machine for one replica. It has caches, on which no result depends.
func NewMachine(group uint32) *Machine {
	return &Machine{Group: group, cache: new(history.Cache), drives: new(drivehints.Hints)}
}

// NewReplicaMachine is NewMachine for a replica that records its changes, for ReadEvents.
func NewReplicaMachine(group uint32, changes *recent.Log) *Machine {
	m := NewMachine(group)
	m.recent = changes
	return m
}

// space returns a drive's namespace under the rules of the entry being applied.
func (m *Machine) space(d *DriveState) tree.Space {
	s := d.Space()
	s.Version = m.version
	return s
}

// Apply is ApplyChecked for callers without durable state: a failure yields no
// outcomes. Package consensus calls ApplyChecked.
func (m *Machine) Apply(tx kv.Tx, index, term uint64, cmd []byte) []byte {
	out, err := m.ApplyChecked(tx, index, term, cmd)
	if err != nil {
		return EncodeOutcomes(nil, &Outcomes{})
	}
	return out
}

// ApplyChecked executes one command, appended at index in term, and returns the
// record of its Outcomes. One that was meant for another term changes nothing;
// its outcomes are errs.NotLeader. It fails if the command or a record that it
// needs does not decode; tx must then be discarded.
func (m *Machine) ApplyChecked(tx kv.Tx, index, term uint64, cmd []byte) ([]byte, error) {
	e, err := DecodeEntry(cmd)
	if err != nil {
		return nil, cmp.Or(Unreadable(err), err)
	}
	m.recent.Begin(recent.Position{Index: index, Time: e.Now})
	if e.Term != 0 && e.Term != term {
		return EncodeOutcomes(nil, refused(e, term)), nil
	}
	version, err := ClusterVersion(tx)
	if err != nil {
		return nil, cmp.Or(Unreadable(err), err)
	}
	m = &Machine{Group: m.Group, drives: m.drives, recent: m.recent, version: version, recording: newRecording(e.Now, m.cache)}
	st := tree.Stamp{Index: index, Now: e.Now, Version: version, Orphans: m.OrphanNotes()}
	out := Outcomes{List: make([]meta.Outcome, len(e.Items))}
	for i := range e.Items {
		it := &e.Items[i]
		switch it.kind() {
		case itemInternal:
			m.item = i
			if err := m.recording.flush(); err != nil {
				return nil, err
			}
			out.List[i] = outcome(m.applyInternal(tx, st, it.Internal))
		case itemLog, itemCheckedLog:
			out.List[i] = outcome(m.applyLog(tx, st, it))
		default:
			out.List[i] = m.applyOp(tx, st, it)
		}
		_, err := out.List[i].Unpack()
		if err := Unreadable(err); err != nil {
			return nil, err
		}
	}
	if err := m.recording.flush(); err != nil {
		return nil, err
	}
	return EncodeOutcomes(nil, &out), nil
}

// refused answers an entry that came into the log of another term.
func refused(e *Entry, term uint64) *Outcomes {
	out := &Outcomes{List: make([]meta.Outcome, len(e.Items))}
	for i := range out.List {
		out.List[i] = meta.Failed(errs.E("state.apply", errs.NotLeader, fmt.Sprintf("proposed in term %d, appended in term %d", e.Term, term), nil))
	}
	return out
}

func outcome(res meta.Result, err error) meta.Outcome {
	if err != nil {
		return meta.Failed(err)
	}
	return meta.Outcome{Result: res}
}

// DriveState is a drive inside its group.
type DriveState struct {
	ID      meta.DriveID
	Name    string
	Layer   meta.LayerID // for its whole life
	Dropped bool         // being reclaimed
	// The quota: what the drive may take, by the sums of StatFS; 0 = no limit.
	MaxBytes, MaxFiles uint64
	Bound              uint32 // sessions that see a subtree only
	Feed               bool   // changes are written to the feed
}

// Wire codes the fields in order.
func (x *DriveState) Wire(c *wire.Coder) {
	wire.Uint(c, &x.ID)
	c.String(&x.Name)
	wire.Uint(c, &x.Layer)
	c.Bool(&x.Dropped)
	c.U64(&x.MaxBytes)
	c.U64(&x.MaxFiles)
	if c.Version() >= 3 {
		c.U32(&x.Bound)
	}
	if c.Version() >= 4 {
		c.Bool(&x.Feed)
	}
}

// Space is the drive's namespace.
func (x *DriveState) Space() tree.Space {
	return tree.Space{Drive: x.ID, Layer: x.Layer, Bound: x.Bound > 0}
}

// LoadDrive reads a drive of this group; errs.NotExist when it has none of
// that id, or the error of CheckResident.
func LoadDrive(v kv.View, id meta.DriveID) (DriveState, error) {
	var d DriveState
	ok, err := load(v, keyDrive(id), &d)
	if err == nil && !ok {
		err = cmp.Or[error](CheckResident(v, id), errs.E("drive", errs.NotExist, fmt.Sprintf("no drive with id %d in this group", id), nil))
	}
	return d, err
}

// GroupDrives lists the drives of this group, those being dropped included.
func GroupDrives(v kv.View) ([]DriveState, error) {
	var list []DriveState
	err := scanRecords(v, prefix(spaceDrive), func(d *DriveState) bool {
		list = append(list, *d)
		return true
	})
	return list, err
}

// EachGroupDrive calls fn for the drives of GroupDrives whose ids are above after, until it returns false.
func EachGroupDrive(v kv.View, after meta.DriveID, fn func(*DriveState) bool) error {
	return scanRange(v, append(keyDrive(after), 0), kv.PrefixEnd(prefix(spaceDrive)), fn)
}

// InitDrive makes a drive's root in its group; idempotent.
type InitDrive struct {
	Drive meta.DriveID
	Name  string // for people; names are decided in group 0
}

// Wire codes the fields in order.
func (x *InitDrive) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.String(&x.Name)
}

func (x *InitDrive) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	if _, err := LoadDrive(tx, x.Drive); !errs.Is(err, errs.NotExist) {
		return nil, err // there already, or unreadable
	}
	if err := checkNotGivenUp(tx, x.Drive); err != nil {
		return nil, err
	}
	last, err := loadCounter(tx, keyLastLayer())
	if err != nil {
		return nil, err
	}
	d := DriveState{ID: x.Drive, Name: x.Name, Layer: meta.LayerID(last + 1)}
	if err := d.Space().Init(tx, st, meta.ModeDir|0o755, 0, 0); err != nil {
		return nil, err
	}
	storeCounter(tx, keyLastLayer(), last+1)
	store(tx, keyDrive(d.ID), &d)
	m.drives.NoteDrive(d.Layer, d.ID)
	return nil, nil
}

// DropDrive ends a drive in its group: its sessions are closed, its content goes to the reclaim
// queue. Unless Force, errs.Busy while sessions are open. Idempotent.
type DropDrive struct {
	Drive meta.DriveID
	Force bool
}

// Wire codes the fields in order.
func (x *DropDrive) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.Bool(&x.Force)
}

func (x *DropDrive) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	d, err := LoadDrive(tx, x.Drive)
	if errs.Is(err, errs.NotExist) {
		return nil, nil
	}
	if err != nil || d.Dropped {
		return nil, err
	}
	open, err := sessionsOf(tx, d.ID)
	if err != nil {
		return nil, err
	}
	mounts := 0
	for _, id := range open {
		var s Session
		if _, err := load(tx, keySession(id), &s); err != nil {
			return nil, err
		}
		if m.version < meta.GateS3Endpoint || s.Client.Dir != meta.GatewayDir {
			mounts++
		}
	}
	if mounts > 0 && !x.Force {
		text := fmt.Sprintf("drive %q is mounted", d.Name)
		if mounts > 1 {
			text += fmt.Sprintf(" %d times", mounts)
		}
		return nil, errs.E("drive.delete", errs.Busy, text, nil).
			WithHint("unmount it first, or use --force to end its mounts")
	}
	if err := checkNotInMerge(tx, d.ID); err != nil {
		return nil, err
	}
	if err := m.dropSnapshots(tx, st, &d); err != nil {
		return nil, err
	}
	if err := m.dropHistory(tx, st, &d); err != nil {
		return nil, err
	}
	for _, s := range open {
		if err := m.closeSession(tx, st, s); err != nil {
			return nil, err
		}
	}
	if err := d.Space().Drop(tx, st); err != nil {
		return nil, err
	}
	if err := dropRecords(tx, &d); err != nil {
		return nil, err
	}
	d.Dropped, d.Feed = true, false
	m.drives.NoteDrive(d.Layer, d.ID)
	store(tx, keyDrive(d.ID), &d)
	return nil, nil
}

// OrphanPins says which sessions pin an orphan.
type OrphanPins struct {
	Ino  meta.Ino
	Pins []meta.SessionID
}

// Wire codes the fields in order.
func (x *OrphanPins) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Ino)
	wire.List(c, &x.Pins, wire.Uint[meta.SessionID])
}

// ResolveOrphans stamps the pins of fresh orphans; those without any are reclaimed.
type ResolveOrphans struct {
	Drive   meta.DriveID
	Orphans []OrphanPins
}

// Wire codes the fields in order.
func (x *ResolveOrphans) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	wire.List(c, &x.Orphans, func(c *wire.Coder, o *OrphanPins) { o.Wire(c) })
}

func (x *ResolveOrphans) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	d, err := LoadDrive(tx, x.Drive)
	if errs.Is(err, errs.NotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return nil, d.withHead(tx, st, func(in tree.Space) error {
		for _, o := range x.Orphans {
			live := o.Pins[:0:0]
			for _, s := range o.Pins {
				ok, err := d.pins(tx, s, o.Ino)
				if err != nil {
					return err
				}
				if ok {
					live = append(live, s)
				}
			}
			if err := in.ResolveOrphan(tx, st, o.Ino, live); err != nil {
				return err
			}
		}
		return nil
	})
}

// withHead calls fn with a space whose operations share one view of the drive's layers. fn must not add or release a pin.
func (x *DriveState) withHead(tx kv.Tx, st tree.Stamp, fn func(tree.Space) error) (err error) {
	in := x.Space()
	if in.Head, err = layers.Open(tx, layers.Point{Layer: x.Layer, Pin: layers.Head}); err != nil {
		return err
	}
	if in.Head == nil || st.Version < meta.GateDeferredIndex {
		return fn(in)
	}
	in.Head.Defer() // fills the index with fewer and larger pages
	err = fn(in)
	flushErr := in.Head.Flush(tx) // also after an error, because what fn has written stays
	return cmp.Or(err, flushErr)
}

// pins reports whether a session that counts an orphan as referenced keeps it. One
// that ended since the leader looked does not, nor does one bound to a subtree that
// the inode had left: it may do nothing with it.
func (x *DriveState) pins(v kv.View, id meta.SessionID, ino meta.Ino) (bool, error) {
	var s Session
	ok, err := load(v, keySession(id), &s)
	if err != nil || !ok || s.Subtree() == 0 {
		return ok, err
	}
	in, err := x.Space().InSubtree(v, s.Subtree(), ino)
	if errs.Is(err, errs.Stale) {
		return false, nil
	}
	return in, err
}

// UnpinOrphans takes a session's pins off orphans.
type UnpinOrphans struct {
	Session meta.SessionID
	Inos    []meta.Ino
}

// Wire codes the fields in order.
func (x *UnpinOrphans) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Session)
	wire.List(c, &x.Inos, wire.Uint[meta.Ino])
}

func (x *UnpinOrphans) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	var s Session
	ok, err := load(tx, keySession(x.Session), &s)
	if err != nil || !ok || len(x.Inos) == 0 {
		return nil, err
	}
	d, err := LoadDrive(tx, s.Drive)
	if err != nil {
		return nil, err
	}
	return nil, d.withHead(tx, st, func(in tree.Space) error { return in.UnpinOrphans(tx, st, s.ID, x.Inos) })
}

// Read executes a read operation on behalf of a session's drive.
func Read(v kv.View, drive meta.DriveID, op meta.Op) (meta.Result, error) {
	d, err := LoadDrive(v, drive)
	if err != nil {
		return nil, err
	}
	if d.Dropped {
		return nil, errs.E("drive", errs.Stale, fmt.Sprintf("drive %q was deleted", d.Name), nil)
	}
	switch op := op.(type) {
	case *meta.SetLock:
		return checkLock(v, drive, op.Lock)
	case *meta.GetLock:
		return checkLock(v, drive, op.Lock)
	}
	res, err := d.Space().Read(v, op)
	if st, ok := res.(*meta.StatFSResult); ok && err == nil {
		st.MaxBytes, st.MaxFiles = d.MaxBytes, d.MaxFiles
	}
	return res, err
}
