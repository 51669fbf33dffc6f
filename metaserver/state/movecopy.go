package state

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// A batch is one Raft entry, during which the other drives of the group wait, so batches are small.
// A pair that is larger than batchBytes gets a batch of its own.
const (
	batchBytes   = 192 << 10
	batchRecords = 1024
)

// ReceiveMove is the target's entry that stores the next batch of a family's records. Batch 0 begins the
// move in the target. A batch that the target already has does nothing, so the source can repeat a call.
// A batch that cannot be stored puts the target into MoveDiscarding.
type ReceiveMove struct {
	ID           uint64
	From         uint32
	Base         meta.LayerID
	Batch        uint64      // from 0
	LastSnapshot uint64      // the source's counter of snapshot numbers
	Joined       []Residence // of the members that the target does not know yet, in the order of their layers
	Set          []Pair
	Delete       [][]byte
}

// Wire codes the fields in order.
func (x *ReceiveMove) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	c.U32(&x.From)
	wire.Uint(c, &x.Base)
	c.U64(&x.Batch)
	c.U64(&x.LastSnapshot)
	wire.List(c, &x.Joined, func(c *wire.Coder, r *Residence) { r.Wire(c) })
	wirePairs(c, &x.Set)
	wire.List(c, &x.Delete, (*wire.Coder).Bytes)
}

func (x *ReceiveMove) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	move, err := moveIn(tx, x.ID, MoveReceiving)
	if errs.Is(err, errs.Stale) && x.Batch == 0 {
		move, err = x.begin(tx, m.Group)
	}
	if err != nil || x.Batch < move.Batches {
		return nil, err
	}
	if err = x.store(tx, st, &move); err != nil {
		move.Phase = MoveDiscarding
	}
	move.Batches++
	store(tx, keyMove(), &move)
	return nil, err
}

// begin returns the target's record of a new move, and reserves the layer numbers above Base for the family.
func (x *ReceiveMove) begin(tx kv.Tx, group uint32) (DriveMove, error) {
	last, err := loadCounter(tx, keyLastLayer())
	if err == nil {
		err = checkCurrent(tx, group)
	}
	if err == nil {
		err = checkIdle(tx, group, x.From)
	}
	if err == nil && last > uint64(x.Base) {
		err = errs.E("", errs.Stale, fmt.Sprintf("group %d has received another drive meanwhile", group), nil).WithHint("run the command again")
	}
	if err == nil {
		storeCounter(tx, keyLastLayer(), uint64(x.Base)+maxMembers)
	}
	return DriveMove{ID: x.ID, Phase: MoveReceiving, Peer: x.From, Base: x.Base}, err
}

func (x *ReceiveMove) store(tx kv.Tx, st tree.Stamp, move *DriveMove) error {
	if x.Batch > move.Batches || len(move.Members)+len(x.Joined) > maxMembers {
		return errs.E("", errs.Stale, "a part of the drive was lost on its way", nil).WithHint("run the command again")
	}
	for _, r := range x.Joined {
		if _, exists, err := tx.Get(keyDrive(r.Drive)); err != nil || exists {
			return cmp.Or[error](err, errs.E("", errs.Exist, fmt.Sprintf("the group already has a drive with the id %d", r.Drive), nil).
				WithHint("choose another group"))
		}
		r.Group = x.From
		store(tx, keyResidence(r.Drive), &r)
		move.Members = append(move.Members, Member{r.Drive, x.Base + 1 + meta.LayerID(len(move.Members))})
	}
	last, err := loadCounter(tx, keyLastSnapshot())
	if err == nil && x.LastSnapshot > last { // the order of a drive's snapshots follows from their numbers
		storeCounter(tx, keyLastSnapshot(), x.LastSnapshot)
	}
	set := newMemberSet(move.Members)
	for i := 0; i < len(x.Delete) && err == nil; i++ {
		err = set.write(tx, st, x.Delete[i], nil)
	}
	for i := 0; i < len(x.Set) && err == nil; i++ {
		if err = checkSessionIsNew(tx, x.Set[i].Key); err == nil {
			err = set.write(tx, st, x.Set[i].Key, append([]byte{}, x.Set[i].Value...))
		}
	}
	return err
}

