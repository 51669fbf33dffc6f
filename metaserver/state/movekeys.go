package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// A family can have millions of records, but its mounts should wait only briefly when it moves. So
// its records are divided into two sorts.
//
// The active records are those by which a group finds drives and work: the records of drives, layers,
// schedules and write logs, the heads of histories, and the sessions. They are few.
//
// All other records, such as inodes and extents, are passive. Nothing reads them without first finding
// an active record, except for block maintenance, which scans the block table (see blockFilter). So
// passive records can be copied ahead of time and deleted afterwards, unnoticed by either group.
//
// To switch a family off, a move parks its active records: it puts the byte spaceParked before their
// keys. For example, the record of drive 7 goes from "V|7" to "~V|7", after which the source finds no
// drive 7. The target receives the record as "~V|7", and one entry there unparks all such records.

// Member is one layer of a family, with its drive. The drive may have been deleted, because a layer stays
// for as long as forks read from it.
type Member struct {
	Drive meta.DriveID
	Layer meta.LayerID
}

// maxMembers keeps a DriveMove within one record.
const maxMembers = 16 << 10

func wireMembers(c *wire.Coder, list *[]Member) {
	wire.List(c, list, func(c *wire.Coder, m *Member) {
		wire.Uint(c, &m.Drive)
		wire.Uint(c, &m.Layer)
	})
}

// familyMembers lists the family whose first layer is root. A drive that never had a snapshot or a fork
// may have no layer record, and is then the only member.
func familyMembers(v kv.View, root meta.LayerID) (members []Member, err error) {
	all, err := layers.All(v)
	for _, l := range all {
		if l.Root == root {
			members = append(members, Member{l.Drive, l.ID})
		}
	}
	if err != nil || len(members) > 0 {
		return members, err
	}
	return members, scanRecords(v, prefix(spaceDrive), func(d *DriveState) bool {
		if d.Layer == root {
			members = []Member{{d.ID, root}}
		}
		return members == nil
	})
}

// MovableFamily returns the family of a drive, or why it cannot move.
func MovableFamily(v kv.View, drive meta.DriveID) ([]Member, error) {
	members, err := familyOfDrive(v, drive)
	if err != nil {
		return nil, err
	}
	return members, checkMovable(v, members)
}

func familyOfDrive(v kv.View, drive meta.DriveID) ([]Member, error) {
	d, driveErr := LiveDrive(v, drive)
	root, rootErr := familyOf(v, d.Layer)
	l, layerErr := layers.Find(v, root)
	members, err := familyMembers(v, root)
	if err := cmp.Or(driveErr, rootErr, layerErr, err); err != nil {
		return nil, err
	}
	if l != nil {
		d.Name = l.Name
	}
	if meta.IsHiddenDrive(d.Name) {
		return nil, errs.E("", errs.Unsupported, "a volume cannot move", nil).WithHint("move the group's drives instead")
	}
	return members, nil
}

const thawHint = "run `agentdrive drive set %s --erasure none --tier none` and `agentdrive status --wait --for balanced`"

var errTooManyMembers = errs.E("", errs.TooBig, fmt.Sprintf("a drive can move with at most %d forks and mounted snapshots", maxMembers-1), nil).
	WithHint("delete some forks")

// checkMovable refuses a family that is too large, has a policy for cold blocks, or has a subtree mount
// that was opened before sessions were confined to their own blocks.
func checkMovable(v kv.View, members []Member) error {
	if len(members) > maxMembers {
		return errTooManyMembers
	}
	set := newMemberSet(members)
	policies, policiesErr := tierPolicies(v)
	sessions, err := Sessions(v)
	if err := cmp.Or(policiesErr, err); err != nil {
		return err
	}
	for _, m := range members {
		if err := checkMirrorMove(v, m.Drive); err != nil {
			return err
		}
		if p := policies[m.Drive]; p.Erasure.Data == 0 && p.Bucket == "" {
			continue
		}
		if d, err := LiveDrive(v, m.Drive); err == nil {
			return errs.E("", errs.Unsupported, fmt.Sprintf("drive %q has a policy for cold blocks, which cannot move", d.Name), nil).
				WithHint(fmt.Sprintf(thawHint, d.Name))
		} else if !errs.Is(err, errs.NotExist) {
			return err
		}
	}
	for _, s := range sessions {
		if !set.drives[s.Drive] || s.Subtree() == 0 {
			continue
		}
		if exempt, err := predatesConfinement(v, &s); err != nil {
			return err
		} else if exempt {
			return OldMountError(&s)
		}
	}
	return nil
}

