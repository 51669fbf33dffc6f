package core

import (
	"slices"

	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
)

// Moving a lease to another mount costs as much as dozens of local operations. So a mount
// that is busy with a shared inode postpones the recall until its time slice is over, and
// then asks for the lease again instead of working synchronously (rule C10). To the
// servers, a postponed recall is a slow network: nothing is promised before the Ack.

const (
	// The time slices begin when the lease is granted.
	writeSlice = Time(20e6)
	readSlice  = Time(4e6)
	// sliceIdle ends a time slice early, when the inode has not been used for this long.
	sliceIdle = Time(2e6)
	// sharedWindow is how long an inode counts as shared after a recall.
	sharedWindow = Time(500e6)
	// writerWindow is how long after a change the mount expects to make another.
	writerWindow = Time(100e6)

	// After maxUnusedSlices in a row, the next skippedSlices recalls start at once. Mounts
	// that strictly take turns would otherwise wait sliceIdle for each other every time.
	maxUnusedSlices = 2
	skippedSlices   = 16

	// maxSlicedItems is what one operation needs. Larger recalls are batches for prefetching.
	maxSlicedItems  = 4
	maxSharedInodes = 4096
)

// timeSlicer decides when recalls start, and holds back the operations that wait for them.
type timeSlicer struct {
	c        *Client
	enabled  bool             // the servers understand meta.TimeSlices
	declared *meta.TimeSlices // sent on the current stream

	shared     btree.Map[meta.Ino, *sharedInode]
	lastRecall Time
	postponed  []postponedRecall // oldest first
	blocked    []blockedOperation
}

// sharedInode is the recent use of an inode that has been recalled. It outlives the lease.
type sharedInode struct {
	recalledAt Time
	repeated   bool // the last two recalls were within sharedWindow
	grantedAt  Time
	usedAt     Time
	changedAt  Time // the last request to change it
	unused     int  // time slices in a row in which it was not used, plus the skipped ones
}

type postponedRecall struct {
	frame *meta.Recall
	since Time
}

// blockedOperation needs a write lease that is being recalled, and waits for the Ack.
type blockedOperation struct {
	ino   meta.Ino
	retry func()
}

// active reports whether the mount uses time slices. One that never changes anything
// locally would only delay the others' synchronous operations.
func (ts *timeSlicer) active() bool { return ts.enabled && !ts.c.cfg.NoLeases && !ts.c.cfg.Strict }

// declare keeps the leader informed of what the mount can do.
func (ts *timeSlicer) declare() {
	now := meta.TimeSlices{Directories: ts.c.cfg.IncEpoch}
	if ts.active() && ts.c.ses.phase == phaseReady && (ts.declared == nil || *ts.declared != now) {
		ts.declared = &now
		ts.c.send(&now)
	}
}

// streamDown drops the postponed recalls. The leader repeats them on the next stream.
func (ts *timeSlicer) streamDown() { ts.declared, ts.postponed = nil, nil }

// find returns the record of an inode that is shared, or nil.
func (ts *timeSlicer) find(ino meta.Ino) *sharedInode {
	if s, ok := ts.shared.Get(ino); ok && ts.c.now-s.recalledAt < sharedWindow {
		return s
	}
	return nil
}

// isBusy reports whether an inode's lease keeps moving between mounts.
func (ts *timeSlicer) isBusy(ino meta.Ino) bool {
	s := ts.find(ino)
	return s != nil && s.repeated
}

// noteUse is called when a request arrives, and when it is answered.
func (ts *timeSlicer) noteUse(r *request) {
	if ts.shared.Len() == 0 {
		return
	}
	note := func(ino meta.Ino, changes bool) {
		if s := ts.find(ino); s != nil {
			s.usedAt = ts.c.now
			if changes {
				s.changedAt = ts.c.now
			}
		}
	}
	switch o := r.args.(type) {
	case ReadFile:
		note(o.Ino, false)
	case WriteFile:
		note(o.Ino, true)
	case meta.Op:
		desc, changes := meta.Describe(o), !o.Kind().IsRead()
		for _, ino := range desc.Inodes {
			note(ino, changes)
		}
		for _, name := range desc.Names {
			note(name.Dir, changes)
		}
	}
}

// noteGrant starts a time slice.
func (ts *timeSlicer) noteGrant(ino meta.Ino) {
	if s := ts.find(ino); s != nil {
		s.grantedAt, s.usedAt = ts.c.now, ts.c.now
	}
}

// onRecall starts a recall, or postpones it.
func (ts *timeSlicer) onRecall(f *meta.Recall) {
	for _, it := range f.Items {
		ts.endSlice(it.Ino) // the recalls of one inode stay in order
	}
	if ts.sliceEnd(f) > ts.c.now {
		ts.c.stats.Postponed++
		ts.postponed = append(ts.postponed, postponedRecall{f, ts.c.now})
		return
	}
	ts.start(postponedRecall{f, ts.c.now})
}

// mayPostpone reports whether a recall is a Release or Downgrade for a single operation.
func (ts *timeSlicer) mayPostpone(f *meta.Recall) bool {
	return ts.active() && len(f.Items) <= maxSlicedItems && !slices.ContainsFunc(f.Items, func(it meta.RecallItem) bool {
		return it.Mode != meta.RecallRelease && it.Mode != meta.RecallDowngrade
	})
}

