package kernel

import (
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/metaserver/meta"
)

// view is what the kernel has been shown of an inode, and what it can be counted on to
// have kept of that. Sizes are of regular files, and 0 for all else.
//
// Reads through the page cache, mappings and SEEK_END go by the size in the kernel's
// inode, checks of permissions by its mode and owner. They ask first; but Linux discards
// the reply if anything touched the inode since the request began, an invalidation
// included, and goes on with what it had, however old (decisions 0018 and 0019).
type view struct {
	size   uint64 // as of the last answer, bytes
	ctime  int64  // the same, ns
	floor  uint64 // the kernel's size is not below it
	low    uint64 // to which the reply of lowered sets it
	wrote  uint64 // to which own writes have raised it, once changer has run again
	doubt  *doubt // nil: the kernel has access, and no size above size
	access access

	// The kernel never discards the reply to an own WRITE, SETATTR or LINK, but applies
	// it when the thread runs again. They hold the inode's lock: there is one at a time.
	changer uint32 // thread of the last one
	changed moment // of its answer; 0: it is applied
	lowered moment // a reply left that may lower the kernel's size when it is applied
	cut     moment // others were seen to have made the file smaller
	unsure  moment // a probe has failed to make sure of access
	touched moment // others were seen to have changed anything

	linked bool // it has had several names
	passed bool // others have changed size or access since that answer
	read   bool // a handle was opened whose reads go by the size
	padded bool // a page may have zeros where the file ended
}

// doubt says that the kernel may have what only a probe can mend: too large a size, or
// old access. It is replaced, never changed.
type doubt struct {
	attr   meta.Attr // the newest that an answer had
	access bool      // not of the size alone
	own    bool      // only until the last own change is applied
}

// access is what the kernel checks permissions against.
type access struct{ mode, uid, gid uint32 }

func accessOf(a *meta.Attr) access { return access{a.Mode, a.UID, a.GID} }

func sizeOf(a *meta.Attr) uint64 {
	if !a.IsRegular() {
		return 0
	}
	return a.Size
}

// moment is a time in whole seconds of this process, for what is kept of each
// inode; 0 is never.
type moment uint32

var processStart = time.Now()

func thisMoment() moment { return moment(time.Since(processStart)/time.Second) + 1 }

// within reports whether m was at most d ago, or a second more.
func (m moment) within(d time.Duration) bool {
	return m != 0 && time.Duration(thisMoment()-m)*time.Second <= d
}

const (
	// applyTime is how long a thread may take to apply the reply that woke it.
	applyTime = time.Second
	// settleTime is how long after a change of others a kernel that no probe reaches may
	// still lack it: several lifetimes, each of which ends in a lookup.
	settleTime = 3 * longestLife
)

// followed reports whether the kernel has been given the inode: every mode has a type.
func (v *view) followed() bool { return v.access.mode != 0 }

// give enters attributes of which the kernel may make a new inode.
func (v *view) give(a *meta.Attr) {
	size := sizeOf(a)
	if v.followed() {
		v.limit(size)
	} else {
		*v = view{size: size, ctime: a.Ctime, floor: size, access: accessOf(a), read: v.read, padded: v.padded}
		if v.read { // opened under a previous daemon: the kernel's size is unknown
			v.floor = 0
		}
	}
	v.linked = v.linked || a.Nlink > 1 && !a.IsDir()
}

// show enters the attributes in the answer to a call, unless a newer answer has
// overtaken it (behind). When the call asks again they count in any case: what a lost
// session had changed is undone, ctime included.
func (v *view) show(a *meta.Attr, call *Call) (behind bool) {
	if !v.followed() {
		v.give(a) // the root, which no reply gives
	}
	if !v.changed.within(applyTime) {
		v.applied()
	}
	size := sizeOf(a)
	cut, reowned, own := size < v.size, accessOf(a) != v.access, false
	switch op := call.op.(type) {
	case *meta.SetAttr:
		v.lowered, v.low = thisMoment(), size // none from before counts after it
		v.change(call)
		// One that extends the file, too, goes on to cut pages after it has set the size.
		cut, own = cut || op.Set&meta.SetSize != 0, true
	case *meta.Link:
		v.lower(size)
		v.change(call)
	case *meta.Make:
		v.lower(size)
	default:
		if a.Ctime < v.ctime && !call.again {
			return true
		}
		if a.Ctime > v.ctime {
			v.touched = thisMoment()
		}
		v.passed = v.passed || v.changed != 0 && (size != v.size || reowned)
	}
	if cut && !own {
		v.lower(size)
		v.cut = thisMoment()
	}
	switch d := v.doubt; {
	case cut || reowned:
		v.doubt = &doubt{attr: *a, access: reowned || d != nil && d.access, own: own}
	case d != nil && d.attr != *a:
		v.doubt = &doubt{attr: *a, access: d.access, own: d.own}
	}
	v.give(a)
	v.size, v.ctime, v.access = size, a.Ctime, accessOf(a)
	return false
}