// checkSessionIsNew refuses the record of a session whose id the target uses too. A session keeps its id
// when it moves, because its blocks and its grant name that id.
func checkSessionIsNew(v kv.View, key []byte) error {
	if len(key) != 1+2+8 || key[0] != spaceParked || key[1] != spaceSession && key[1] != spaceClosed {
		return nil
	}
	id := meta.SessionID(binary.BigEndian.Uint64(key[3:]))
	if used, err := hasAny(v, keySession(id), keyClosed(id)); err != nil || !used {
		return err
	}
	return errs.E("", errs.Exist, fmt.Sprintf("both groups have a session with the id %d", id), nil).
		WithHint("mount that one again, or choose another group; `agentdrive status --json` lists the sessions")
}

func hasAny(v kv.View, keys ...[]byte) (found bool, err error) {
	for i := 0; i < len(keys) && !found && err == nil; i++ {
		_, found, err = v.Get(keys[i])
	}
	return found, err
}

// The backlog normally waits until the first pass has ended. From urgentBacklog keys on it is sent
// first, to bound its memory, and beyond maxBacklog keys the move is given up.
const (
	urgentBacklog = 64 << 10
	maxBacklog    = 2 << 20
)

// ErrTooBusy says that the copy of a drive does not catch up.
var ErrTooBusy = errs.E("", errs.Busy, "the drive changes faster than it can be copied", nil).
	WithHint("slow it down with `agentdrive drive set DRIVE --max-ops N`, and try again")

// MoveCopier makes the batches of a move, while the family goes on changing. It works like the live
// migration of a virtual machine. A first pass reads all of the family's records in the order of their
// keys, each batch from the newest state. A key that is written behind the cursor of that pass joins a
// backlog, and is sent again with its newest value. A key ahead of the cursor needs nothing, because
// the pass will still read it.
//
// For example, a family has the keys a to z, and the first batch has a to m. A mount then writes c and
// x, and deletes d. The second batch has n to z, with the new value of x. The third sets c and deletes
// d. The target's copy is inconsistent in between, but nothing reads it before the family arrives.
type MoveCopier struct {
	move   DriveMove
	group  uint32
	set    memberSet
	joined int    // how many members have been announced to the target
	cursor []byte // where the first pass continues; nil once it has ended

	backlog []string        // keys that were written after the first pass had read past them
	queued  map[string]bool // the keys in backlog

	batch *ReceiveMove
	size  int
}

// NewMoveCopier starts the copy for a source group in MoveCopying.
func NewMoveCopier(group uint32, m DriveMove) *MoveCopier {
	return &MoveCopier{move: m, group: group, set: newMemberSet(m.Members), cursor: []byte{}, queued: map[string]bool{}}
}

// Move returns the move with the members and batches so far.
func (c *MoveCopier) Move() *DriveMove { return &c.move }

// Scanning reports whether the first pass is incomplete.
func (c *MoveCopier) Scanning() bool { return c.cursor != nil }

// CaughtUp reports whether the batches so far add up to the family's state in the view that the last call
// of Next was given.
func (c *MoveCopier) CaughtUp() bool {
	return !c.Scanning() && len(c.backlog) == 0 && c.joined == len(c.move.Members)
}

// Next returns the next batch, or nil if this call has found nothing to send. written must list all keys
// that the group has written between the view of the previous call and v.
func (c *MoveCopier) Next(v kv.View, written []string) (*ReceiveMove, error) {
	b := &ReceiveMove{ID: c.move.ID, From: c.group, Base: c.move.Base, Batch: c.move.Batches}
	c.batch, c.size = b, 0
	if b.Batch == 0 || slices.Contains(written, string(keyLastLayer())) {
		if err := c.findMembers(v); err != nil {
			return nil, err
		}
	}
	if err := c.note(v, written); err != nil {
		return nil, err
	}
	if err := c.fill(v); err != nil || len(b.Joined)+len(b.Set)+len(b.Delete) == 0 {
		return nil, err
	}
	var err error
	b.LastSnapshot, err = loadCounter(v, keyLastSnapshot())
	c.move.Batches++
	return b, err
}

