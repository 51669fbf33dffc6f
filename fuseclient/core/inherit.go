package core

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/meta"
)

// Inherit continues the session of a client that died, from its journal. It
// must be the first event, and no request may follow until a SyncAll has been
// answered. The kernel's cached attributes must already be invalidated. The
// effects of this Step replace the journal's Log and Placed; its Writes stay.
type Inherit struct {
	Session meta.Resume // zero if there was none
	Root    meta.Ino
	// Generation counts the clients of the session. It keeps their operation ids apart.
	Generation uint64

	Durable  uint64           // the last LogGone, or the LastLogSeq of a new session
	Log      []Recorded       // ascending
	Writes   []InheritedWrite // oldest first
	Ops      []InheritedOp
	Locks    []meta.FileLock
	Dirs     []meta.Ino // see NamesCached
	Failures Failures
	Kernel   []KernelInode
}

func (Inherit) event() {}

// InheritedWrite is a write from a Buffered effect.
type InheritedWrite struct {
	BufferedWrite
	Placed bool
	Seq    uint64 // Placed.Seq, if Placed is set
}

// InheritedOp is a mutation whose outcome is unknown. Its Answer has the id
// Request.
type InheritedOp struct {
	Request ReqID
	Frame   *meta.OpFrame
}

// KernelInode describes the kernel's references to an inode.
type KernelInode struct {
	Ino      meta.Ino
	Lookups  uint64
	Handles  int
	Paged    bool      // it may have cached pages
	Database *Database // of which it is the index, or nil
}

// generationShift leaves each client 2^40 operation ids.
const generationShift = 40

func (c *Client) inherit(in Inherit) {
	c.ops.lastID = meta.OpID(in.Generation << generationShift)
	s := &c.ses
	if in.Session.Session != 0 {
		s.id, s.epoch, s.nonce, s.root = in.Session.Session, in.Session.Epoch, in.Session.Nonce, in.Root
		s.expiryWarned = true
	}
	c.inheritKernel(in.Kernel)
	for _, ino := range in.Dirs {
		n := c.leases.ensureNode(ino)
		d := c.cache.ensureDir(n)
		n.lease, d.journaled = meta.LeaseRead, true
		d.until, d.inheritedUntil = c.now+maxCacheTimeout, c.now+maxCacheTimeout
	}
	for _, l := range in.Locks {
		c.locks.table.Set(0, l, false)
	}
	c.inheritLog(in.Durable, in.Log, in.Writes)
	for _, o := range in.Ops {
		c.inheritOp(o)
	}
	c.wb.losses.add(in.Failures.Count, errInheritedLoss)
	for _, ino := range in.Failures.Inos {
		if f := c.wb.ensureFile(ino); f.handles > 0 {
			f.stickyErr = errInheritedLoss
		} else {
			c.wb.recordClosedLoss(f, errInheritedLoss)
			c.wb.removeIfUnused(f)
		}
	}
	c.databases.inherit(in.Kernel)
}

// inheritKernel takes over the kernel's references. Leases on files are not
// inherited, so their pages are invalidated, those of open files first.
func (c *Client) inheritKernel(inodes []KernelInode) {
	var open, closed []Inval
	for _, k := range inodes {
		p, _ := c.pins.table.Get(k.Ino)
		c.pins.table.Set(k.Ino, pin{kernel: p.kernel + k.Lookups, replies: 1, opened: k.Handles > 0})
		if k.Handles > 0 {
			c.wb.ensureFile(k.Ino).handles += k.Handles
		}
		if k.Paged && k.Handles > 0 {
			open = append(open, Inval{Ino: k.Ino})
		} else if k.Paged {
			closed = append(closed, Inval{Ino: k.Ino})
		}
	}
	for _, items := range [][]Inval{open, closed} {
		if len(items) > 0 {
			c.inval.purgeUnleased(items)
		}
	}
}

