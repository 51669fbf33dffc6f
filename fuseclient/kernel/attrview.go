//go:build linux

package kernel

import (
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/metaserver/meta"
)

// attrView tracks the attributes that the kernel has been sent for an inode,
// and which of them it is certain to have applied. Sizes are those of regular
// files, and 0 for other types.
//
// Page cache reads, mappings and SEEK_END use the size in the kernel's inode,
// and permission checks use its mode and owner. They revalidate first, but
// Linux discards the reply if anything touched the inode since the request
// began, even an invalidation, and continues with its old values (decisions
// 0018 and 0019).
type attrView struct {
	size      uint64     // size in the last answer
	ctime     int64      // ctime in the last answer
	minSize   uint64     // lower bound of the kernel's size
	loweredTo uint64     // the size that the reply of loweredAt sets
	writtenTo uint64     // size to which this mount's writes raise it, once changer has run
	stale     *staleAttr // nil if the kernel has the current access and no size above size
	access    access

	// The kernel never discards the reply to a WRITE, SETATTR or LINK, but
	// applies it only when the calling thread runs again. These changes hold
	// the inode's lock, so there is one at a time.
	changer        uint32     // thread of the last such change
	changedAt      coarseTime // when it was answered; 0 once it is applied
	loweredAt      coarseTime // when a reply was sent that may lower the kernel's size
	truncatedAt    coarseTime // when another mount was seen to shrink the file
	probeFailedAt  coarseTime // when a probe last failed to confirm access
	remoteChangeAt coarseTime // when another mount was seen to change anything

	multiLink    bool // it has had several links
	superseded   bool // another mount changed size or access after changer's answer
	cachedReader bool // a handle was opened that reads through the page cache
	padded       bool // a cached page may have zero padding after an earlier end of file
}

