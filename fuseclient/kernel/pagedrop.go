//go:build linux

package kernel

import (
	"context"
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/procs"
	"agentdrive/internal/rangeset"
	"agentdrive/metaserver/meta"
)

// pageSize is the unit in which the kernel locks and drops cached data.
var pageSize = os.Getpagesize()

// span is a page-aligned byte range of a file.
type span = rangeset.Range

const endOfFile = ^uint64(0)

var allPages = span{End: endOfFile}

// pageSpan rounds a range outwards to whole pages.
func pageSpan(off, n uint64) span { return alignSpan(off, n, uint64(pageSize)) }

// alignSpan rounds a range outwards to multiples of unit, a power of two.
func alignSpan(off, n, unit uint64) span {
	s := span{Off: off &^ (unit - 1), End: endOfFile}
	if end := off + n; end >= off && end <= endOfFile-unit {
		s.End = (end + unit - 1) &^ (unit - 1)
	}
	return s
}

// unionOf returns the bytes that are in any of spans.
func unionOf(spans []span) *rangeset.Set {
	set := new(rangeset.Set)
	for _, s := range spans {
		set.Add(s)
	}
	return set
}

// pageDrop is a pending invalidation of pages: those of a READ or WRITE without
// a lease, or those that an invalidation had to skip because one of this
// mount's requests had them locked (C6). Requests for the inode's attributes
// wait for it. So does every read(2), because it fetches the attributes first.
type pageDrop struct {
	ino   meta.Ino
	spans []span
	done  chan struct{}
}

// pageLocker is a WRITE or truncation during which the kernel may keep pages
// locked. It lasts from the request's arrival until its reply is written.
// A READ counts only while it is slow (slowread.go).
type pageLocker struct {
	ino    meta.Ino
	span   span // the whole file for a truncation
	isRead bool
	drops  []*pageDrop // become due when the request ends
}

// pageState is the sequencer's state for an inode's pages.
type pageState struct {
	lockers []*pageLocker
	drops   []*pageDrop   // unfinished
	due     []*pageDrop   // those of drops that may be carried out now
	working bool          // dropLoop is running
	wake    chan struct{} // closed when a request waits for drops
	urgent  bool
	blocked int // invalidations that tryInvalPages has left to finish in the background
}

func (l *sequencer) ensureFile(ino meta.Ino) *pageState {
	f := l.files[ino]
	if f == nil {
		f = &pageState{wake: make(chan struct{})}
		l.files[ino] = f
	}
	return f
}

func (l *sequencer) removeIfUnused(ino meta.Ino, f *pageState) {
	if len(f.lockers) == 0 && len(f.drops) == 0 && !f.working && f.blocked == 0 {
		delete(l.files, ino)
	}
}

// addDrop registers a drop that is not due yet.
func (l *sequencer) addDrop(ino meta.Ino, spans ...span) *pageDrop {
	d := &pageDrop{ino: ino, spans: spans, done: make(chan struct{})}
	f := l.ensureFile(ino)
	f.drops = append(f.drops, d)
	l.busy.Add(1)
	return d
}

// addLocker registers a pageLocker. removeLocker ends it and returns the drops
// that waited for it.
func (l *sequencer) addLocker(ch *pageLocker) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.ensureFile(ch.ino)
	f.lockers = append(f.lockers, ch)
}

func (l *sequencer) removeLocker(ch *pageLocker) []*pageDrop {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.ensureFile(ch.ino)
	f.lockers = slices.DeleteFunc(f.lockers, func(x *pageLocker) bool { return x == ch })
	l.removeIfUnused(ch.ino, f)
	return ch.drops
}

// deferLockedSpans returns the parts of spans that can be invalidated now. The
// parts that a pageLocker may have locked become a drop that is due when that
// request ends. If all is set, any pageLocker defers everything. If spans
// belong to the drop d, d is reused instead of a new drop.
func (l *sequencer) deferLockedSpans(ino meta.Ino, spans []span, all bool, d *pageDrop) (free []span, deferred bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.files[ino]
	if f == nil || len(f.lockers) == 0 {
		return spans, false
	}
	rest := unionOf(spans)
	for _, ch := range f.lockers {
		pages := ch.span
		if all && !ch.isRead { // a READ locks only its own pages, and may last for hours
			pages = allPages
		}
		locked := rest.Within(pages)
		if !rest.Remove(pages) {
			continue
		}
		if d == nil {
			d = l.addDrop(ino)
		}
		if !deferred {
			d.spans, deferred = nil, true
		}
		d.spans = append(d.spans, locked...)
		if !slices.Contains(ch.drops, d) {
			ch.drops = append(ch.drops, d)
		}
	}
	return rest.Within(allPages), deferred
}

