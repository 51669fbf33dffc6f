package tree

import (
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// unit is one operation on its way: it hands out each inode once, so that two
// names for one inode share its changes, and writes the changed ones at the
// end. Until every check has passed an operation writes nothing: changes of
// names and extents are noted by edit and written by commit too.
type unit struct {
	Space
	store   kv.Tx
	tx      kv.View      // the drive's view of store
	layered *layers.View // the same; nil for a plain drive
	st      Stamp
	nodes   []*node
	edits   []edit
	fresh   []newBlock
	deltas  []delta // of the extents that the drive gains and loses
	stored  ledger  // replaces deltas if the drive is layered
	count   counters
	dirty   bool // count changed
	// replaced are bytes that a Write put over others that wait for the queue:
	// they count twice until then, but do not grow the drive.
	replaced uint64
	// needed are bytes that a Fallocate wants to be free under the quota.
	needed uint64
	// enforce: growth beyond the quota of a directory is refused.
	enforce bool
	excess  excess

	spareNodes []node // for newNode
	batch      *Batch // nil unless it defers writes
}

// node is an inode in use by a unit.
type node struct {
	inode
	dirty          bool
	dead           bool
	loadedVersion  uint64   // DataVersion before the operation
	loaded         position // zero for a new inode
	loadedIdentity identity
	relinked       bool // it gained, lost or moved a name
}

// edit is a write that waits for commit; val nil deletes.
type edit struct{ key, val []byte }

func (s Space) newUnit(tx kv.Tx, st Stamp) *unit {
	u := new(unit)
	u.start(s, tx, st)
	return u
}

func (u *unit) start(s Space, tx kv.Tx, st Stamp) {
	var v kv.View = s.Head
	if s.Head == nil {
		v = s.view(tx)
	}
	u.Space, u.store, u.tx, u.layered, u.st = s, tx, v, layered(v), st
}

// newNode returns a zero node.
func (u *unit) newNode() (n *node) {
	if len(u.spareNodes) == 0 {
		return new(node)
	}
	n, u.spareNodes = &u.spareNodes[0], u.spareNodes[1:]
	return n
}

func (u *unit) stamp() rules.Stamp { return rules.Stamp{Now: u.st.Now, Version: u.Version} }

func (u *unit) loadCounters() error {
	if u.batch != nil && u.batch.counted {
		u.count = u.batch.count
		return nil
	}
	ok, err := get(u.tx, u.counterKey(), &u.count)
	if err != nil {
		return err
	}
	if !ok || u.count.Dropped {
		return fail("tree.apply", errs.Stale, "the drive was deleted")
	}
	return nil
}

// load gives the inode ino for reading and changing.
func (u *unit) load(ino meta.Ino) (*node, error) {
	for _, n := range u.nodes {
		if n.Ino == ino {
			return n, nil
		}
	}
	n := u.newNode()
	if !u.batch.readInode(ino, &n.inode) {
		if err := u.readInode(u.tx, ino, &n.inode); err != nil {
			return nil, err
		}
	}
	n.loadedVersion, n.loaded, n.loadedIdentity = n.DataVersion, positionOf(&n.inode), identityOf(&n.inode)
	u.nodes = append(u.nodes, n)
	return n, nil
}

// loadDir is load for a directory.
func (u *unit) loadDir(ino meta.Ino) (*node, error) {
	n, err := u.load(ino)
	if err == nil {
		err = rules.CheckDir(&n.Attr)
	}
	return n, err
}

// loadEntry gives the inode behind an entry. Its absence is corruption.
func (u *unit) loadEntry(e entry) (*node, error) {
	n, err := u.load(e.Ino)
	if errs.Is(err, errs.Stale) {
		return nil, errs.E("tree.entry", errs.Corrupt, fmt.Sprintf("entry names inode %d, which does not exist", e.Ino), nil)
	}
	return n, err
}

func (u *unit) set(k, val []byte) { u.edits = append(u.edits, edit{k, val}) }

func (u *unit) del(k []byte) { u.set(k, nil) }

// enqueueGC adds a garbage collection task to the queue.
func (u *unit) enqueueGC(kind uint8, id uint64, d gcTask) { u.set(u.gcKey(kind, id), encode(&d)) }

// commit writes everything down, in an order that depends on the operation
// alone.
func (u *unit) commit() error {
	if u.count.DirQuotas > 0 && len(u.nodes) > 0 {
		if err := u.chargeDirQuotas(); err != nil {
			return err
		}
	}
	for _, n := range u.nodes {
		if n.dirty && !n.dead {
			u.stampContent(n)
		}
	}
	if u.batch != nil {
		u.batch.hold(u)
	}
	for _, n := range u.nodes {
		switch {
		case n.dead:
			u.del(u.inodeKey(n.Ino))
		case n.dirty:
			u.set(u.inodeKey(n.Ino), encode(&n.inode))
		}
	}
	if u.dirty {
		u.set(u.counterKey(), encode(&u.count))
	}
	if u.layered != nil {
		if err := u.writeVersioned(); err != nil {
			return err
		}
	}
	if err := u.bookBlocks(u.fresh, u.deltas); err != nil {
		return err
	}
	for _, e := range u.edits {
		if e.val == nil {
			u.store.Delete(e.key)
		} else {
			u.store.Set(e.key, e.val)
		}
	}
	u.edits, u.nodes, u.fresh, u.deltas, u.dirty = nil, nil, nil, nil, false
	return nil
}

// resize books a change of the allocated bytes of n.
func (u *unit) resize(n *node, add, sub uint64) {
	if add == sub {
		return
	}
	n.Bytes += add - sub
	u.count.Bytes += add - sub
	n.dirty, u.dirty = true, true
}

// changed notes that the attributes of nodes changed.
func changed(nodes ...*node) {
	for _, n := range nodes {
		n.dirty = true
	}
}

// addEntry names n in dir. The caller has checked that the name is free.
func (u *unit) addEntry(dir *node, name string, n *node) {
	n.relinked = true
	if u.Version >= meta.GateNameHints {
		n.NameHint = nameHint(name)
	}
	u.set(u.entryKey(dir.Ino, name), encode(&entry{Ino: n.Ino, Type: n.Mode & meta.ModeType}))
}

// dropEntry removes a name that exists.
func (u *unit) dropEntry(dir *node, name string) {
	u.del(u.entryKey(dir.Ino, name))
}