// inheritLog rebuilds the log. The first gap in it is a Write whose blocks were
// not durable. Records before the gap may have been sent, and are repeated
// exactly. Nothing after the gap was sent, so those Writes are rebuilt from the
// buffered data.
func (c *Client) inheritLog(durable uint64, log []Recorded, writes []InheritedWrite) {
	lg := &c.log
	lg.acked, lg.sent, lg.last = durable, durable, durable
	for len(log) > 0 && log[0].Seq == lg.last+1 {
		c.inheritRecord(shift(&log))
	}
	exact := lg.last
	position := func(w InheritedWrite) uint64 {
		switch {
		case w.Aside:
			return ^uint64(0)
		case !w.Placed:
			return ^uint64(0) - 1
		}
		return w.Seq
	}
	writes = slices.SortedStableFunc(slices.Values(writes), func(a, b InheritedWrite) int {
		return cmp.Compare(position(a), position(b))
	})
	for len(writes) > 0 || len(log) > 0 {
		if len(log) == 0 || len(writes) > 0 && position(writes[0]) < log[0].Seq {
			w := shift(&writes)
			c.inheritWrite(w.BufferedWrite, position(w) <= exact)
			continue
		}
		if l := shift(&log); l.Record.Op.Kind() != meta.KindWrite {
			for _, ino := range l.Inos {
				c.wb.logBufferedData(ino)
			}
			c.inheritRecord(l)
		}
	}
}

func (c *Client) inheritRecord(l Recorded) {
	r := &record{timestamp: l.Record.Now, op: l.Record.Op, ready: true, inos: l.Inos, dirs: dirsOf(l.Record.Op)}
	for _, ino := range r.inos {
		c.pins.inherit(ino)
	}
	c.log.append(r)
	if m, ok := r.op.(*meta.Make); ok {
		c.leases.ensureNode(m.Ino).createSeq = r.seq
	}
}

// inheritWrite buffers a write again, unless it is in the log already.
func (c *Client) inheritWrite(w BufferedWrite, logged bool) {
	if logged {
		c.emit(Placed{Ino: w.Ino, Through: w.Number, Seq: c.log.last})
		return
	}
	c.pins.inherit(w.Ino)
	if w.Aside {
		c.journal.lastDeferred = max(c.journal.lastDeferred, w.Number)
		c.wb.writeAtServer(&request{
			write: &WriteFile{
				Cred: w.Cred, Ino: w.Ino, Off: w.Off, Data: w.Data, KillPriv: w.KillPriv, Writeback: true,
			}, deferred: true, deferredNumber: w.Number,
		})
		return
	}
	// A write lease is not given up before the file's data has been sent.
	c.leases.ensureNode(w.Ino).lease = meta.LeaseWrite
	f := c.wb.ensureFile(w.Ino)
	f.seq = max(f.seq+1, w.Number)
	c.wb.bufferPiece(f, w)
}

// inheritOp resends a mutation with its original id, so that it is executed
// once.
func (c *Client) inheritOp(in InheritedOp) {
	r := &request{id: in.Request, args: in.Frame.Op}
	c.reqs.Set(r.id, r)
	c.lockDirs(r)
	o := &op{id: in.Frame.ID, body: in.Frame.Op, afterSeq: in.Frame.After, req: r.id}
	touched := c.cache.touchedBy(o.body, nil)
	o.touched, r.op = &touched, o
	for _, ino := range touched.inos {
		c.pins.inherit(ino)
	}
	c.cache.selfRecall(o, &touched) // the previous client has invalidated the kernel's caches
	o.done = func(res meta.Result, err error) {
		c.cache.onMutationDone(o, res, err)
		c.onServerReply(r, o, res, err)
	}
	c.ops.inFlight.Set(o.id, o)
	c.ops.mutationsInFlight++
}

// inherit makes sure that an inode is declared as pinned.
func (pt *pins) inherit(ino meta.Ino) {
	if _, ok := pt.table.Get(ino); !ok && ino != pt.c.ses.root {
		pt.table.Set(ino, pin{replies: 1})
	}
}

// hasInheritedEntries reports whether the kernel may cache entries of a
// directory that only the previous client tracked.
func (iv *invalidator) hasInheritedEntries(d *directory) bool {
	return d != nil && d.inheritedUntil > iv.c.now && iv.epochs.completed == 0
}