// hasLockers reports whether the inode has an open pageLocker.
func (l *sequencer) hasLockers(ino meta.Ino) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.files[ino]
	return f != nil && len(f.lockers) > 0
}

// makeDue allows drops to be carried out. It reports whether the caller must
// start a goroutine for it.
func (l *sequencer) makeDue(ino meta.Ino, drops []*pageDrop) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.ensureFile(ino)
	for _, d := range drops {
		// A drop that waited for two requests may be finished when the second
		// ends.
		if slices.Contains(f.drops, d) && !slices.Contains(f.due, d) {
			f.due = append(f.due, d)
		}
	}
	start := !f.working && len(f.due) > 0
	f.working = f.working || start
	l.removeIfUnused(ino, f)
	return start
}

// takeDue removes and returns the due drops. If there are none, the calling
// dropLoop must exit.
func (l *sequencer) takeDue(ino meta.Ino) []*pageDrop {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.ensureFile(ino)
	due := f.due
	f.due = nil
	if len(due) == 0 {
		f.working = false
		l.removeIfUnused(ino, f)
	}
	return due
}

func (l *sequencer) finishDrops(drops []*pageDrop) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, d := range drops {
		f := l.ensureFile(d.ino)
		i := slices.Index(f.drops, d)
		if i < 0 {
			// The drop waited for two requests, and the second ended while it
			// was being carried out for the first, so it became due twice.
			l.removeIfUnused(d.ino, f)
			continue
		}
		f.drops = slices.Delete(f.drops, i, i+1)
		l.busy.Add(-1)
		if len(f.drops) == 0 && f.urgent {
			f.urgent, f.wake = false, make(chan struct{})
		}
		l.removeIfUnused(d.ino, f)
		close(d.done)
	}
}