// OldMountError says that a session cannot follow its drive to another group.
func OldMountError(s *Session) error {
	return errs.E("", errs.Version, fmt.Sprintf("the mount at %.200q is too old to follow the drive", s.mountName()), nil).
		WithHint("unmount it, or mount it again with this version")
}

// memberSet tells which records belong to a family.
type memberSet struct {
	drives map[meta.DriveID]bool
	layers map[meta.LayerID]int // the position of each layer among the members
}

func newMemberSet(members []Member) memberSet {
	s := memberSet{map[meta.DriveID]bool{}, map[meta.LayerID]int{}}
	for _, m := range members {
		s.add(m)
	}
	return s
}

func (s memberSet) add(m Member) { s.drives[m.Drive], s.layers[m.Layer] = true, len(s.layers) }

func (s memberSet) hasLayer(id meta.LayerID) bool {
	_, ok := s.layers[id]
	return ok
}

// has reports whether a key is parked, or is a passive key of a member. A group has one move at a time, so
// all parked keys belong to that move. If n is not 0, the answer is the same for all keys that share their
// first n bytes with key, which lets walk skip the whole range of another drive.
func (s memberSet) has(key []byte) (ok bool, n int) {
	if at := tree.LayerOffset(key); at > 0 && strings.IndexByte(layers.Catalog, key[0]) < 0 {
		return s.hasLayer(meta.LayerID(binary.BigEndian.Uint64(key[at:]))), at + 8
	}
	if k := driveKeyOf(key); k != nil && k.move == movedPassive && len(key) >= k.idAt+8 {
		return s.drives[meta.DriveID(binary.BigEndian.Uint64(key[k.idAt:]))], k.idAt + 8
	}
	return key[0] == spaceParked, 0
}

// hasBlockOf reports whether a pair is the record of a member's block, or of a surplus copy of a member's
// live block. The keys of blocks name no drive, so only the block's record can tell.
func (s memberSet) hasBlockOf(v kv.View, key, val []byte) (bool, error) {
	id, inTable, isSurplus := tree.BlockOfKey(key)
	switch {
	case inTable:
		_, rec, _, err := tree.DecodeBlock(key, val)
		return s.hasLayer(rec.Layer), err
	case isSurplus:
		rec, _, err := tree.Block(v, id)
		return rec.State == tree.BlockLive && s.hasLayer(rec.Layer), err
	}
	return false, nil
}

// One call of walk looks at walkBudget keys at most, so that it holds its view only briefly. Skipping
// a range of another drive's keys costs as much as seekCost keys.
const (
	walkBudget = 16 << 10
	seekCost   = 16
)

// walk visits the family's pairs in the order of their keys, starting at from, until visit returns false or
// the budget is used up. next is the first key that was not accepted, or nil at the end of the store.
func (s memberSet) walk(v kv.View, from []byte, visit func(key, val []byte) (bool, error)) (next []byte, err error) {
	budget, seek := walkBudget, true
	for next = append([]byte{}, from...); seek && err == nil; {
		lo := next
		next, seek = nil, false
		var failed error
		err = v.Scan(lo, nil, func(key, val []byte) bool {
			budget--
			ok, n := s.has(key)
			if !ok && n > 0 && budget > 0 {
				next, seek, budget = kv.PrefixEnd(key[:n]), true, budget-seekCost
				return false
			} else if !ok {
				ok, failed = s.hasBlockOf(v, key, val)
			}
			more := budget > 0 && failed == nil
			if ok && more {
				more, failed = visit(key, val)
			}
			if !more {
				next = slices.Clone(key)
			}
			return more && failed == nil
		})
		err = cmp.Or(err, failed)
	}
	return next, err
}

// write stores a pair of the family, or deletes it if val is nil. It never changes a record of another
// drive. Block records go through tree.ReplaceBlock, which also updates the repair list and the queue of
// freed blocks.
func (s memberSet) write(tx kv.Tx, st tree.Stamp, key, val []byte) error {
	id, inTable, _ := tree.BlockOfKey(key)
	if !inTable {
		if ok, _ := s.has(key); !ok && val != nil {
			return errs.E("", errs.Invalid, fmt.Sprintf("record %q is not of the drive that moves", key), nil)
		} else if ok && val != nil {
			tx.Set(key, val)
		} else if ok {
			tx.Delete(key)
		}
		return nil
	}
	old, exists, err := tree.Block(tx, id)
	own := exists && s.hasLayer(old.Layer)
	if err != nil || val == nil && !own {
		return err
	} else if val == nil {
		return tree.ReplaceBlock(tx, st, id, nil)
	}
	_, rec, _, err := tree.DecodeBlock(key, val)
	if err != nil || exists && !own && rec.State == tree.BlockFreed { // a leader of release 0.6 or older has not purged it after an earlier move
		return err
	} else if exists && !own {
		return errs.E("", errs.Exist, fmt.Sprintf("the group has another block with the id %s", id), nil).WithHint("choose another group")
	}
	return tree.ReplaceBlock(tx, st, id, &rec)
}

