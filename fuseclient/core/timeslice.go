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
	// sliceLogDelay replaces logDelay while a recall is postponed.
	sliceLogDelay = dirSlice / 2
	// sharedWindow is how long an inode counts as shared after a recall.
	sharedWindow = Time(500e6)
	// writerWindow is how long after a change the mount expects to make another.
	writerWindow = Time(100e6)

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
	openReads  int // unanswered requests that read a shared inode under its lease
}

type postponedRecall struct {
	frame *meta.Recall
	since Time
}

// blockedOperation needs a lease that it cannot get yet.
type blockedOperation struct {
	ino   meta.Ino // it waits for the Ack of this inode's recall,
	until Time     // or until this time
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

// noteRequest is called when a request arrives.
func (ts *timeSlicer) noteRequest(r *request) {
	ts.noteUse(r, func(s *sharedInode, changes bool) {
		// A read without a lease waits for another mount, which may be waiting for this one.
		if !changes && !r.readsShared && s.grantedAt >= s.recalledAt {
			r.readsShared = true
			ts.openReads++
		}
	})
}

// noteAnswer is called when a request is answered.
func (ts *timeSlicer) noteAnswer(r *request) {
	if r.readsShared {
		ts.openReads--
	}
	ts.noteUse(r, func(s *sharedInode, changes bool) {
		s.answers++
		if changes && s.firstChange == 0 {
			s.firstChange = ts.c.now
		}
	})
}

// noteFetch is called when the adapter gets a plan to read a file. It reports whether the time
// slice waits for the data.
func (ts *timeSlicer) noteFetch(ino meta.Ino) bool {
	s := ts.find(ino)
	if s != nil {
		s.fetches++
	}
	return s != nil
}

func (ts *timeSlicer) onReadFinished(ino meta.Ino) {
	if s := ts.find(ino); s != nil && s.fetches > 0 {
		s.fetches--
		s.usedAt = ts.c.now
	}
}

// noteUse records the use of a request's shared inodes, and calls visit for each.
func (ts *timeSlicer) noteUse(r *request, visit func(s *sharedInode, changes bool)) {
	if ts.shared.Len() == 0 {
		return
	}
	note := func(ino meta.Ino, changes bool) {
		if s := ts.find(ino); s != nil {
			s.usedAt = ts.c.now
			if changes {
				s.changedAt = ts.c.now
			}
			visit(s, changes)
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

// noteLock starts the time slice of a file whose write lease came with its lock.
func (ts *timeSlicer) noteLock(ino meta.Ino) {
	ts.noteRecall(ino, ts.c.now)
	ts.noteGrant(ino)
	ts.find(ino).locked = true
}

// noteUnlock ends the time slice of a file whose lock goes back to the servers. The lock's next holder needs it.
func (ts *timeSlicer) noteUnlock(ino meta.Ino) {
	if s := ts.find(ino); s != nil {
		s.unlocked = true
	}
}

// noteGrant starts a time slice.
func (ts *timeSlicer) noteGrant(ino meta.Ino) {
	if s := ts.find(ino); s != nil {
		s.startSlice(ts.c.now)
	}
}

// onRecall starts a recall, or postpones it.
func (ts *timeSlicer) onRecall(f *meta.Recall) {
	for _, it := range f.Items {
		ts.endSlice(it.Ino) // the recalls of one inode stay in order
		if ts.mayPostpone(f) {
			ts.shareIfJustEntered(it.Ino)
		}
	}
	p := postponedRecall{f, ts.c.now}
	if ts.sliceEnd(p) > ts.c.now {
		ts.c.stats.Postponed++
		ts.postponed = append(ts.postponed, p)
		ts.c.log.shortenBatch()
		return
	}
	ts.start(p)
}

// shareIfJustEntered gives the reader of a directory a time slice even at the first recall, if
// the path walk that got the lease may still need it.
func (ts *timeSlicer) shareIfJustEntered(ino meta.Ino) {
	n := ts.c.leases.nodeOf(ino)
	if n != nil && n.attr.IsDir() && n.lease == meta.LeaseRead && ts.c.now-n.grantedAt < sliceIdle && ts.find(ino) == nil {
		ts.noteRecall(ino, ts.c.now)
		ts.noteGrant(ino)
	}
}

// mayPostpone reports whether a recall is a Release or Downgrade for a single operation.
func (ts *timeSlicer) mayPostpone(f *meta.Recall) bool {
	return ts.active() && len(f.Items) <= maxSlicedItems && !slices.ContainsFunc(f.Items, func(it meta.RecallItem) bool {
		return it.Mode != meta.RecallRelease && it.Mode != meta.RecallDowngrade
	})
}

// sliceEnd returns when a recall must start unless its inodes are used again, or 0.
func (ts *timeSlicer) sliceEnd(p postponedRecall) (end Time) {
	if !ts.mayPostpone(p.frame) {
		return 0
	}
	for _, it := range p.frame.Items {
		if s := ts.find(it.Ino); s != nil {
			lease := ts.c.leases.usableLeaseOf(it.Ino)
			waiting := s.isDir && ts.c.inval.isDirLocked(it.Ino) || lease == meta.LeaseRead && ts.isReading(it.Ino)
			end = max(end, s.sliceEnd(lease, waiting, p.since))
		}
	}
	return end
}

// isReading reports whether a request is open that a read lease on the inode may help to finish.
func (ts *timeSlicer) isReading(ino meta.Ino) bool {
	f, ok := ts.c.wb.files.Get(ino)
	return ts.openReads > 0 || ok && f.reads > 0
}

func (ts *timeSlicer) start(p postponedRecall) {
	if ts.mayPostpone(p.frame) {
		for _, it := range p.frame.Items {
			ts.noteRecall(it.Ino, p.since)
		}
	}
	ts.c.wb.appends.startRecall(p.frame)
}

// noteRecall marks an inode as shared. The recall has been waiting since the given time.
func (ts *timeSlicer) noteRecall(ino meta.Ino, since Time) {
	ts.lastRecall = ts.c.now
	if s := ts.find(ino); s != nil {
		s.endSlice(ts.c.now, since)
		return
	}
	if ts.shared.Len() >= maxSharedInodes {
		ts.shared.Clear()
	}
	n := ts.c.leases.nodeOf(ino)
	ts.shared.Set(ino, newSharedInode(ts.c.now, n != nil && (n.dir != nil || n.attr.IsDir())))
}

// startIf starts the postponed recalls that match.
func (ts *timeSlicer) startIf(match func(postponedRecall) bool) {
	for i := 0; i < len(ts.postponed); {
		p := ts.postponed[i]
		if !match(p) {
			i++
			continue
		}
		ts.postponed = slices.Delete(ts.postponed, i, i+1)
		ts.start(p)
	}
}

// endSlice starts the postponed recall of an inode, if there is one.
func (ts *timeSlicer) endSlice(ino meta.Ino) {
	ts.startIf(func(p postponedRecall) bool {
		return slices.ContainsFunc(p.frame.Items, func(it meta.RecallItem) bool { return it.Ino == ino })
	})
}

func (ts *timeSlicer) runTimers() {
	ts.startIf(func(p postponedRecall) bool { return ts.sliceEnd(p) <= ts.c.now })
	if ts.shared.Len() > 0 && ts.c.now-ts.lastRecall >= sharedWindow {
		ts.shared.Clear()
	}
}

func (ts *timeSlicer) timers(want func(Time)) {
	for _, p := range ts.postponed {
		want(max(ts.sliceEnd(p), ts.c.now+1))
		if ts.c.timerAt > ts.c.now {
			want(ts.c.timerAt) // each request moves the end, and an early Tick costs less than a new timer
		}
	}
	for _, b := range ts.blocked {
		if b.until != 0 {
			want(max(b.until, ts.c.now+1))
		}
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
			ts.afterRecalls(w.Ino, retry)
			return true
		}
	}
	return false
}

// afterRecalls calls retry when no recall of the inode is pending.
func (ts *timeSlicer) afterRecalls(ino meta.Ino, retry func()) {
	ts.blocked = append(ts.blocked, blockedOperation{ino: ino, retry: retry})
}

// pause calls retry after an idle holder would have given up its lease.
func (ts *timeSlicer) pause(retry func()) {
	ts.blocked = append(ts.blocked, blockedOperation{until: ts.c.now + sliceIdle, retry: retry})
}

// retryBlocked continues the operations whose waits have ended, and reports whether
// there were any.
func (ts *timeSlicer) retryBlocked() bool {
	var due []blockedOperation
	ts.blocked = slices.DeleteFunc(ts.blocked, func(b blockedOperation) bool {
		if ts.c.leases.hasPendingRecall(b.ino) || b.until > ts.c.now {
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
