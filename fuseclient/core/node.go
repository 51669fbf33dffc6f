package core

import "agentdrive/metaserver/meta"

// node is the client's state for one inode: its lease and the metadata cached
// under it. A node exists as long as a lease, a kernel cache timeout, a log
// record or an operation in flight needs it.
//
// There may be a million nodes, so small fields are grouped to avoid padding,
// and fields that a plain file does not need belong in nodeExtra.
type node struct {
	ino    meta.Ino
	parent meta.Ino         // a directory in which it was seen, as a hint for the prefetcher
	attr   meta.Attr        // valid if attrValid; authoritative under LeaseWrite
	dir    *directory       // cached entries of a directory, or nil
	extra  *nodeExtra       // may be nil; use readExtra and editExtra
	proof  *meta.LeaseProof // of the last grant to an untrusted session
	fileID *meta.FileID     // from a listing under the present lease, or nil

	lease          meta.LeaseKind // the lease that the servers may have on record
	recallLimit    meta.LeaseKind // caps the usable lease while recalls are pending
	prefetched     listMode       // what was fetched ahead, and has not been used yet
	attrValid      bool           // implies a lease
	bytesEstimated bool           // attr.Bytes is an estimate
	localLocks     bool           // advisory locks are decided locally while the write lease lasts
	forOthers      bool           // created in a contended directory: see shareWhenClosed
	upgraded       bool           // its write lease was taken under the drive lease; the leader may not know
	accessOnly     bool           // the read lease covers only nodeExtra.access
	private        bool           // created by this client and never recalled
	draft          bool           // created locally without a name, and not linked since: see isOwnDraft
	draining       bool           // release the directory when its cache timeouts have expired
	unlinked       bool           // its last name was removed
	releaseQueued  bool           // it is in leases.releaseQueue
	outsideSubtree bool           // may have left the mount's subtree: see mayLeaveSubtree
	mutating       int32          // this client's unanswered synchronous mutations of the inode
	recalls        int32          // unacknowledged recalls of the inode

	attrUntil      Time   // when the kernel's cached attributes expire
	attrInvalToken uint64 // token of the last Invalidate emitted before attrUntil was set
	lastSeq        uint64 // last log record that changes the inode
	createSeq      uint64 // log record that creates the inode, or 0

	changedAfter  meta.OpID // replies to reads up to this id predate a change by this client
	grantedBy     meta.OpID // the last listing that granted a lease on the inode
	releasedAfter meta.OpID // grants in replies up to this id are void: the lease was given up since

	grantedAt  Time // when the lease was last raised
	lastUsed   Time
	prev, next *node // links in leases.lru
}

// heldName is a name that is known to refer to an inode for as long as the
// inode's lease lasts, even without a lease on the directory; see lookupHeld.
type heldName struct {
	key   nameKey
	until Time // after this time the servers are asked again
}

func (h *heldName) matches(k nameKey, now Time) bool { return h != nil && h.key == k && h.until > now }

// nodeExtra holds the fields of a node that are zero for most inodes.
type nodeExtra struct {
	target            []byte     // target of a symbolic link, if cached
	access            *meta.Attr // of a directory; only its mode and owner are current
	heldName          *heldName  // may be nil
	locks             nodeLocks
	namesChangedAfter meta.OpID // like node.changedAfter, for synchronous changes of entries
	refusedUntil      Time      // do not request a write lease before this time
	lostErr           error     // operations in this directory were lost; the next change reports it
}

// readExtra returns n.extra for reading. It returns a copy, so that an
// assignment to one of its fields does not compile.
func (n *node) readExtra() nodeExtra {
	if n.extra == nil {
		return nodeExtra{}
	}
	return *n.extra
}

func (n *node) dropHeldName() {
	if n.extra != nil {
		n.extra.heldName = nil
	}
}

// editExtra returns n.extra for writing, allocating it if necessary.
func (n *node) editExtra() *nodeExtra {
	if n.extra == nil {
		n.extra = &nodeExtra{}
	}
	return n.extra
}

// needed reports whether r has state that must keep its node in the table.
func (r *nodeExtra) needed(now Time) bool {
	return r != nil && (r.refusedUntil > now || r.lostErr != nil || r.locks.inFlight > 0)
}

// hasLockRequests reports whether an advisory lock request is pending.
func (r *nodeExtra) hasLockRequests() bool {
	return r != nil && (r.locks.inFlight > 0 || len(r.locks.waits) > 0)
}

// lruList lists the nodes, least recently used first. The links are in the
// nodes, because an element of container/list would cost 48 bytes.
type lruList struct {
	first, last *node
	active      *node // the first node that is not idle, or nil
	len         int
}

// pushBack appends a node that is not in the list.
func (t *lruList) pushBack(n *node) {
	n.prev = t.last
	if t.last != nil {
		t.last.next = n
	} else {
		t.first = n
	}
	if t.active == nil {
		t.active = n
	}
	t.last = n
	t.len++
}

// remove unlinks a node that is in the list.
func (t *lruList) remove(n *node) {
	if t.active == n {
		t.active = n.next
	}
	if n.prev != nil {
		n.prev.next = n.next
	} else {
		t.first = n.next
	}
	if n.next != nil {
		n.next.prev = n.prev
	} else {
		t.last = n.prev
	}
	n.prev, n.next = nil, nil
	t.len--
}

// moveToBack marks a node as most recently used. It does nothing if the node is
// no longer in the list.
func (t *lruList) moveToBack(n *node) {
	if n.next != nil || t.last == n {
		t.remove(n)
		t.pushBack(n)
	}
}
