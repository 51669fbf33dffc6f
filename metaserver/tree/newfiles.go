package tree

import (
	"bytes"
	"strings"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// Most records of a large patch belong to new files. Their keys lie in ranges that the drive has never
// used: the inode numbers that are set aside for the merge, and the content ids above the drive's counter.
// Nothing leads to these keys until the patch changes an existing directory or file. So from meta.ClusterV5,
// replicas write them before the merge is committed, without reading the store and without keeping a copy.
// If the merge is abandoned, they delete the ranges.
//
// For example, a patch adds /node_modules with 50,000 files. Only the root's inode and its new entry wait for the commit.

// newPrefixes has the first bytes of the keys that NewFiles takes.
const newPrefixes = string(prefixEntry) + string(prefixExtent) + string(prefixInode)

// UnusedKeys is the set of keys in those ranges. The zero value is empty.
type UnusedKeys struct {
	layer                   meta.LayerID
	firstGroup, nextContent uint64
}

// UnusedKeys returns the keys that a patch can give to new files. firstGroup is that of PatchOptions.
func (s Space) UnusedKeys(v kv.View, firstGroup uint64) (UnusedKeys, error) {
	v = s.view(v)
	var count counters
	if _, err := get(v, s.counterKey(), &count); err != nil || layered(v) == nil {
		return UnusedKeys{}, err
	}
	return UnusedKeys{s.Layer, firstGroup, count.NextContent}, nil
}

// Has reports whether a key is in the set.
func (u UnusedKeys) Has(k []byte) bool {
	if u.layer == 0 || keyInt(k, 0) != uint64(u.layer) {
		return false
	}
	switch k[0] {
	case prefixInode, prefixEntry:
		group := keyInt(k, 1) >> meta.SlotBits
		return group >= u.firstGroup && group-u.firstGroup < PatchGroups
	case prefixExtent:
		return keyInt(k, 1) >= u.nextContent
	}
	return false
}

// NewFiles collects the records of new files from one page of a patch. It relies on a patch having each key
// only once, and an inode after its extents.
type NewFiles struct {
	unit    *unit
	unused  UnusedKeys
	records []edit
	ranges  newRanges
}

// newRanges has the first and the last key for each of newPrefixes. Both are empty if there is no such key.
type newRanges [len(newPrefixes)]struct{ first, last []byte }

// Wire codes the keys in order.
func (x *newRanges) Wire(c *wire.Coder) {
	for i := range x {
		c.Bytes(&x[i].first)
		c.Bytes(&x[i].last)
	}
}

// NewFiles starts with no records. firstGroup is that of PatchOptions.
func (s Space) NewFiles(tx kv.Tx, st Stamp, firstGroup uint64) (*NewFiles, error) {
	u := s.newUnit(tx, st)
	unused, err := s.UnusedKeys(tx, firstGroup)
	if err != nil {
		return nil, err
	}
	return &NewFiles{unit: u, unused: unused}, u.loadCounters()
}

// Take keeps a record if it belongs to a new file, and reports whether it does.
func (f *NewFiles) Take(k, val []byte) bool {
	if len(k) == 0 || len(val) == 0 || !f.unused.Has(k) {
		return false
	}
	r := &f.ranges[strings.IndexByte(newPrefixes, k[0])]
	if r.first == nil || bytes.Compare(k, r.first) < 0 {
		r.first = k
	}
	if bytes.Compare(k, r.last) > 0 {
		r.last = k
	}
	f.records = append(f.records, edit{k, val})
	return true
}

// Ranges returns what DiscardNewFiles needs to take Write back, or nil if no record was taken.
func (f *NewFiles) Ranges() []byte {
	if f.records == nil {
		return nil
	}
	return encode(&f.ranges)
}

// Write stores the records that were taken.
func (f *NewFiles) Write() error {
	u := f.unit
	u.layered.Defer()
	var n inode
	for _, r := range f.records {
		if r.key[0] == prefixInode {
			n = inode{}
			if err := decode(r.key, r.val, &n); err != nil {
				return err
			}
			u.countInode(&n, 1, n.Bytes)
		}
		if err := u.layered.Insert(u.store, r.key, r.val, u.stored.add); err != nil {
			return err
		}
	}
	if err := u.layered.Flush(u.store); err != nil {
		return err
	}
	return u.commit()
}

// countInode adds files and bytes to the counters, and moves the next content id past that of n. A loss wraps around.
func (u *unit) countInode(n *inode, files int, bytes uint64) {
	u.count.Files += uint64(files)
	u.count.Bytes += bytes
	u.count.NextContent = max(u.count.NextContent, n.Content+1)
	u.dirty = true
}

// DiscardNewFiles deletes what NewFiles.Write has stored, given its Ranges.
func (s Space) DiscardNewFiles(tx kv.Tx, st Stamp, encoded []byte) error {
	u := s.newUnit(tx, st)
	var ranges newRanges
	if err := u.loadCounters(); err != nil {
		return err
	} else if err := decode(nil, encoded, &ranges); err != nil {
		return err
	}
	for _, r := range ranges {
		if len(r.first) == 0 {
			continue
		}
		if err := layers.Each(u.tx, r.first, append(bytes.Clone(r.last), 1), u.discardNew); err != nil {
			return err
		}
	}
	return u.commit()
}

func (u *unit) discardNew(k, val []byte) (err error) {
	u.del(bytes.Clone(k))
	switch k[0] {
	case prefixInode:
		var n inode
		err = decode(k, val, &n)
		u.countInode(&n, -1, -n.Bytes)
	case prefixExtent: // its inode may never have been written, but the id is not unused any more
		u.countInode(&inode{Content: keyInt(k, 1)}, 0, 0)
	}
	return err
}
