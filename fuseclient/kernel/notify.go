//go:build linux

package kernel

import (
	"errors"
	"runtime"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

// Notifier receives the invalidations of a Backend. A Mount passes it to its
// Backend before the first request.
type Notifier interface {
	// Invalidate carries out a core.Invalidate effect. It is called under the
	// lock that orders it with Call.Answered, and does not block. done is
	// called once, on another goroutine, when the kernel no longer caches any
	// of the items or the connection has ended. Without items, it only waits
	// for the replies answered before it.
	Invalidate(items []core.Inval, done func())
	// Barrier returns a channel that is closed when every reply answered so far
	// is written and the attributes that those replies make stale are
	// invalidated, or nil if that is so already. It does not block. A client
	// waits for it before it sends its changes to the servers, so that other
	// mounts never see a change before the processes on this host can.
	Barrier() <-chan struct{}
}

// Updater is a Notifier that can also correct the state that the kernel uses
// without revalidating it. A Mount's Notifier is an Updater. Its methods are
// called like Invalidate, and do not block.
type Updater interface {
	// Resize carries out an effect core.Resize. done is called once, on another goroutine.
	Resize(a meta.Attr, done func())
	// Moved carries out an effect core.Moved.
	Moved(dir meta.Ino)
}

// Back-off for invalidating an inode that the kernel has not instantiated yet,
// or whose FORGET has not arrived.
const (
	minRetryPause = 50 * time.Microsecond
	maxRetryPause = 10 * time.Millisecond
)

var retryBackoff = retry.Backoff{Min: minRetryPause, Max: maxRetryPause}

// goNotify runs f on a goroutine that may write to the device. If the
// connection has ended, it runs nothing and returns false.
func (c *conn) goNotify(f func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dead {
		return false
	}
	c.notifiers.Go(f)
	return true
}

// Invalidate implements Notifier.
func (c *conn) Invalidate(items []core.Inval, done func()) {
	done = c.sharer.Invalidate(items, done)
	o := c.sequencer.addInval(items)
	nextEpoch := c.epochs.started.Next()
	c.stats.invalidations.Inc()
	c.invalidations.Add(1)
	if !c.goNotify(func() {
		c.runInval(o, nextEpoch)
		done()
	}) {
		go done()
	}
}

// Barrier implements Notifier.
func (c *conn) Barrier() <-chan struct{} {
	written := c.sequencer.barrier()
	if !c.attrInvals.addDeferred() {
		return written
	}
	done := make(chan struct{})
	if !c.goNotify(func() {
		defer close(done)
		c.attrInvals.flush(c.invalAttrs)
		if written != nil {
			select {
			case <-written:
			case <-c.ended:
			}
		}
	}) {
		return written
	}
	return done
}

// runInval notifies the kernel once every earlier reply is written. Inodes and
// entries are invalidated concurrently, and each directory's entries on a
// separate goroutine, because INVAL_ENTRY waits for the directory's lock, which
// one of this mount's requests may hold. Once nextEpoch is closed, runInval
// stops waiting for those goroutines: a new epoch has invalidated all entries,
// and the blocked notifications finish by themselves.
func (c *conn) runInval(o *pendingInval, nextEpoch <-chan struct{}) {
	select {
	case <-o.ready:
	case <-c.ended:
		return
	}
	items := c.waitOutEntries(o.items)
	if slices.ContainsFunc(items, func(it core.Inval) bool { return it.Name != "" }) {
		c.scanNestedMounts()
	}
	var inodes []core.Inval
	var dirs []meta.Ino
	names := map[meta.Ino][]core.Inval{}
	epoch := false
	for _, it := range items {
		if it.Gone != 0 {
			// Unlike INVAL_ENTRY, this needs no lock. It exists since Linux
			// 6.18.
			c.notify(pruneMessage(c.node(it.Gone)), syscall.EINVAL)
		}
		switch {
		case it.Epoch:
			epoch = true
		case it.Ino != 0:
			inodes = append(inodes, it)
		case c.holds.find(c.node(it.Dir), it.Name) != nil:
			// A held entry stays, regardless of other mounts' changes.
		default:
			if names[it.Dir] == nil {
				dirs = append(dirs, it.Dir)
			}
			names[it.Dir] = append(names[it.Dir], it)
		}
	}
	started := make([]*entryInval, 0, len(dirs))
	for _, d := range dirs {
		n := &entryInval{done: make(chan struct{})}
		ok := c.goNotify(func() {
			defer close(n.done)
			c.invalEntries(names[d], nextEpoch, n)
		})
		// No recall waits for the entries of deleted inodes, so they are not
		// worth an epoch.
		if ok && slices.ContainsFunc(names[d], func(it core.Inval) bool { return it.Gone == 0 }) {
			started = append(started, n)
		}
	}
	if epoch {
		c.newEpoch()
	}
	for _, it := range inodes {
		switch {
		case it.Attr:
			c.invalInode(it.Ino, nil)
		case it.Drain:
			c.drainPages(it.Ino, rangeOf(it))
		default:
			c.dropPages(it.Ino, []span{rangeOf(it)}, nil)
		}
	}
	for _, n := range started {
		c.awaitEntryInval(n, nextEpoch)
	}
}

// entryInval is the invalidation of one directory's entries.
type entryInval struct {
	done   chan struct{}
	thread atomic.Int64 // the thread that writes the notifications
}

// entryInvalTimeout is how long INVAL_ENTRY may wait for the directory's lock
// before a new epoch is used instead.
const entryInvalTimeout = 5 * time.Millisecond

// awaitEntryInval waits until the entries are invalidated, one by one or by an
// epoch. If the notification blocks, one of this mount's requests may hold the
// directory's lock while it waits, at the servers, for this invalidation. The
// core cannot always know that, because RMDIR and RENAME lock directories that
// they do not name. So a new epoch is started here.
func (c *conn) awaitEntryInval(n *entryInval, nextEpoch <-chan struct{}) {
	t := time.NewTicker(entryInvalTimeout)
	defer t.Stop()
	for hung := 0; ; {
		select {
		case <-n.done:
			return
		case <-nextEpoch:
			return
		case <-c.ended:
			return
		case <-t.C:
		}
		hung++
		if !sleepsInKernel(n.thread.Load()) {
			hung = 0
		}
		if hung > 1 && c.hasEpoch && c.entriesExpireAt.Load() == nil && !c.holds.epochsBlocked() {
			c.stats.hung.Inc()
			c.newEpoch() // closes nextEpoch
		}
	}
}

// rangeOf returns the pages that an item covers.
func rangeOf(it core.Inval) span {
	if it.Len == 0 {
		return pageSpan(it.Off, endOfFile)
	}
	return pageSpan(it.Off, it.Len)
}

// invalEntries invalidates entries of one directory.
func (c *conn) invalEntries(names []core.Inval, nextEpoch <-chan struct{}, job *entryInval) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	job.thread.Store(int64(unix.Gettid()))
	for i, n := range names {
		if i > 0 && n.Gone == 0 {
			select {
			case <-nextEpoch: // the epoch has invalidated the rest
				return
			default:
			}
		}
		c.invalEntry(n)
	}
}

