package core

import (
	"container/list"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// file is the record of an inode with buffered data, open handles or reads
// under way. Data moves from dirty through parts to the server; each step
// keeps it visible to own reads.
type file struct {
	ino     meta.Ino
	attr    meta.Attr // newest of the server's that was seen, if known
	known   bool
	handles int

	dirty dirtySet // not taken by a publication
	seq   uint64   // number of the last write
	cred  meta.Cred
	kill  bool // a write in dirty clears setuid and setgid
	since Time // age of dirty
	aged  *list.Element

	parts    []*part // taken and not yet published, in order
	taken    uint64  // number of the last part taken
	placed   int     // parts that have their place in the log, from the first
	logSize  uint64  // size of the file without the data that has no place in the log
	recorded int64   // time of the newest Write in the log

	waiters []*waiter
	appends []*appending

	reads  int    // ReadMaps under way
	ahead  *ahead // the one that nobody asked for yet, nil if none
	fence  uint64 // version of content that maps must not be older than
	blind  uint64 // seq of the last record of data of unknown version: maps must have been asked for after it
	newest uint64 // version of content after the last record of the log
	cuts   []*cut // truncations in the log
	drops  uint64 // counts what dropMap was told
	mapped bool   // has had dirty pages of a mapping
	dead   bool   // its last name went: data nobody asks for is not published

	lost      *errs.Error // session loss: reported until all handles are closed
	failed    error       // publication failed: reported once
	untold    *errs.Error // data was lost while nobody had the file open: the next fsync says so
	guardLost bool        // lost includes a lock of MountLockOwner
}

// waiter waits until part no and all before it are published or lost.
type waiter struct {
	no  uint64
	req *request // nil for the client's own
	err error    // what was lost meanwhile
	fn  func(err error)
}

func (c *Client) fileOf(ino meta.Ino) *file {
	f, ok := c.files.Get(ino)
	if !ok {
		f = &file{ino: ino, dirty: newDirtySet(uint64(c.cfg.BlockSize))}
		c.files.Set(ino, f)
	}
	return f
}

// inUse reports whether the inode must stay pinned for the file's sake.
func (f *file) inUse() bool {
	return f.handles > 0 || f.dirty.bytes > 0 || len(f.parts) > 0 || len(f.appends) > 0
}

// reap removes the record when nothing needs it.
func (c *Client) reap(f *file) {
	if !f.inUse() {
		c.settlePin(f.ino)
	}
	if f.handles == 0 {
		f.lost, f.failed, f.guardLost = nil, nil, false
	}
	if f.inUse() || f.reads > 0 || len(f.waiters)+len(f.cuts) > 0 || f.untold != nil {
		return
	}
	if g, ok := c.files.Get(f.ino); ok && g == f {
		c.files.Delete(f.ino)
	}
}

func (c *Client) openFile(ino meta.Ino) {
	if c.ses.phase != phaseEnded {
		c.fileOf(ino).handles++
	}
}

func (c *Client) closeFile(ino meta.Ino) {
	f, ok := c.files.Get(ino)
	if !ok || f.handles == 0 {
		return
	}
	f.handles--
	c.reap(f)
}

// merged returns what applications shall see when the server says a.
func (c *Client) merged(a meta.Attr) meta.Attr {
	if c.own(a.Ino) {
		return c.nodeOf(a.Ino).attr
	}
	return a
}

// ownAttr returns what applications shall see of a file just written.
func (c *Client) ownAttr(f *file) meta.Attr {
	return c.merged(meta.Attr{Ino: f.ino, Mode: meta.ModeRegular})
}

// raiseFence notes the version that an own truncate or append made.
func (c *Client) raiseFence(a meta.Attr) {
	if f, ok := c.files.Get(a.Ino); ok {
		f.fence = max(f.fence, a.DataVersion)
	}
}

// joinWriter adds a write by w to what is published as one by cred. Setgid
// without group execution survives only writers of the file's group, so that
// one who is not must be the one named.
func (f *file) joinWriter(cred *meta.Cred, kill *bool, w meta.Cred, kills bool) {
	member := func(c meta.Cred) bool { return c.UID == 0 || c.GID == f.attr.GID }
	if *kill && (!kills || member(w) && !member(*cred)) {
		return
	}
	*cred, *kill = w, kills
}

// killPriv is what the servers will make of the mode: setgid without group
// execution stays for members of the group.
func killPriv(a meta.Attr, cred meta.Cred) uint32 {
	mode := a.Mode &^ meta.ModeSetuid
	if mode&0o010 != 0 || cred.UID != 0 && cred.GID != a.GID {
		mode &^= meta.ModeSetgid
	}
	return mode
}

// dropWaiters removes a cancelled request's waiters.
func (f *file) dropWaiters(r *request) {
	f.waiters = slices.DeleteFunc(f.waiters, func(w *waiter) bool { return w.req == r })
}

// waitParts calls fn when all parts of a file are published or lost.
func (c *Client) waitParts(f *file, r *request, fn func(error)) {
	if len(f.parts) == 0 {
		fn(nil)
		return
	}
	if r != nil {
		r.file = f
	}
	f.waiters = append(f.waiters, &waiter{no: f.taken, req: r, fn: fn})
}

// afterPublish calls fn once all that is buffered or logged for the inode now is
// durable, at once if that is nothing. fn's error tells of data that was lost instead.
func (c *Client) afterPublish(ino meta.Ino, r *request, fn func(error)) {
	if f, ok := c.files.Get(ino); ok {
		c.takeWanted(f)
	}
	seq := c.placeData(ino)
	left := 1
	var lost error
	step := func(err error) {
		if lost == nil {
			lost = err
		}
		if left--; left == 0 {
			fn(lost)
		}
	}
	if f, ok := c.files.Get(ino); ok {
		left++
		c.waitParts(f, r, step)
	}
	if seq == 0 {
		step(nil)
		return
	}
	c.afterLog(seq, r, step)
}

// afterPublishAll is afterPublish for several inodes; fn gets the first error.
func (c *Client) afterPublishAll(inos []meta.Ino, r *request, fn func(error)) {
	left := len(inos)
	if left == 0 {
		fn(nil)
		return
	}
	var first error
	for _, ino := range inos {
		c.afterPublish(ino, nil, func(err error) {
			if first == nil {
				first = err
			}
			if left--; left == 0 && !r.done {
				fn(first)
			}
		})
	}
}

// dirtyInos lists the inodes with unpublished data, ascending.
func (c *Client) dirtyInos() (inos []meta.Ino) {
	c.files.Scan(func(ino meta.Ino, f *file) bool {
		if f.dirty.bytes > 0 || len(f.parts) > 0 {
			inos = append(inos, ino)
		}
		return true
	})
	return inos
}

// flushFile serves Flush. Close publishes nothing: the log and
// the age of the data do, and others who look make them.
func (c *Client) flushFile(r *request, ino meta.Ino) {
	c.afterAside(ino, r, func() { c.answer(r, &meta.EmptyResult{}, c.report(ino, nil)) })
}

// syncFile serves Fsync.
func (c *Client) syncFile(r *request, ino meta.Ino) {
	c.afterAside(ino, r, func() {
		c.afterPublish(ino, r, func(err error) {
			if !r.done { // else it would tell nobody
				c.answer(r, &meta.EmptyResult{}, c.reportSync(ino, err))
			}
		})
	})
}

// reportSync is report for who asks that data be durable: he is told, once, also of
// what was lost while the file was closed. That is how Linux keeps such errors, and
// like there it ends when the kernel forgets the file. Who merely closes a file that
// he has read is not told.
func (c *Client) reportSync(ino meta.Ino, err error) error {
	err = c.report(ino, err)
	if f, ok := c.files.Get(ino); ok && f.untold != nil {
		if err == nil {
			err = f.untold
		}
		f.untold = nil
		c.reap(f)
	}
	return err
}

// report chooses what a Flush, Fsync or O_SYNC write tells: what was lost
// while it waited, or else what was lost before and told to nobody.
func (c *Client) report(ino meta.Ino, err error) error {
	f, ok := c.files.Get(ino)
	if !ok {
		return err
	}
	if f.lost != nil {
		return f.lost
	}
	if err == nil {
		err = f.failed
	}
	f.failed = nil
	return err
}

func (c *Client) syncAll(r *request) {
	c.afterAllAside(r, func() { c.syncLog(r) })
}

func (c *Client) syncLog(r *request) {
	c.afterPublishAll(c.dirtyInos(), r, func(err error) {
		c.afterLog(c.log.last, r, func(lost error) {
			if err == nil {
				err = lost
			}
			c.answer(r, &meta.EmptyResult{}, err)
		})
	})
}