// confirm enters what a probe has seen in the kernel, and reports whether it is right.
func (v *view) confirm(st *unix.Statx_t) bool {
	if v.doubt == nil {
		return true
	}
	if !holdsAttr(st, &v.doubt.attr) {
		return false
	}
	size := sizeOf(&v.doubt.attr)
	v.floor = v.lasting(size)
	if v.doubt.own || v.changed == 0 {
		v.doubt, v.size = nil, size
	}
	return true
}

// holdsAttr reports whether the last reply that the kernel applied had these attributes.
func holdsAttr(st *unix.Statx_t, a *meta.Attr) bool {
	return st.Size == a.Size && uint32(st.Mode) == a.Mode && joinTime(uint64(st.Ctime.Sec), st.Ctime.Nsec) == a.Ctime
}

// limit notes that the kernel is told of a size, and may take it.
func (v *view) limit(size uint64) { v.floor, v.wrote = min(v.floor, size), min(v.wrote, size) }

// ended notes a short READ, whose end the kernel takes for that of the file.
func (v *view) ended(size uint64) {
	v.limit(size)
	if size < v.size {
		v.lower(size)
	}
}

// change notes the answer to an own change.
func (v *view) change(call *Call) {
	v.applied()
	call.changes.Store(true)
	v.changer, v.changed = call.thread, thisMoment()
}

// extend notes an own change upon which the kernel raises its size to end. size is
// the true one.
func (v *view) extend(call *Call, end, size uint64) {
	v.size, v.lowered = max(v.size, end), 0 // it has the inode's lock: SETATTR and LINK are over
	v.wrote = max(v.wrote, end)
	v.change(call)
	if v.doubt != nil {
		v.doubt = new(*v.doubt)
		v.doubt.attr.Size = max(v.doubt.attr.Size, size)
	}
}

// returned notes a request of a thread that is no WRITE: its last change is over.
func (v *view) returned(thread uint32) {
	if thread != 0 && thread == v.changer {
		v.floor = max(v.floor, v.wrote)
		v.applied()
	}
}

// applied notes that the kernel has applied the last own change.
func (v *view) applied() {
	v.changed, v.passed = 0, false
	if v.doubt != nil && v.doubt.own {
		v.doubt = nil
	}
}

// lower notes a reply that may set the kernel's size at any time from now.
func (v *view) lower(size uint64) { v.low, v.lowered = v.lasting(size), thisMoment() }

// lasting returns how much of a size the replies that are under way leave.
func (v view) lasting(size uint64) uint64 {
	if v.lowered.within(applyTime) {
		return min(size, v.low)
	}
	return size
}

// lags reports whether the kernel's size may be too small.
func (v view) lags() bool { return v.floor < v.size }

// doubted reports whether a request for attributes needs a probe. reading says that it
// is of read(2) or lseek(2); others may be of a check of permissions.
func (v view) doubted(reading bool) bool { return v.doubt != nil && (reading || v.doubt.access) }

// waits reports whether a probe has to wait for an own change, which would undo it.
func (v view) waits() bool { return v.passed && v.doubt != nil }

// misjudges reports whether the kernel may check permissions by an old mode or owner. No
// reply is made to be discarded then without need.
func (v view) misjudges() bool { return v.doubted(false) || v.unsure.within(settleTime) }

// giveUp ends the doubt for requests of the kind whose probe has failed, and reports
// whether it was of a change by others. A reader's probe may still succeed where that for
// a check of permissions did not: it has a descriptor.
func (v *view) giveUp(reading bool) (foreign bool) {
	d := v.doubt
	v.doubt = nil
	if d == nil || d.own { // which its own reply mends
		return false
	}
	if d.access {
		v.unsure = thisMoment()
	}
	if !reading && v.cut != 0 {
		v.doubt = &doubt{attr: d.attr}
	}
	return true
}
