package state

import (
	"cmp"
	"encoding/binary"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// AllocGroups gives a session N fresh locality groups of its drive, 1 to
// tree.MaxGroups: it may choose the numbers of inodes that it makes there.
// Nobody else ever gets them. Proposed twice it gives others; the first ones
// stay unused. errs.Expired: the session has ended. Result: *meta.BytesResult,
// read by FirstGroup.
type AllocGroups struct {
	Session meta.SessionID
	N       uint32
}

// Wire codes the fields in order.
func (x *AllocGroups) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Session)
	c.U32(&x.N)
}

// GroupRun are the locality groups from First to Last.
type GroupRun struct{ First, Last uint64 }

// Groups lists the locality groups that AllocGroups gave a session, ascending.
func Groups(v kv.View, id meta.SessionID) ([]GroupRun, error) {
	var list []GroupRun
	err := scanGroups(v, id, keyGroups(id), func(run GroupRun) bool {
		list = append(list, run)
		return true
	})
	return list, err
}

// scanGroups calls fn with a session's runs from the key from on, until it returns false.
func scanGroups(v kv.View, id meta.SessionID, from []byte, fn func(GroupRun) bool) error {
	var bad error
	pre := keyGroups(id)
	err := v.Scan(from, kv.PrefixEnd(pre), func(k, b []byte) bool {
		var first counter
		bad = decode(b, &first)
		return bad == nil && fn(GroupRun{first.n, binary.BigEndian.Uint64(k[len(pre):])})
	})
	return cmp.Or(err, bad)
}

// has is false for group 0, which belongs to no session.
func (r GroupRun) has(group uint64) bool { return group != 0 && r.First <= group && group <= r.Last }

// FirstGroup reads the result of AllocGroups: the groups are [first, first+N).
func FirstGroup(res meta.Result) (first uint64, err error) {
	b, ok := res.(*meta.BytesResult)
	if !ok || len(b.Data) != 8 {
		return 0, errs.E("state.groups", errs.Corrupt, fmt.Sprintf("not a locality group: %T", res), nil)
	}
	return binary.BigEndian.Uint64(b.Data), nil
}

func (x *AllocGroups) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	var s Session
	ok, err := load(tx, keySession(x.Session), &s)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, expired(x.Session)
	}
	d, err := LoadDrive(tx, s.Drive)
	if err != nil {
		return nil, err
	}
	first, err := d.Space().AllocGroups(tx, x.N)
	if err != nil {
		return nil, err
	}
	// A run that continues the last one becomes part of it, so that a session
	// that works alone has one.
	start := counter{first}
	before := keyGroupsTo(s.ID, first-1)
	joined, err := load(tx, before, &start)
	if err != nil {
		return nil, err
	}
	if joined {
		tx.Delete(before)
	}
	store(tx, keyGroupsTo(s.ID, first+uint64(x.N)-1), &start)
	return &meta.BytesResult{Data: binary.BigEndian.AppendUint64(nil, first)}, nil
}

// checkOwnGroup refuses an inode number outside the session's locality groups.
// Files of a directory come from one group, and a session keeps its groups until
// it ends: one that was found is not looked for again.
func checkOwnGroup(v kv.View, s *Session, ino meta.Ino) error {
	group := uint64(ino) >> meta.SlotBits
	if s.ownGroups.has(group) {
		return nil
	}
	err := scanGroups(v, s.ID, keyGroupsTo(s.ID, group), func(run GroupRun) bool {
		s.ownGroups = run
		return false
	})
	if err != nil {
		return err
	}
	if !s.ownGroups.has(group) {
		return errs.E("session.make", errs.Invalid, fmt.Sprintf("locality group %d of inode %d is not the session's", group, ino), nil)
	}
	return nil
}
