package kernel

import (
	"maps"
	"sync"

	"agentdrive/internal/daemon/shmstore"
)

// node counts what the kernel holds of an inode.
type node struct {
	lookups  uint64 // entry replies not yet forgotten
	lent     uint64 // those of them that the Backend knows nothing of
	place    uint64 // where the kernel saw it last (placeOf); 0: not known
	moved    moment // a reply showed it at another place than that before
	opens    uint32 // handles not yet released
	opener   uint32 // thread that opened the last of them, by which a probe may get in
	paged    bool   // it may have pages: there was a READ
	dir      bool
	mappable bool // it was opened with O_RDWR, which a writable mapping needs
	db       dbKind
	told     audience
	view     view

	saved     shmstore.Ref
	given     moment // of the last entry reply
	inherited bool   // from the previous daemon, which may have counted too many lookups
}

// nodes is the table of inodes known to the kernel, by node id.
type nodes struct {
	mu   sync.Mutex // guards the fields; a leaf: nothing is called under it
	m    map[uint64]*node
	dirs map[uint64]uint64 // directories by place
	most int               // of m, since it was made
	root node              // which no reply gives, and nothing counts

	saved *saved
}

func (t *nodes) change(id uint64, f func(*node)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.m[id]
	if n == nil {
		n = &node{}
	}
	place := n.place
	t.apply(id, n, f)
	gone := n.lookups == 0 && n.opens == 0
	if n.dir && (gone || n.place != place) && t.dirs[place] == id {
		delete(t.dirs, place)
	}
	if gone {
		t.remove(id)
		return
	}
	if n.dir && n.place != 0 {
		t.dirs[n.place] = id
	}
	t.m[id] = n
}

// apply changes a node, and its record for the next daemon.
func (t *nodes) apply(id uint64, n *node, f func(*node)) {
	lookups, flags := n.savedState()
	f(n)
	if newLookups, newFlags := n.savedState(); newLookups != lookups || newFlags != flags {
		t.saved.node(id, n)
	}
}

// someFiles returns up to n nodes that are not directories.
func (t *nodes) someFiles(n int) (ids []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, node := range t.m {
		if !node.dir {
			if ids = append(ids, id); len(ids) == n {
				break
			}
		}
	}
	return ids
}

// shrinkFrom is the size from which the table is made anew when three quarters are gone.
const shrinkFrom = 1 << 14

// remove takes a node out, under mu. A map keeps the memory of its largest size.
func (t *nodes) remove(id uint64) {
	t.most = max(t.most, len(t.m))
	delete(t.m, id)
	if t.most >= shrinkFrom && len(t.m) < t.most/4 {
		t.m, t.most = maps.Collect(maps.All(t.m)), 0
	}
}

// dirAt returns the directory that the kernel knows at a place, or 0.
func (t *nodes) dirAt(place uint64) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.dirs[place]
}

// add counts a gift. It is called before the reply is written: a FORGET may
// overtake the writer's next step.
func (t *nodes) add(g gift) {
	for _, r := range g.nodes {
		t.change(r.node, func(n *node) {
			n.lookups++
			n.dir = r.dir
			if n.inherited {
				n.given = thisMoment()
			}
			if r.place == 0 || r.place == n.place {
				return
			}
			// If the reply only tells the kernel that another inode is no longer there,
			// it does not have this one at the new place yet.
			if n.place != 0 && (!n.dir || t.dirs[r.place] != 0) {
				n.moved = thisMoment()
			}
			n.place = r.place
		})
	}
	if g.opened != 0 {
		t.change(g.opened, func(n *node) { n.opens, n.moved = n.opens+1, 0 })
	}
}

// lend notes that the next entry reply for an inode gives no pin of the Backend.
// The kernel has others of it.
func (t *nodes) lend(id uint64) {
	t.change(id, func(x *node) { x.lent++ })
}

// forget uncounts n lookups and returns how many pins that gives back: the last
// ones, for the kernel has the inode until then.
func (t *nodes) forget(id, n uint64) (pins uint64) {
	t.change(id, func(x *node) {
		x.lookups -= min(n, x.lookups)
		lent := min(n, x.lent)
		x.lent -= lent
		pins = n - lent
	})
	return pins
}

// close uncounts a handle.
func (t *nodes) close(id uint64) {
	t.change(id, func(x *node) {
		x.opens -= min(1, x.opens)
		x.mappable = x.mappable && x.opens > 0
	})
}

// moved notes the place to which the kernel moves an inode by itself.
func (t *nodes) moved(id, place uint64) {
	t.change(id, func(n *node) { n.place = place })
}

// elsewhere reports whether others may have moved the inode to a place, from one at which
// the kernel still has it. A file of several links is at several places without that.
func (n node) elsewhere(place uint64) bool {
	if n.view.linked && !n.view.touched.within(longestLife) {
		return false
	}
	return n.place != 0 && n.place != place || n.moved.within(applyTime)
}

// get returns what is known of an inode; the zero node if the kernel has none.
func (t *nodes) get(id uint64) node {
	return t.update(id, func(*node) {})
}

// lookups tells how many references the kernel holds.
func (t *nodes) lookups(id uint64) uint64 { return t.get(id).lookups }

// update is get after f has changed the node, if there is one. f leaves counts and
// place alone.
func (t *nodes) update(id uint64, f func(*node)) node {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.m[id]
	if id == rootNode {
		n = &t.root
	}
	if n == nil {
		return node{}
	}
	t.apply(id, n, f)
	return *n
}

// drain empties the table and returns what it held.
func (t *nodes) drain() map[uint64]*node {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.m
	t.m, t.dirs = map[uint64]*node{}, map[uint64]uint64{}
	return m
}
