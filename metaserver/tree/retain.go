package tree

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// An orphan with meta.XattrRetain has a pin that belongs to no session. Its id is retentionPins
// plus the time of expiry, so the index of pins orders such files by that time.
const retentionPins meta.SessionID = 1 << 63

func isRetention(pin meta.SessionID) bool { return pin >= retentionPins }

// neverNamed returns the orphan record of a file that was created without a name in this
// drive, rather than in the base of a fork, and still has none. It is false before ClusterV3.
func (u *unit) neverNamed(ino meta.Ino) (o orphan, ok bool, err error) {
	if u.Version < meta.GateRetainedFiles {
		return o, false, nil
	}
	val, _, err := u.store.Get(u.orphanKey(ino))
	if err == nil && len(val) > 0 {
		err = decode(u.orphanKey(ino), val, &o)
	}
	return o, err == nil && o.Dir != 0 && o.Name == "", err
}

// updateRetention adds or removes the pin of n after an extended attribute was set or removed.
func (u *unit) updateRetention(n *node, xattr string, set bool) error {
	if xattr != meta.XattrRetain {
		return nil
	}
	o, ok, err := u.neverNamed(n.Ino)
	if !ok {
		return err
	}
	pin := retentionPins + meta.SessionID(n.Btime+int64(meta.RetainFor))
	o.Pins = slices.DeleteFunc(o.Pins, isRetention)
	if set {
		o.Pins = append(o.Pins, pin)
		u.set(u.pinKey(pin, n.Ino), []byte{recordVersion})
	} else {
		u.del(u.pinKey(pin, n.Ino))
	}
	return u.settle(n.Ino, o)
}

// Retention is the hold of meta.XattrRetain on a file.
type Retention struct {
	Layer meta.LayerID
	ino   meta.Ino
	pin   meta.SessionID
}

// ExpiredRetentions lists up to limit retentions of the group that ended before now.
func ExpiredRetentions(v kv.View, now int64, limit int) (list []Retention, _ error) {
	err := v.Scan(key(prefixPin, uint64(retentionPins)), key(prefixPin, uint64(retentionPins)+uint64(now)), func(k, _ []byte) bool {
		list = append(list, Retention{meta.LayerID(keyInt(k, 1)), meta.Ino(keyInt(k, 2)), meta.SessionID(keyInt(k, 0))})
		return len(list) < limit
	})
	return list, err
}

// EndRetention deletes the file, unless a session pins it.
func (s Space) EndRetention(tx kv.Tx, st Stamp, r Retention) error {
	return s.unpin(tx, st, r.pin, r.ino)
}

// listRetained executes ListSorted with Retained. Snapshots and forks do not show the files of their base.
func (s Space) listRetained(v kv.View, x *meta.ListSorted) (meta.Result, error) {
	v = s.view(v)
	orphans, err := s.Orphans(v, 0, math.MaxInt)
	if err != nil {
		return nil, err
	}
	res, size := &meta.SortedResult{EOF: true}, 0
	inodes := map[meta.Ino]*inode{}
	for _, o := range orphans {
		below := strings.HasPrefix(x.From, "/") && (x.Dir == meta.RootIno || slices.Contains(o.Above, x.Dir))
		if o.Dir != x.Dir && !below || o.retention == 0 || s.Pin != 0 {
			continue
		}
		if sharing, err := layered(v).SharingOf(s.orphanKey(o.Ino)); err != nil {
			return nil, err
		} else if sharing == layers.Inherited {
			continue
		}
		n, err := s.inode(v, o.Ino)
		if err != nil {
			return nil, err
		}
		name, _, err := s.xattr(v, n, meta.XattrRetain)
		if err != nil {
			return nil, err
		}
		if len(name) <= meta.MaxPath && string(name) >= x.From {
			res.Entries, inodes[o.Ino] = append(res.Entries, meta.SortedEntry{Name: string(name), Attr: n.Attr}), n
		}
	}
	slices.SortStableFunc(res.Entries, func(a, b meta.SortedEntry) int { return cmp.Compare(a.Name, b.Name) })
	for i := range res.Entries {
		if i == pageLimit(x) || size >= sortedXattrBytes {
			return &meta.SortedResult{Entries: res.Entries[:i]}, nil
		}
		e := &res.Entries[i]
		value, _, err := s.xattr(v, inodes[e.Attr.Ino], x.Xattr)
		if err != nil {
			return nil, err
		}
		e.Xattr, size = slices.Clone(value), size+len(e.Name)+len(value)
	}
	return res, nil
}
