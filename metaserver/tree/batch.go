package tree

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// Batch is what consecutive operations on one drive share. The zero value is ready.
//
// The records of a mount's log change the same few records again and again. To copy ten files into a directory,
// they change that directory ten times, each file three times and the drive's counters twenty times. So a
// Batch that defers keeps those records decoded, and Flush writes each of them once.
//
// Until then, other readers of the transaction see older counters, and older sizes, times, owners and contents of inodes.
// But they can follow names and parents, because a change of an inode's identity is never deferred.
type Batch struct {
	// Defers needs meta.ClusterV5, because it changes the order of the keys in a layer's index.
	// Call Flush before the drive gets a pin, and after the last operation.
	Defers bool

	count          counters
	counted        bool // count is current
	countUnwritten bool
	inodes         map[meta.Ino]*heldInode
	unwritten      []*heldInode // in the order of their first deferred changes

	// This is the memory for an operation on a small file. To allocate it for each operation would be
	// a third of what a replica allocates.
	unit       unit // the latest
	nodeMemory [2]node
	nodeList   [2]*node
	editList   [8]edit
}

// heldInode is the current state of an inode that the Batch has changed.
type heldInode struct {
	inode
	unwritten bool
}

// identity is what is needed of an inode to find its type, its names and its subtree. It is zero for a new inode.
type identity struct {
	mode, links, nameHint uint32
	parent                meta.Ino
}

func identityOf(n *inode) identity {
	id := identity{n.Mode, n.Nlink, n.NameHint, n.Parent}
	if n.IsDir() { // its other links are those of its subdirectories
		id.links = min(id.links, 1)
	}
	return id
}

// batchUnit is newUnit for a unit that is needed only until the next call.
func (s Space) batchUnit(tx kv.Tx, st Stamp) *unit {
	b := s.Batch
	if b == nil {
		b = new(Batch)
	}
	b.nodeMemory, b.unit = [2]node{}, unit{spareNodes: b.nodeMemory[:], nodes: b.nodeList[:0], edits: b.editList[:0]}
	if b.Defers {
		b.unit.batch = b
	}
	b.unit.start(s, tx, st)
	return &b.unit
}

// readInode returns false unless the batch holds the inode. b may be nil.
func (b *Batch) readInode(ino meta.Ino, n *inode) bool {
	if b == nil {
		return false
	}
	held := b.inodes[ino]
	if held != nil {
		*n = held.inode
	}
	return held != nil
}

// hold takes over the changes of an operation that is about to commit, and leaves it those that cannot wait.
func (b *Batch) hold(u *unit) {
	if u.count.DirQuotas > 0 { // their bookkeeping reads sizes from the store
		return
	}
	for _, n := range u.nodes {
		if n.dirty || n.dead {
			b.holdInode(n)
		}
	}
	b.count, b.counted = u.count, true
	b.countUnwritten, u.dirty = b.countUnwritten || u.dirty, false
}

func (b *Batch) holdInode(n *node) {
	held := b.inodes[n.Ino]
	if n.dead || n.XattrSize > 0 { // a copy would share the list of attributes
		if held != nil {
			held.unwritten = false
			delete(b.inodes, n.Ino)
		}
		return
	}
	if held == nil {
		if b.inodes == nil {
			b.inodes = map[meta.Ino]*heldInode{}
		}
		held = new(heldInode)
		b.inodes[n.Ino] = held
	}
	canWait := identityOf(&n.inode) == n.loadedIdentity
	if canWait && !held.unwritten {
		b.unwritten = append(b.unwritten, held)
	}
	held.inode, held.unwritten, n.dirty = n.inode, canWait, !canWait
}

// Flush writes the deferred changes, through the transaction and the view of the latest operation.
func (b *Batch) Flush() error {
	if len(b.unwritten) == 0 && !b.countUnwritten {
		return nil
	}
	u := b.unit.newUnit(b.unit.store, b.unit.st)
	for _, held := range b.unwritten {
		if held.unwritten {
			u.set(u.inodeKey(held.Ino), encode(&held.inode))
			held.unwritten = false
		}
	}
	u.count, u.dirty = b.count, b.countUnwritten
	b.unwritten, b.countUnwritten = b.unwritten[:0], false
	return u.commit()
}