// findMembers adds the forks that were created since the last call.
func (c *MoveCopier) findMembers(v kv.View) error {
	members, err := familyMembers(v, c.move.Members[0].Layer)
	for _, m := range members {
		if !c.set.hasLayer(m.Layer) {
			c.set.add(m)
			c.move.Members = append(c.move.Members, m)
		}
	}
	if n := len(c.move.Members); err == nil && (n > maxMembers || c.move.Members[n-1].Layer > c.move.Base) {
		return errTooManyMembers
	}
	return err
}

// note adds the family's written keys to the backlog. A deleted block record no longer says which drive
// it belonged to, so every such deletion is sent, and the target ignores those that are not the family's.
func (c *MoveCopier) note(v kv.View, written []string) error {
	for _, k := range written {
		if c.queued[k] || c.Scanning() && k >= string(c.cursor) {
			continue
		}
		key := []byte(k)
		ok, _ := c.set.has(key)
		if _, inTable, isSurplus := tree.BlockOfKey(key); inTable || isSurplus {
			val, exists, err := v.Get(key)
			ok = inTable
			if exists {
				ok, err = c.set.hasBlockOf(v, key, val)
			}
			if err != nil {
				return err
			}
		}
		if ok {
			c.backlog, c.queued[k] = append(c.backlog, k), true
		}
	}
	if len(c.backlog) > maxBacklog {
		return ErrTooBusy
	}
	return nil
}

// fill fills the batch: first with new members, then from the first pass or from the backlog.
func (c *MoveCopier) fill(v kv.View) (err error) {
	for ; c.joined < len(c.move.Members); c.joined++ {
		if len(c.batch.Joined) == batchRecords {
			return nil
		}
		r, err := residenceAfter(v, c.move.Members[c.joined].Drive, c.group)
		if err != nil {
			return err
		}
		c.batch.Joined = append(c.batch.Joined, r)
	}
	if c.Scanning() && len(c.backlog) < urgentBacklog {
		c.cursor, err = c.set.walk(v, c.cursor, func(key, val []byte) (bool, error) { return c.add(key, append([]byte{}, val...)) })
		return err
	}
	for ; len(c.backlog) > 0; c.backlog = c.backlog[1:] {
		key := []byte(c.backlog[0])
		val, exists, err := v.Get(key)
		if err != nil {
			return err
		} else if exists {
			val = append([]byte{}, val...)
		} else {
			val = nil
		}
		if added, err := c.add(key, val); err != nil || !added {
			return err
		}
		delete(c.queued, c.backlog[0])
	}
	return nil
}

// add puts a pair into the batch, unless the batch is full. val is nil for a deleted key. Surplus copies and
// cold blocks are tracked by records of the whole group, which cannot move, so add fails for them.
func (c *MoveCopier) add(key, val []byte) (added bool, err error) {
	b := c.batch
	if n := len(b.Set) + len(b.Delete); n == batchRecords || n > 0 && c.size+len(key)+len(val) > batchBytes {
		return false, nil
	}
	c.size += len(key) + len(val)
	_, inTable, isSurplus := tree.BlockOfKey(key)
	if isSurplus && val != nil {
		return false, errs.E("", errs.Busy, "old copies of the drive's blocks wait for deletion", nil).
			WithHint("run `agentdrive status --wait --for balanced`, and try again a minute later")
	}
	if inTable && val != nil {
		_, rec, _, err := tree.DecodeBlock(key, val)
		if err != nil || rec.Cold != nil && rec.State == tree.BlockLive {
			return false, cmp.Or[error](err, errs.E("", errs.Unsupported, "the drive or a fork has cold blocks, which cannot move", nil).
				WithHint(fmt.Sprintf(thawHint, "DRIVE")))
		} else if rec.Cold != nil {
			val = nil // a freed cold block stays behind, because only this group can delete its pieces
		}
	}
	newKey, newVal, err := renumber(slices.Clone(key), val, c.layerInTarget)
	if val == nil {
		b.Delete = append(b.Delete, newKey)
	} else {
		b.Set = append(b.Set, Pair{newKey, newVal})
	}
	return err == nil, err
}

func (c *MoveCopier) layerInTarget(id meta.LayerID) meta.LayerID {
	if i, ok := c.set.layers[id]; ok {
		return c.move.Base + 1 + meta.LayerID(i)
	}
	return id
}
