package core

import "agentdrive/metaserver/meta"

// node is what the client knows of one inode: its lease, and what may be
// believed under it. It lives as long as a lease, a lifetime given to the
// kernel, a record in the log or an operation under way needs it.
//
// There may be a million. So small fields lie together, and what a plain file
// does not need belongs into rare.
type node struct {
	ino  meta.Ino
	attr meta.Attr  // true while attrOK; under LeaseWrite the only truth
	dir  *directory // names, or nil
	via  *heldName  // or nil
	rare *rare      // or nil: see peek and edit

	lease    meta.LeaseKind // what the servers may count this session as holding
	limit    meta.LeaseKind // what is left of it while recalls are being answered
	attrOK   bool           // needs a lease
	guess    bool           // attr.Bytes is an estimate
	ownLocks bool           // advisory locks are decided here while Write lasts
	private  bool           // made here, and never recalled
	drain    bool           // a directory to be given back when its lifetimes are over
	gone     bool           // its last name is
	dying    bool           // it is in leases.dead
	away     bool           // perhaps outside of the mount's subtree, until the lease is given back: see mayLeave
	mutating int32          // own synchronous changes of it without an answer
	recalls  int32          // recalls of it without an Ack

	attrUntil Time   // the kernel believes attributes until then
	attrTok   uint64 // the last order to forget anything that was out when it was told so
	seq       uint64 // the last record of the log that changes it
	born      uint64 // the record that makes it; 0: none

	changed meta.OpID // answers to reads sent up to this one are older than an own change
	granted meta.OpID // the last listing that granted it; scratch
	ignore  meta.OpID // grants in replies to operations up to this one are void: a Release left after them

	at         Time  // last use
	used       Time  // the same, or a later moment before which it is not looked at
	prev, next *node // in leases.turns
}

// heldName is a name that stands for an inode as long as the lease of that lasts;
// see lookupHeld.
type heldName struct {
	key   nameKey
	until Time // the servers are asked again then
}

func (h *heldName) holds(k nameKey, now Time) bool { return h != nil && h.key == k && h.until > now }

// rare is the part of a node that is zero for most.
type rare struct {
	target  []byte // of a symbolic link, if known
	locks   nodeLocks
	renamed meta.OpID // as node.changed, for names, and synchronous changes
	refused Time      // no Write is asked for before
	lost    error     // operations here were lost; the first one is told
}

// peek returns the rare part to be read: a copy, so that an assignment does not compile.
func (n *node) peek() rare {
	if n.rare == nil {
		return rare{}
	}
	return *n.rare
}

// edit returns the rare part to be changed, and makes it if there is none.
func (n *node) edit() *rare {
	if n.rare == nil {
		n.rare = &rare{}
	}
	return n.rare
}

// needed reports whether something in r keeps its node in the table.
func (r *rare) needed(now Time) bool {
	return r != nil && (r.refused > now || r.lost != nil || r.locks.flight > 0)
}

// locking reports whether a request for an advisory lock is open.
func (r *rare) locking() bool { return r != nil && (r.locks.flight > 0 || len(r.locks.waits) > 0) }

// turns is the nodes of the table, the least recently used first. They are linked by
// fields of their own: an element of container/list costs 48 bytes.
type turns struct {
	first, last *node
	len         int
}

// add puts a node that is not in the list at its end.
func (t *turns) add(n *node) {
	n.prev = t.last
	if t.last != nil {
		t.last.next = n
	} else {
		t.first = n
	}
	t.last = n
	t.len++
}

// remove takes a node out that is in the list.
func (t *turns) remove(n *node) {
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

// moveToBack makes a node the last. One that has left the table stays out.
func (t *turns) moveToBack(n *node) {
	if n.next != nil {
		t.remove(n)
		t.add(n)
	}
}