// staleAttr marks an inode for which the kernel may have a size that is too
// large, or an old mode or owner. Only a probe can correct those. A staleAttr
// is immutable.
type staleAttr struct {
	attr         meta.Attr // the newest attributes of any answer
	access       bool      // mode or owner may be stale, not only the size
	untilApplied bool      // ends when this mount's last change is applied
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

// coarseTime is a compact time for per-inode state, in whole seconds since the
// process started. 0 means never.
type coarseTime uint32

var processStart = time.Now()

func coarseNow() coarseTime { return coarseTime(time.Since(processStart)/time.Second) + 1 }

// within reports whether m was at most d ago, with up to a second of slack.
func (m coarseTime) within(d time.Duration) bool {
	return m != 0 && time.Duration(coarseNow()-m)*time.Second <= d
}

const (
	// applyTime is how long a thread may take to apply the reply that woke it.
	applyTime = time.Second
	// settleTime is how long the kernel may miss another mount's change if no
	// probe can reach the inode. It spans several cache timeouts, each of which
	// ends in a lookup.
	settleTime = 3 * maxCacheTimeout
)

// tracked reports whether the kernel has been given the inode. Every valid mode
// has type bits.
func (v *attrView) tracked() bool { return v.access.mode != 0 }

// noteEntry records attributes from which the kernel may instantiate a new
// inode.
func (v *attrView) noteEntry(a *meta.Attr) {
	size := sizeOf(a)
	if v.tracked() {
		v.capSize(size)
	} else {
		*v = attrView{
			size: size, ctime: a.Ctime, minSize: size, access: accessOf(a),
			cachedReader: v.cachedReader, padded: v.padded,
		}
		if v.cachedReader { // opened under a previous daemon: the kernel's size is unknown
			v.minSize = 0
		}
	}
	v.multiLink = v.multiLink || a.Nlink > 1 && !a.IsDir()
}

// noteAnswer records the attributes in the answer to a call, unless they are
// older than those already recorded (outOfOrder). The answer to a retried call
// always counts, because the loss of a session undoes its changes, including
// their ctime.
func (v *attrView) noteAnswer(a *meta.Attr, call *Call) (outOfOrder bool) {
	if !v.tracked() {
		v.noteEntry(a) // the root, which has no entry reply
	}
	if !v.changedAt.within(applyTime) {
		v.markApplied()
	}
	size := sizeOf(a)
	truncated, accessChanged, byThisMount := size < v.size, accessOf(a) != v.access, false
	switch op := call.op.(type) {
	case *meta.SetAttr:
		v.loweredAt, v.loweredTo = coarseNow(), size // supersedes all earlier replies
		v.noteChange(call)
		// Even a SETATTR that extends the file truncates pages after it sets
		// the size.
		truncated, byThisMount = truncated || op.Set&meta.SetSize != 0, true
	case *meta.Link:
		v.noteLowering(size)
		v.noteChange(call)
	case *meta.Make:
		v.noteLowering(size)
	default:
		if a.Ctime < v.ctime && !call.retried {
			return true
		}
		if a.Ctime > v.ctime {
			v.remoteChangeAt = coarseNow()
		}
		v.superseded = v.superseded || v.changedAt != 0 && (size != v.size || accessChanged)
	}
	if truncated && !byThisMount {
		v.noteLowering(size)
		v.truncatedAt = coarseNow()
	}
	switch d := v.stale; {
	case truncated || accessChanged:
		v.stale = &staleAttr{attr: *a, access: accessChanged || d != nil && d.access, untilApplied: byThisMount}
	case d != nil && d.attr != *a:
		v.stale = &staleAttr{attr: *a, access: d.access, untilApplied: d.untilApplied}
	}
	v.noteEntry(a)
	v.size, v.ctime, v.access = size, a.Ctime, accessOf(a)
	return false
}

// noteProbe records the attributes that a probe saw in the kernel, and reports
// whether they are current.
func (v *attrView) noteProbe(st *unix.Statx_t) bool {
	if v.stale == nil {
		return true
	}
	if !statMatches(st, &v.stale.attr) {
		return false
	}
	size := sizeOf(&v.stale.attr)
	v.minSize = v.sizeAfterPending(size)
	if v.stale.untilApplied || v.changedAt == 0 {
		v.stale, v.size = nil, size
	}
	return true
}

// statMatches reports whether the last reply that the kernel applied had these
// attributes.
func statMatches(st *unix.Statx_t, a *meta.Attr) bool {
	return st.Size == a.Size && uint32(st.Mode) == a.Mode && joinTime(uint64(st.Ctime.Sec), st.Ctime.Nsec) == a.Ctime
}

// capSize records that the kernel is sent a size, which it may apply.
func (v *attrView) capSize(size uint64) {
	v.minSize, v.writtenTo = min(v.minSize, size), min(v.writtenTo, size)
}

// noteShortRead records a short READ, whose end the kernel takes as the end of
// the file.
func (v *attrView) noteShortRead(size uint64) {
	v.capSize(size)
	if size < v.size {
		v.noteLowering(size)
	}
}

// noteChange records the answer to a change by this mount.
func (v *attrView) noteChange(call *Call) {
	v.markApplied()
	call.forcesAttrs.Store(true)
	v.changer, v.changedAt = call.thread, coarseNow()
}

// noteExtend records a change after which the kernel raises its size to end.
// size is the true size.
func (v *attrView) noteExtend(call *Call, end, size uint64) {
	v.size, v.loweredAt = max(v.size, end), 0 // the caller holds the inode's lock, so any SETATTR or LINK has finished
	v.writtenTo = max(v.writtenTo, end)
	v.noteChange(call)
	if v.stale != nil {
		v.stale = new(*v.stale)
		v.stale.attr.Size = max(v.stale.attr.Size, size)
	}
}

// noteThreadReturned records a request other than WRITE from a thread, which
// shows that its last change has been applied.
func (v *attrView) noteThreadReturned(thread uint32) {
	if thread != 0 && thread == v.changer {
		v.minSize = max(v.minSize, v.writtenTo)
		v.markApplied()
	}
}

// markApplied records that the kernel has applied this mount's last change.
func (v *attrView) markApplied() {
	v.changedAt, v.superseded = 0, false
	if v.stale != nil && v.stale.untilApplied {
		v.stale = nil
	}
}

// noteLowering records a reply that may lower the kernel's size at any time
// from now.
func (v *attrView) noteLowering(size uint64) {
	v.loweredTo, v.loweredAt = v.sizeAfterPending(size), coarseNow()
}

// sizeAfterPending returns how much of size remains if the replies in flight
// are applied.
func (v attrView) sizeAfterPending(size uint64) uint64 {
	if v.loweredAt.within(applyTime) {
		return min(size, v.loweredTo)
	}
	return size
}

// mayBeTooSmall reports whether the kernel's size may be too small.
func (v attrView) mayBeTooSmall() bool { return v.minSize < v.size }

// needsProbe reports whether a request for attributes needs a probe. reading is
// set for read(2) and lseek(2); any other request may be for a permission
// check.
func (v attrView) needsProbe(reading bool) bool { return v.stale != nil && (reading || v.stale.access) }

// probeMustWait reports whether a probe has to wait for a change by this mount
// that would undo it.
func (v attrView) probeMustWait() bool { return v.superseded && v.stale != nil }

// accessMayBeStale reports whether the kernel may check permissions against an
// old mode or owner. Replies are then made to be discarded only when that is
// unavoidable.
func (v attrView) accessMayBeStale() bool {
	return v.needsProbe(false) || v.probeFailedAt.within(settleTime)
}

// abandonProbe clears the stale mark for the kind of request whose probe
// failed, and reports whether another mount's change caused it. A reader's
// probe may still succeed after a permission check's failed, because the reader
// has a descriptor.
func (v *attrView) abandonProbe(reading bool) (remote bool) {
	d := v.stale
	v.stale = nil
	if d == nil || d.untilApplied { // the change's own reply corrects it
		return false
	}
	if d.access {
		v.probeFailedAt = coarseNow()
	}
	if !reading && v.truncatedAt != 0 {
		v.stale = &staleAttr{attr: d.attr}
	}
	return true
}