// hasDrops reports whether an inode has drops.
func (l *sequencer) hasDrops(ino meta.Ino) bool {
	if l.busy.Load() == 0 {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.files[ino]
	return f != nil && len(f.drops) > 0
}

// expediteDrops returns the drops of an inode and makes them skip dropDelay.
func (l *sequencer) expediteDrops(ino meta.Ino) []*pageDrop {
	if l.busy.Load() == 0 {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.files[ino]
	if f == nil || len(f.drops) == 0 {
		return nil
	}
	if !f.urgent {
		f.urgent = true
		close(f.wake)
	}
	return slices.Clone(f.drops)
}

func (l *sequencer) wakeChan(ino meta.Ino) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.ensureFile(ino).wake
}

// dropDelay is how long unleased pages may stay if no request needs the inode's
// attributes. It gives the thread that faulted them in time to use them. If
// they were dropped at once, they would be gone before that thread woke up, and
// it would fault again forever.
const dropDelay = time.Millisecond

// Intervals for polling a page invalidation, to see whether it has finished or
// is blocked on a page that one of this mount's requests has locked.
const (
	fastPoll  = 50 * time.Microsecond // for the first fastPolls polls, while the inode has a pageLocker
	fastPolls = 20
	slowPoll  = 2 * time.Millisecond
)

// nanosleep sleeps for times that are too short for Go's timers.
func nanosleep(d time.Duration) {
	if procs.Overloaded() { // the process has one slot in the scheduler, which a system call would keep
		time.Sleep(d)
		return
	}
	t := unix.NsecToTimespec(int64(d))
	_ = unix.Nanosleep(&t, nil) // a signal may shorten it, which is harmless
}

// scheduleDrops makes drops of one inode due, and starts its dropLoop.
func (c *conn) scheduleDrops(ino meta.Ino, drops ...*pageDrop) {
	if len(drops) > 0 && c.sequencer.makeDue(ino, drops) {
		if !c.goNotify(func() { c.dropLoop(ino) }) {
			c.discardDrops(ino) // the connection has ended, so nothing is cached
		}
	}
}

func (c *conn) discardDrops(ino meta.Ino) {
	for due := c.sequencer.takeDue(ino); len(due) > 0; due = c.sequencer.takeDue(ino) {
		c.sequencer.finishDrops(due)
	}
}

// dropLoop carries out the drops of one inode until none is due.
func (c *conn) dropLoop(ino meta.Ino) {
	for {
		t := time.NewTimer(dropDelay)
		select {
		case <-c.sequencer.wakeChan(ino):
		case <-t.C:
		case <-c.ended:
		}
		t.Stop()
		due := c.sequencer.takeDue(ino)
		if len(due) == 0 {
			return
		}
		var done []*pageDrop
		for _, d := range due {
			if !c.dropPages(ino, unionOf(d.spans).Within(allPages), d) {
				done = append(done, d)
			}
		}
		c.sequencer.finishDrops(done)
	}
}

// dropPages invalidates pages of an inode. That can block on a page locked by
// an open WRITE or truncation, which may itself be waiting, at the servers, for
// this invalidation. The request's range is then postponed until after its
// reply, and if the invalidation blocks again, everything is. This is safe
// because such a locked page cannot be read: a WRITE unlocks up-to-date pages
// at once.
//
// dropPages reports whether it postponed anything. If so, d or a new drop
// covers it.
func (c *conn) dropPages(ino meta.Ino, spans []span, d *pageDrop) (postponed bool) {
	for c.sequencer.isCongested(ino) && !c.isDead() {
		if d == nil {
			c.scheduleDrops(ino, c.sequencer.newDrop(ino, spans))
			c.invalInode(ino, nil) // as below
			return true
		}
		time.Sleep(slowPoll)
	}
	for hung := 0; ; hung++ {
		free := spans
		if hung > 0 {
			c.invalInode(ino, nil) // make readers fetch attributes, which waits for the drop
			var deferred bool
			free, deferred = c.sequencer.deferLockedSpans(ino, spans, hung > 1, d)
			postponed = postponed || deferred
		}
		if len(free) == 0 || c.tryInvalPages(ino, free) {
			return postponed
		}
		if hung > 1 { // behind a READ that is not slow yet; each further attempt would block another thread
			time.Sleep(slowRead / 4)
		}
	}
}

// tryInvalPages invalidates spans and waits for that. It returns false if the
// invalidation blocks while a pageLocker is open, and leaves it to finish in
// the background.
func (c *conn) tryInvalPages(ino meta.Ino, spans []span) bool {
	done := make(chan struct{})
	var thread atomic.Int64
	if !c.goNotify(func() {
		defer close(done)
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread.Store(int64(unix.Gettid()))
		for i := range spans {
			c.invalInode(ino, &spans[i])
		}
	}) {
		return true
	}
	for try := 0; ; try++ {
		if c.sequencer.hasLockers(ino) && try < fastPolls {
			nanosleep(fastPoll)
		} else {
			t := time.NewTimer(slowPoll)
			select {
			case <-done:
			case <-t.C:
			}
			t.Stop()
		}
		select {
		case <-done:
			return true
		default:
		}
		if c.sequencer.hasLockers(ino) && sleepsInKernel(thread.Load()) {
			c.countBlocked(ino, done)
			return false
		}
	}
}

// awaitDrops waits until the inode's pending drops are finished. It returns
// false if the request was cancelled.
func (c *conn) awaitDrops(call *Call, ino meta.Ino) bool {
	for _, d := range c.sequencer.expediteDrops(ino) {
		select {
		case <-d.done:
		case <-call.cancel:
			return false
		}
	}
	return true
}

// briefWait bounds a wait for pages that may themselves wait for the waiter's reply.
const briefWait = time.Second

// withBriefTimeout runs f with a call that is cancelled after briefWait.
func withBriefTimeout(f func(*Call)) {
	ctx, cancel := context.WithTimeout(context.Background(), briefWait)
	defer cancel()
	f(NewCall(ctx.Done(), 0))
}

// awaitDropsBriefly is awaitDrops for direct READs and WRITEs, with a timeout.
// Asynchronous ones can occupy all of the kernel's background slots while a
// drop waits for a read-ahead or writeback that needs a slot.
func (c *conn) awaitDropsBriefly(ino meta.Ino) {
	if c.sequencer.hasDrops(ino) {
		withBriefTimeout(func(brief *Call) { c.awaitDrops(brief, ino) })
	}
}
