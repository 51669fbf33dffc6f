package kernel

import (
	"cmp"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// No message lowers the size in the kernel's inode, or sets its mode. Only a reply does,
// and Linux may discard any without a word. So before a call goes on that depends on
// them, this process asks for the attributes itself until it sees that the kernel has
// kept them: a probe (decision 0019).

// probeTries is how often a probe asks while it keeps own changes waiting. One that was
// answered before may spoil a try, and a recall another.
const probeTries = 3

// dispel returns when the kernel has the attributes a, or later ones.
// errs.Interrupted: the request was cancelled. Other errors: the inode is out of reach.
func (c *conn) dispel(call *Call, a *meta.Attr) error {
	var kept bool
	var err error
	attempt := func() { kept, err = c.probe(caller(call.thread), a) }
	for pause := firstPause; c.resize(call, a.Ino, attempt); pause = min(2*pause, lastPause) {
		if kept || err != nil {
			return err
		}
		if !c.awaitChance(call, a.Ino, pause) {
			break
		}
	}
	return errs.E("kernel.probe", errs.Interrupted, "", nil)
}

// awaitChance waits until another probe may fare better. It reports false when the
// request was cancelled.
func (c *conn) awaitChance(call *Call, ino meta.Ino, pause time.Duration) bool {
	if c.led.dropping(ino) {
		return c.awaitDrops(call, ino)
	}
	// The kernel keeps nothing during an own truncation, and does not tell of its end.
	select {
	case <-time.After(pause):
		return true
	case <-call.cancel:
		return false
	}
}

// maxProbes bounds the threads that a connection's probes take.
const maxProbes = 4

// probe is one attempt of dispel.
func (c *conn) probe(t caller, a *meta.Attr) (kept bool, err error) {
	if v := c.viewOf(a.Ino); v.doubt != nil && v.doubt.own && c.hasApplied(v.changer) {
		c.nodes.update(c.node(a.Ino), func(n *node) {
			if n.view.doubt == v.doubt {
				n.view.applied()
			}
		})
	}
	switch {
	case c.viewOf(a.Ino).doubt == nil:
		return true, nil
	case c.self.barred:
		return false, errs.E("kernel.probe", errs.Unsupported, "the mount belongs to a sandbox's users (Linux before 6.12)", nil)
	}
	c.probing <- struct{}{}
	defer func() { <-c.probing }()
	c.stats.probes.Inc()
	err = apart(func() (err error) {
		defer c.markThread()()
		kept, err = c.insist(t, a)
		return err
	})
	return kept, err
}

// insist is the part of a probe that enters the mount.
func (c *conn) insist(t caller, a *meta.Attr) (kept bool, err error) {
	id := c.node(a.Ino)
	fd, err := c.self.open(t, a.Ino, id)
	if err != nil {
		return false, err
	}
	defer shut(fd)
	for try := 0; ; try++ {
		st, err := statx(fd, unix.AT_STATX_DONT_SYNC)
		if err != nil {
			return false, err
		}
		c.nodes.update(id, func(n *node) { kept = n.view.confirm(&st) || holdsAttr(&st, a) })
		if kept || try == probeTries || c.led.dropping(a.Ino) {
			return kept, nil
		}
		if _, err := statx(fd, unix.AT_STATX_FORCE_SYNC); err != nil {
			return false, err
		}
	}
}

// markThread marks the requests of this thread as those of a probe, until end.
func (c *conn) markThread() (end func()) {
	thread := uint32(unix.Gettid())
	c.mu.Lock()
	defer c.mu.Unlock()
	c.probes[thread] = true
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.probes, thread)
	}
}

// probed answers the GETATTR of a probe, without a lifetime. It asks no server: the
// longer it took, the more could have it discarded.
func (f *fileSystem) probed(ino meta.Ino, out *fuse.AttrOut) fuse.Status {
	v := f.conn.viewOf(ino)
	// A size with drops of its own would uncover the zeros behind the end of an old page.
	if v.doubt != nil && !f.conn.led.dropping(ino) {
		f.fillAttr(&out.Attr, &v.doubt.attr)
		return fuse.OK
	}
	// There is nothing to tell, as of the directory by which the probe enters. The reply
	// is made to be discarded, and needs no more than the right type.
	f.conn.forgetAttrs(ino)
	out.Mode = cmp.Or(v.access.mode, meta.ModeDir)
	return fuse.OK
}

// giveUp leaves it to the next reply to mend what a probe cannot reach.
func (c *conn) giveUp(ino meta.Ino, reading bool, err error) {
	var foreign bool
	c.nodes.update(c.node(ino), func(n *node) { foreign = n.view.giveUp(reading) })
	if !foreign {
		return
	}
	c.stats.unprobed.Inc()
	c.unprobed.Do(func() {
		c.log.Warn("fuse: the daemon cannot access its own mount; calls on a busy file may use "+
			"its mode or size from before a change by another mount (docs/reference/consistency.md)", "err", err)
	})
}

// appliedWait is how long a thread that is busy, or waits for a processor, is given to
// apply the reply to its change.
const appliedWait = 100 * time.Millisecond

// awaitApplied waits until a thread has applied its change of an inode, which others have
// passed: it would bring back the size and mode of its time, in the middle of a call.
func (c *conn) awaitApplied(ino meta.Ino, thread uint32) {
	for start := time.Now(); time.Since(start) < appliedWait; nap(quickLook) {
		if !c.viewOf(ino).passed {
			return
		}
		if c.hasApplied(thread) {
			break
		}
	}
	c.nodes.update(c.node(ino), func(n *node) {
		if n.view.passed && n.view.changer == thread {
			n.view.applied()
		}
	})
}

// hasApplied reports whether a thread has got the reply to its change, and sleeps again or
// is gone.
func (c *conn) hasApplied(thread uint32) bool { return !c.changing(thread) && !caller(thread).busy() }

// changing reports whether a thread waits for the reply to a change that is answered.
func (c *conn) changing(thread uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.calls {
		if r.pid == thread && r.call.changes.Load() {
			return true
		}
	}
	return false
}
