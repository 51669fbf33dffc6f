//go:build linux

package kernel

import (
	"cmp"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// No FUSE notification can lower the size in the kernel's inode or set its
// mode. Only a reply can, and Linux may silently discard any reply. So before a
// call that depends on these attributes continues, the daemon runs a probe: it
// calls statx on its own mount until it sees that the kernel has applied them
// (decision 0019).

// probeTries is how often one probe calls statx while it holds up this mount's
// changes of the inode. A change that was answered earlier may spoil one try,
// and a recall another.
const probeTries = 3

// forceRevalidate returns once the kernel has the attributes a, or newer ones.
// It fails with errs.Interrupted if the request is cancelled; any other error
// means that the probe cannot reach the inode.
func (c *conn) forceRevalidate(call *Call, a *meta.Attr) error {
	var applied bool
	var err error
	attempt := func() { applied, err = c.probe(caller(call.thread), a) }
	for failures := 0; c.runResize(call, a.Ino, attempt); failures++ {
		if applied || err != nil {
			return err
		}
		if !c.awaitProbeRetry(call, a.Ino, retryBackoff.Delay(failures)) {
			break
		}
	}
	return errs.E("kernel.probe", errs.Interrupted, "", nil)
}

// awaitProbeRetry waits until another probe may succeed. It returns false if
// the request was cancelled.
func (c *conn) awaitProbeRetry(call *Call, ino meta.Ino, pause time.Duration) bool {
	if c.sequencer.hasDrops(ino) {
		return c.awaitDrops(call, ino)
	}
	// The kernel discards all replies during a truncation, and does not report
	// when that ends.
	select {
	case <-time.After(pause):
		return true
	case <-call.cancel:
		return false
	}
}

// maxProbes bounds the threads that a connection's probes use.
const maxProbes = 4

// probe is one attempt of forceRevalidate.
func (c *conn) probe(t caller, a *meta.Attr) (applied bool, err error) {
	if v := c.viewOf(a.Ino); v.stale != nil && v.stale.untilApplied && c.hasApplied(v.changer) {
		c.nodes.update(c.node(a.Ino), func(n *node) {
			if n.view.stale == v.stale {
				n.view.markApplied()
			}
		})
	}
	switch {
	case c.viewOf(a.Ino).stale == nil:
		return true, nil
	case c.self.denied:
		return false, errs.E("kernel.probe", errs.Unsupported,
			"the mount belongs to a sandbox's users (Linux before 6.12)", nil)
	}
	c.probeSlots <- struct{}{}
	defer func() { <-c.probeSlots }()
	c.stats.probes.Inc()
	err = isolated.Run(func() (err error) {
		defer c.markProbeThread()()
		applied, err = c.statUntilApplied(t, a)
		return err
	})
	return applied, err
}

// statUntilApplied is the part of a probe that accesses the mount.
func (c *conn) statUntilApplied(t caller, a *meta.Attr) (applied bool, err error) {
	id := c.node(a.Ino)
	fd, err := c.self.open(t, a.Ino, id)
	if err != nil {
		return false, err
	}
	defer isolated.Close(fd)
	for try := 0; ; try++ {
		st, err := isolated.Statx(fd, unix.AT_STATX_DONT_SYNC)
		if err != nil {
			return false, err
		}
		c.nodes.update(id, func(n *node) { applied = n.view.noteProbe(&st) || statMatches(&st, a) })
		if applied || try == probeTries || c.sequencer.hasDrops(a.Ino) {
			return applied, nil
		}
		if _, err := isolated.Statx(fd, unix.AT_STATX_FORCE_SYNC); err != nil {
			return false, err
		}
	}
}

// markProbeThread marks this thread's requests as a probe's until end is
// called.
func (c *conn) markProbeThread() (end func()) {
	thread := uint32(unix.Gettid())
	c.mu.Lock()
	defer c.mu.Unlock()
	c.probeThreads[thread] = true
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.probeThreads, thread)
	}
}

// answerProbe answers a probe's GETATTR, without a cache timeout. It does not
// ask the Backend, because a slower reply is more likely to be discarded.
func (f *fileSystem) answerProbe(ino meta.Ino, out *fuse.AttrOut) fuse.Status {
	v := f.conn.viewOf(ino)
	// While drops are pending, a new size could expose the zero padding of a
	// stale last page.
	if v.stale != nil && !f.conn.sequencer.hasDrops(ino) {
		f.fillAttr(&out.Attr, &v.stale.attr)
		return fuse.OK
	}
	// There is nothing to update, for example on the directory through which
	// the probe enters. Make the kernel discard the reply, which then needs
	// only the right file type.
	f.conn.invalAttrs(ino)
	out.Mode = cmp.Or(v.access.mode, meta.ModeDir)
	return fuse.OK
}

// onProbeFailed leaves it to the next reply to correct an inode that a probe
// cannot reach.
func (c *conn) onProbeFailed(ino meta.Ino, reading bool, err error) {
	var remote bool
	c.nodes.update(c.node(ino), func(n *node) { remote = n.view.abandonProbe(reading) })
	if !remote {
		return
	}
	c.stats.unprobed.Inc()
	c.warnUnprobed.Do(func() {
		c.log.Warn("fuse: the daemon cannot access its own mount; calls on a busy file may use "+
			"its mode or size from before a change by another mount (docs/reference/consistency.md)", "err", err)
	})
}

// appliedWait is how long a busy thread is given to apply the reply to its
// change.
const appliedWait = 100 * time.Millisecond

// awaitApplied waits until a thread has applied its change of an inode that
// another mount has changed since. Applied later, it would restore the old size
// and mode in the middle of another call.
func (c *conn) awaitApplied(ino meta.Ino, thread uint32) {
	for start := time.Now(); time.Since(start) < appliedWait; nanosleep(fastPoll) {
		if !c.viewOf(ino).superseded {
			return
		}
		if c.hasApplied(thread) {
			break
		}
	}
	c.nodes.update(c.node(ino), func(n *node) {
		if n.view.superseded && n.view.changer == thread {
			n.view.markApplied()
		}
	})
}

// hasApplied reports whether a thread has received the reply to its change, and
// is asleep again or has exited.
func (c *conn) hasApplied(thread uint32) bool {
	return !c.hasUnwrittenChange(thread) && !caller(thread).busy()
}

// hasUnwrittenChange reports whether a thread's change is answered but its
// request has not finished.
func (c *conn) hasUnwrittenChange(thread uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.calls {
		if r.pid == thread && r.call.forcesAttrs.Load() {
			return true
		}
	}
	return false
}
