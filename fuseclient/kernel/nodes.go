//go:build linux

package kernel

import (
	"maps"
	"slices"
	"sync"

	"agentdrive/internal/daemon/shmstore"
)

// node tracks the kernel's references to an inode, and what it has cached.
type node struct {
	lookups     uint64     // the kernel's lookup count
	unpinned    uint64     // those lookups that have no pin at the Backend
	dentry      uint64     // where the kernel last saw it (dentryID); 0 if unknown
	parent      uint64     // the directory of that dentry
	lastUse     uint64     // nodeTable.uses at the last reply that gave the kernel an entry or a handle for it
	finder      uint32     // thread of the last LOOKUP, which may be about to open it
	foundAt     coarseTime // time of that LOOKUP
	movedAt     coarseTime // when a LOOKUP showed it at a different dentry; 0 once the kernel has it there
	movedBy     uint32     // thread of that LOOKUP
	opens       uint32     // handles not yet released
	opener      uint32     // thread that opened it last; a probe may use its descriptor
	paged       bool       // it may have cached pages, because there was a READ
	dir         bool
	removed     bool // the name at dentry has been removed since
	mappable    bool // it was opened with O_RDWR, which a writable mapping needs
	mapping     mappingState
	db          dbKind
	attrReaders attrReaders
	view        attrView
	listing     *dirCache // nil unless it is a directory

	noCapabilitiesAt uint32 // conn.invalidations + 1 at the last check: see removeCapabilities

	saved       shmstore.Ref
	lastReplyAt coarseTime // time of the last entry reply
	inherited   bool       // from the previous daemon, which may have counted too many lookups
}

// nodeTable holds the inodes that the kernel knows, by node id.
type nodeTable struct {
	mu      sync.Mutex // guards the fields; a leaf: nothing is called under it
	m       map[uint64]*node
	entries map[uint64]uint64 // node ids, by the dentryID at which the kernel last saw them
	open    map[uint64]bool   // the nodes with handles
	uses    uint64            // counts the entries and handles in replies
	peak    int               // largest size of m since it was allocated
	root    node              // not reference-counted
	// dirs has the directories in m, and dirAdded receives a value after it has grown. Both are nil before followDirs.
	dirs     map[uint64]bool
	dirAdded chan struct{}

	indexNames map[uint64]string // of the nodes with a dbKind

	saved *savedStore
}

func (t *nodeTable) modify(id uint64, f func(*node)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.m[id]
	if n == nil {
		n = &node{}
	}
	dentry, wasOpen := n.dentry, n.opens > 0
	t.apply(id, n, f)
	if n.opens > 0 && !wasOpen {
		t.open[id] = true
	} else if n.opens == 0 && wasOpen {
		delete(t.open, id)
	}
	gone := n.lookups == 0 && n.opens == 0
	if (gone || n.dentry != dentry) && t.entries[dentry] == id {
		delete(t.entries, dentry)
	}
	if gone {
		t.remove(id)
		return
	}
	if t.dirs != nil && n.dir && !t.dirs[id] {
		t.dirs[id] = true
		select {
		case t.dirAdded <- struct{}{}:
		default:
		}
	}
	if n.dentry != 0 && (n.dir || n.dentry != dentry && t.dirAtLocked(n.dentry) == 0) {
		t.entries[n.dentry] = id
	}
	t.m[id] = n
}

// apply changes a node, and its record for the next daemon.
func (t *nodeTable) apply(id uint64, n *node, f func(*node)) {
	lookups, flags := n.savedState()
	f(n)
	if newLookups, newFlags := n.savedState(); newLookups != lookups || newFlags != flags {
		t.saved.node(id, n)
	}
}

// ids returns all nodes but the root.
func (t *nodeTable) ids() []uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.m))
}

// followDirs returns the directories, but for the root, and a channel that receives a value when there are more.
// Only the first call looks at all nodes.
func (t *nodeTable) followDirs() (dirs []uint64, added <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.dirs == nil {
		t.dirs, t.dirAdded = map[uint64]bool{}, make(chan struct{}, 1)
		for id, n := range t.m {
			if n.dir {
				t.dirs[id] = true
			}
		}
	}
	return slices.Collect(maps.Keys(t.dirs)), t.dirAdded
}

// shrinkFrom is the peak size from which the map is reallocated once three
// quarters of its entries are gone.
const shrinkFrom = 1 << 8

// remove deletes a node. The caller holds mu. A Go map never shrinks, so it may
// be reallocated.
func (t *nodeTable) remove(id uint64) {
	t.peak = max(t.peak, len(t.m))
	delete(t.m, id)
	delete(t.dirs, id)
	delete(t.indexNames, id)
	if t.peak >= shrinkFrom && len(t.m) < t.peak/4 {
		t.m, t.entries, t.peak = maps.Collect(maps.All(t.m)), maps.Collect(maps.All(t.entries)), 0
	}
}

// dirAt returns the directory that the kernel has at a dentry, or 0.
func (t *nodeTable) dirAt(dentry uint64) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.dirAtLocked(dentry)
}

func (t *nodeTable) dirAtLocked(dentry uint64) uint64 {
	if id := t.entries[dentry]; t.m[id] != nil && t.m[id].dir {
		return id
	}
	return 0
}

// hasEntry reports whether the kernel last saw an inode at a dentry.
func (t *nodeTable) hasEntry(dentry uint64) bool { return t.entryAt(dentry) != 0 }