// activeKeys lists the keys of the family's active records, and the ids of its open sessions.
func (s memberSet) activeKeys(v kv.View) (keys [][]byte, open []meta.SessionID, err error) {
	below := func(pre []byte, wanted func(rest, val []byte) bool) {
		scanErr := v.Scan(pre, kv.PrefixEnd(pre), func(key, val []byte) bool {
			if wanted == nil || wanted(key[len(pre):], val) {
				keys = append(keys, slices.Clone(key))
			}
			return true
		})
		err = cmp.Or(err, scanErr)
	}
	ofDrive := func(rest, _ []byte) bool { return s.drives[meta.DriveID(binary.BigEndian.Uint64(rest))] }
	for _, k := range driveKeys {
		if k.move == movedActive {
			below(k.prefix, ofDrive)
		}
	}
	for _, first := range []byte(layers.Catalog) {
		below([]byte{first}, func(rest, _ []byte) bool { return s.hasLayer(meta.LayerID(binary.BigEndian.Uint64(rest))) })
	}
	var sessions []Session
	ofSession := func(_, val []byte) bool {
		var se Session
		if err == nil {
			err = decode(slices.Clone(val), &se)
		}
		if s.drives[se.Drive] && se.ID != 0 { // a carried token has no session
			sessions = append(sessions, se)
		}
		return s.drives[se.Drive]
	}
	below(prefix(spaceSession), ofSession)
	for _, se := range sessions {
		open = append(open, se.ID)
	}
	below(prefix(spaceClosed), ofSession)
	below(keyCarried(), ofSession)
	for _, se := range sessions {
		for _, pre := range [][]byte{keyNonce(se.Nonce), keyReplies(se.ID), keyGroups(se.ID), keyOverdraft(se.ID), key64(spaceSwept, uint64(se.ID))} {
			below(pre, nil)
		}
	}
	return keys, open, err
}

func parked(key []byte) []byte { return append([]byte{spaceParked}, key...) }

func park(tx kv.Tx, keys [][]byte) error {
	for _, key := range keys {
		val, ok, err := tx.Get(key)
		if err != nil {
			return err
		} else if ok {
			tx.Set(parked(key), val)
			tx.Delete(key)
		}
	}
	return nil
}

func unpark(tx kv.Tx) error {
	var pairs []Pair
	err := tx.Scan(parked(nil), kv.PrefixEnd(parked(nil)), func(key, val []byte) bool {
		pairs = append(pairs, Pair{slices.Clone(key), slices.Clone(val)})
		return true
	})
	for _, p := range pairs {
		tx.Set(p.Key[1:], p.Value)
		tx.Delete(p.Key)
	}
	return err
}

// renumber returns a family's pair as the target stores it, with each layer number in the key and the value
// replaced by to. Each group numbers its layers by itself, so the source's numbers may be taken in the
// target. val is nil for a deleted key.
func renumber(key, val []byte, to func(meta.LayerID) meta.LayerID) (newKey, newVal []byte, err error) {
	recode := func(m wire.Message, layer *meta.LayerID) {
		err = decode(val, m)
		*layer = to(*layer)
		val = wire.Marshal(nil, recordVersion, m)
	}
	switch _, isBlock, _ := tree.BlockOfKey(key); {
	case key[0] == spaceParked:
		key, val, err = renumber(key[1:], val, to)
		return parked(key), val, err
	case tree.LayerOffset(key) > 0:
		return tree.Renumber(key, val, to)
	case val == nil:
	case isBlock:
		var rec tree.BlockRec
		_, rec, _, err = tree.DecodeBlock(key, val)
		rec.Layer = to(rec.Layer)
		val = tree.EncodeBlock(rec)
	case key[0] == spaceDrive:
		d := new(DriveState)
		recode(d, &d.Layer)
	case key[0] == spaceSnapshot:
		s := new(Snapshot)
		recode(s, &s.At.Layer)
	case bytes.HasPrefix(key, []byte(history.Heads)):
		val, err = history.Renumber(val, to)
	}
	return key, val, err
}
