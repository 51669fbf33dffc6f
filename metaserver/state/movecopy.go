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

// Bounds of one entry, which delays the other drives of its group. A larger pair goes alone.
const (
	batchBytes   = 192 << 10
	batchRecords = 1024
)

// ReceiveMove is the next batch of a family's records; target. The first begins the move there,
// and one that is repeated does nothing.
type ReceiveMove struct {
	ID           uint64
	From         uint32
	Base         meta.LayerID
	Batch        uint64 // from 0
	LastSnapshot uint64 // of the source
	Joined       []Residence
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

// checkSessionIsNew refuses the record of a session whose id the group uses too.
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

// Changed keys are sent first from urgentBacklog on, and the move is given up at maxBacklog.
const (
	urgentBacklog = 64 << 10
	maxBacklog    = 2 << 20
)

// ErrTooBusy says that the copy of a drive does not catch up.
var ErrTooBusy = errs.E("", errs.Busy, "the drive changes faster than it can be copied", nil).
	WithHint("slow it down with `agentdrive drive set DRIVE --max-ops N`, and try again")

// MoveCopier makes the batches of a move. It reads the family once, each part in a later state, and
// again every key that has been written since.
type MoveCopier struct {
	move   DriveMove
	group  uint32
	set    memberSet
	joined int    // members that the target knows
	cursor []byte // nil after the first pass

	backlog []string // written keys before the cursor
	queued  map[string]bool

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

// CaughtUp reports whether the batches so far give the state of the last call of Next.
func (c *MoveCopier) CaughtUp() bool {
	return !c.Scanning() && len(c.backlog) == 0 && c.joined == len(c.move.Members)
}

// Next returns the next batch, or nil if this call has found nothing to send. written has all keys
// that were written between the previous call's state and v.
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

// note adds the family's keys to the backlog. Whose block record was deleted, only the target can tell.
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

// add puts a pair into the batch, unless that is full. val is nil for a deleted key.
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
			val = nil // only this group can delete its pieces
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