// entryAt returns the inode that the kernel last saw at a dentry, or 0.
func (t *nodeTable) entryAt(dentry uint64) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.entries[dentry]
}

// addRefs counts the references in a reply. It is called before the reply is
// written, because a FORGET can arrive before the write returns.
func (t *nodeTable) addRefs(g replyRefs) {
	for _, r := range g.nodes {
		t.modify(r.node, func(n *node) {
			n.lookups++
			n.dir = r.dir
			if n.inherited {
				n.lastReplyAt = coarseNow()
			}
			t.noteUse(n)
			if g.lookup {
				n.finder, n.foundAt = g.thread, coarseNow()
			}
			if r.dentry == 0 {
				return
			}
			// A LOOKUP may only revalidate another inode's entry. The kernel
			// then discards the reply, and asks again under the directory's lock.
			if n.dentry != 0 && n.dentry != r.dentry && g.lookup {
				n.movedAt, n.movedBy = coarseNow(), g.thread
			}
			n.dentry, n.parent, n.removed = r.dentry, g.parent, false
		})
	}
	if g.opened != 0 {
		t.modify(g.opened, func(n *node) {
			n.opens, n.noCapabilitiesAt = n.opens+1, 0
			t.noteUse(n)
		})
	}
}

// noteUse is called with mu held.
func (t *nodeTable) noteUse(n *node) {
	t.uses++
	n.lastUse = t.uses
}

// nextUse returns a number above the lastUse of every node. No later use gets a lower one.
func (t *nodeTable) nextUse() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.uses + 1
}

// hasOpenBelow reports whether an open file, or one of the open directories, is the directory dir or below it.
func (t *nodeTable) hasOpenBelow(dir uint64, openDirs []uint64) bool {
	t.mu.Lock()
	open := slices.AppendSeq(openDirs, maps.Keys(t.open))
	t.mu.Unlock()
	return t.leadsTo(dir, open)
}

// leadsTo reports whether one of the nodes is the directory dir or below it.
func (t *nodeTable) leadsTo(dir uint64, nodes []uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	seen := map[uint64]bool{}
	for _, id := range nodes {
		for ; t.m[id] != nil && !seen[id]; id = t.m[id].parent {
			seen[id] = true
		}
	}
	return seen[dir]
}

// noteRemoved records that the kernel has removed an entry, whose inode may stay open.
func (t *nodeTable) noteRemoved(id uint64, at entryKey) {
	t.update(id, func(n *node) { n.removed = n.removed || n.dentry == at.id() })
}

// noteUnpinnedLookup records that the next entry reply for an inode has no pin
// at the Backend. The kernel's other references keep it pinned.
func (t *nodeTable) noteUnpinnedLookup(id uint64) {
	t.modify(id, func(x *node) { x.unpinned++ })
}

// forget subtracts n lookups and returns how many pins to release. Unpinned
// lookups go first, so that the inode stays pinned as long as the kernel has
// it.
func (t *nodeTable) forget(id, n uint64) (pins uint64) {
	t.modify(id, func(x *node) {
		x.lookups -= min(n, x.lookups)
		unpinned := min(n, x.unpinned)
		x.unpinned -= unpinned
		pins = n - unpinned
	})
	return pins
}

// closeHandle subtracts one open handle.
func (t *nodeTable) closeHandle(id uint64) {
	t.modify(id, func(x *node) {
		x.opens -= min(1, x.opens)
		if x.opens == 0 {
			x.mappable, x.mapping = false, mappingUnknown
		}
	})
}

// setDentry records that the kernel has moved an inode itself, in a rename.
func (t *nodeTable) setDentry(id uint64, at entryKey) {
	t.modify(id, func(n *node) { n.moveTo(at) })
}

func (n *node) moveTo(at entryKey) { n.dentry, n.parent, n.removed = at.id(), at.dir, false }

// mayHaveMoved reports whether another mount may have moved the inode to this
// dentry while the kernel still has it at the old one. A file with several
// links has several dentries without any move.
func (n node) mayHaveMoved(dentry uint64) bool {
	if n.view.multiLink && !n.view.remoteChangeAt.within(maxCacheTimeout) {
		return false
	}
	return n.dentry != 0 && n.dentry != dentry || n.movedAt.within(applyTime)
}

// noteShownTo records an answer with the inode's attributes. If it is for the
// thread that found the inode moved, that thread has finished its lookup.
func (n *node) noteShownTo(thread uint32) {
	if thread != 0 && thread == n.movedBy {
		n.movedAt = 0
	}
}

// get returns a copy of a node, or the zero node if the kernel does not have
// the inode.
func (t *nodeTable) get(id uint64) node {
	return t.update(id, func(*node) {})
}

// lookups returns the kernel's lookup count of a node.
func (t *nodeTable) lookups(id uint64) uint64 { return t.get(id).lookups }

// update applies f to a node, if it exists, and returns a copy. f must not
// change the counts or the dentry.
func (t *nodeTable) update(id uint64, f func(*node)) node {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.findLocked(id)
	if n == nil {
		return node{}
	}
	t.apply(id, n, f)
	return *n
}

// findLocked returns a node, which may be the root, or nil.
func (t *nodeTable) findLocked(id uint64) *node {
	if id == rootNode {
		return &t.root
	}
	return t.m[id]
}

// drain empties the table and returns what it held.
func (t *nodeTable) drain() map[uint64]*node {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.m
	t.m, t.entries = map[uint64]*node{}, map[uint64]uint64{}
	return m
}