// sliceEnd returns when a recall must start unless its inodes are used again, or 0.
func (ts *timeSlicer) sliceEnd(f *meta.Recall) (end Time) {
	if !ts.mayPostpone(f) {
		return 0
	}
	for _, it := range f.Items {
		s := ts.find(it.Ino)
		_, hasOpenRequest := ts.c.leases.lockedDirs.Get(it.Ino)
		switch lease := ts.c.leases.usableLeaseOf(it.Ino); {
		case s == nil:
		case lease == meta.LeaseWrite && hasOpenRequest:
			end = max(end, s.grantedAt+writeSlice)
		case s.unused >= maxUnusedSlices:
		case lease == meta.LeaseWrite:
			end = max(end, min(s.grantedAt+writeSlice, s.usedAt+sliceIdle))
		case lease == meta.LeaseRead:
			end = max(end, min(s.grantedAt+readSlice, s.usedAt+sliceIdle))
		}
	}
	return end
}

func (ts *timeSlicer) start(p postponedRecall) {
	if ts.mayPostpone(p.frame) {
		for _, it := range p.frame.Items {
			ts.noteRecall(it.Ino, p.since)
		}
	}
	ts.c.onRecall(p.frame)
}

// noteRecall marks an inode as shared. The recall has been waiting since the given time.
func (ts *timeSlicer) noteRecall(ino meta.Ino, since Time) {
	now, s := ts.c.now, ts.find(ino)
	switch {
	case s == nil:
		if ts.shared.Len() >= maxSharedInodes {
			ts.shared.Clear()
		}
		s = &sharedInode{changedAt: -writerWindow}
		ts.shared.Set(ino, s)
	case s.usedAt > since:
		s.repeated, s.unused = true, 0
	case s.unused >= maxUnusedSlices:
		s.repeated, s.unused = true, (s.unused+1)%(maxUnusedSlices+skippedSlices)
	case now > since:
		s.repeated, s.unused = true, s.unused+1
	default:
		s.repeated = true
	}
	s.recalledAt, ts.lastRecall = now, now
}

// startIf starts the postponed recalls that match.
func (ts *timeSlicer) startIf(match func(*meta.Recall) bool) {
	for i := 0; i < len(ts.postponed); {
		p := ts.postponed[i]
		if !match(p.frame) {
			i++
			continue
		}
		ts.postponed = slices.Delete(ts.postponed, i, i+1)
		ts.start(p)
	}
}

// endSlice starts the postponed recall of an inode, if there is one.
func (ts *timeSlicer) endSlice(ino meta.Ino) {
	ts.startIf(func(f *meta.Recall) bool {
		return slices.ContainsFunc(f.Items, func(it meta.RecallItem) bool { return it.Ino == ino })
	})
}

func (ts *timeSlicer) runTimers() {
	ts.startIf(func(f *meta.Recall) bool { return ts.sliceEnd(f) <= ts.c.now })
	if ts.shared.Len() > 0 && ts.c.now-ts.lastRecall >= sharedWindow {
		ts.shared.Clear()
	}
}

func (ts *timeSlicer) timers(want func(Time)) {
	for _, p := range ts.postponed {
		want(max(ts.sliceEnd(p.frame), ts.c.now+1))
	}
}

// awaitAck holds an operation back if one of the leases that it lacks is being recalled,
// because the servers would refuse it until the Ack. It reports whether retry will be called.
func (ts *timeSlicer) awaitAck(wants []meta.Grant, retry func()) bool {
	for _, w := range wants {
		ts.endSlice(w.Ino)
	}
	for _, w := range wants {
		if s := ts.find(w.Ino); s != nil && ts.c.leases.hasPendingRecall(w.Ino) {
			s.unused = 0
			ts.blocked = append(ts.blocked, blockedOperation{w.Ino, retry})
			return true
		}
	}
	return false
}

// retryBlocked continues the operations whose recalls have ended, and reports whether
// there were any.
func (ts *timeSlicer) retryBlocked() bool {
	var due []blockedOperation
	ts.blocked = slices.DeleteFunc(ts.blocked, func(b blockedOperation) bool {
		if ts.c.leases.hasPendingRecall(b.ino) {
			return false
		}
		due = append(due, b)
		return true
	})
	for _, b := range due {
		b.retry()
	}
	return len(due) > 0
}

// crossedRecall reports whether an Acquire was refused because the inode was being
// recalled. It is then worth repeating after the Ack.
func (ts *timeSlicer) crossedRecall(o *op, ino meta.Ino) bool {
	ts.endSlice(ino)
	n := ts.c.leases.nodeOf(ino)
	return ts.find(ino) != nil && n != nil && (n.recalls > 0 || o.id <= n.releasedAfter)
}

// acquireBeforeRead gets the write lease for a read that missed the cache, if the mount
// has just changed the inode. The read usually leads to the next change, which would
// otherwise cost a second recall. It reports whether then will be called.
func (ts *timeSlicer) acquireBeforeRead(r *request, body meta.Op, then func()) bool {
	var ino meta.Ino
	switch o := body.(type) {
	case *meta.Lookup:
		ino = o.Parent
	case *meta.GetAttr:
		ino = o.Ino
	}
	s, n := ts.find(ino), ts.c.leases.nodeOf(ino)
	if s == nil || ts.c.now-s.changedAt > writerWindow || !ts.c.cfg.IncEpoch || n != nil && n.lease > meta.LeaseNone {
		return false
	}
	ts.c.leases.acquire(r, []meta.Grant{{Ino: ino, Kind: meta.LeaseWrite}}, func(error) { then() })
	return true
}