// invalInode invalidates an inode's attributes and, unless pages is nil, those
// pages. It retries after ENOENT as long as references are counted, because
// then a reply that gives one is still being applied, or a FORGET is in flight.
func (c *conn) invalInode(ino meta.Ino, pages *span) {
	node := c.node(ino)
	msg := invalInodeMessage(node, pages)
	for failures := 0; !c.notify(msg) && c.nodes.lookups(node) > 0; failures++ {
		pause := retryBackoff.Delay(failures)
		if pause == maxRetryPause {
			c.dropUnknown(node)
		}
		t := time.NewTimer(pause)
		select {
		case <-t.C:
		case <-c.ended:
			t.Stop()
			return
		}
	}
}

// notify writes a notification. It returns false if the kernel does not know
// the object. Any other error that is not in allowed leaves stale data in the
// kernel's caches, and is logged.
func (c *conn) notify(msg []byte, allowed ...syscall.Errno) bool {
	c.stats.notifications.Inc()
	for {
		_, err := unix.Write(c.dev.FD(), msg)
		switch {
		case err == nil:
			return true
		case errors.Is(err, syscall.EINTR), errors.Is(err, syscall.EAGAIN):
			continue
		case errors.Is(err, syscall.ENOENT):
			return false
		case slices.ContainsFunc(allowed, func(a syscall.Errno) bool { return errors.Is(err, a) }):
			return true
		case c.isDead(), c.dev.Aborting(): // the errno for this differs between kernels
			return true // the connection has ended, and its caches with it
		}
		c.log.Error("fuse: notification refused by the kernel", "bytes", len(msg), "err", err)
		return true
	}
}
