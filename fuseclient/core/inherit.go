package core

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/meta"
)

// Inherit continues the session of a client that died, from its journal. It must be
// the first event, and no request may follow until a SyncAll has been answered. The
// kernel must already have forgotten all attributes.
//
// The effects of this Step replace the journal's Log and Placed. Its Writes stay.
type Inherit struct {
	Session meta.Resume // Session 0: there was none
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

// InheritedWrite is a Buffered write.
type InheritedWrite struct {
	BufferedWrite
	Placed bool
	Seq    uint64 // of its Placed
}

// InheritedOp is a change without a known outcome. It is answered as request Request.
type InheritedOp struct {
	Request ReqID
	Frame   *meta.OpFrame
}

// KernelInode is what the kernel holds of an inode.
type KernelInode struct {
	Ino     meta.Ino
	Lookups uint64
	Handles int
	Paged   bool // it may have pages
}

// generationShift leaves each client 2^40 operation ids.
const generationShift = 40

func (c *Client) inherit(in Inherit) {
	c.ops.last = meta.OpID(in.Generation << generationShift)
	s := &c.ses
	if in.Session.Session != 0 {
		s.id, s.epoch, s.nonce, s.root = in.Session.Session, in.Session.Epoch, in.Session.Nonce, in.Root
		s.warned = true
	}
	c.inheritKernel(in.Kernel)
	for _, ino := range in.Dirs {
		n := c.leases.node(ino)
		d := c.cache.dirOf(n)
		n.lease, d.journaled = meta.LeaseRead, true
		d.until, d.inheritedUntil = c.now+maxLife, c.now+maxLife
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
		if f := c.wb.fileOf(ino); f.handles > 0 {
			f.lost = errInheritedLoss
		} else {
			c.wb.closedLoss(f, errInheritedLoss)
			c.wb.reap(f)
		}
	}
}

// inheritKernel takes over the kernel's references. Leases on files are not inherited,
// so their pages must go; those of open files first.
func (c *Client) inheritKernel(inodes []KernelInode) {
	var open, closed []Inval
	for _, k := range inodes {
		p, _ := c.pins.table.Get(k.Ino)
		c.pins.table.Set(k.Ino, pin{kernel: p.kernel + k.Lookups, replies: 1})
		if k.Handles > 0 {
			c.wb.fileOf(k.Ino).handles += k.Handles
		}
		if k.Paged && k.Handles > 0 {
			open = append(open, Inval{Ino: k.Ino})
		} else if k.Paged {
			closed = append(closed, Inval{Ino: k.Ino})
		}
	}
	for _, items := range [][]Inval{open, closed} {
		if len(items) > 0 {
			c.notify.purgeLost(items)
		}
	}
}

// inheritLog rebuilds the log. The records before the first gap, which is a Write whose
// blocks were not durable, may have been sent, and are repeated exactly. Nothing after
// it was sent, so those Writes are made again from the buffered data.
func (c *Client) inheritLog(durable uint64, log []Recorded, writes []InheritedWrite) {
	lb := &c.log
	lb.acked, lb.sent, lb.last = durable, durable, durable
	for len(log) > 0 && log[0].Seq == lb.last+1 {
		c.inheritRecord(shift(&log))
	}
	exact := lb.last
	position := func(w InheritedWrite) uint64 {
		switch {
		case w.Aside:
			return ^uint64(0)
		case !w.Placed:
			return ^uint64(0) - 1
		}
		return w.Seq
	}
	writes = slices.SortedStableFunc(slices.Values(writes), func(a, b InheritedWrite) int { return cmp.Compare(position(a), position(b)) })
	for len(writes) > 0 || len(log) > 0 {
		if len(log) == 0 || len(writes) > 0 && position(writes[0]) < log[0].Seq {
			w := shift(&writes)
			c.inheritWrite(w.BufferedWrite, position(w) <= exact)
			continue
		}
		if l := shift(&log); l.Record.Op.Kind() != meta.KindWrite {
			for _, ino := range l.Inos {
				c.wb.placeData(ino)
			}
			c.inheritRecord(l)
		}
	}
}

func (c *Client) inheritRecord(l Recorded) {
	r := &record{now: l.Record.Now, op: l.Record.Op, ready: true, inos: l.Inos, dirs: dirsOf(l.Record.Op)}
	for _, ino := range r.inos {
		c.pins.inherit(ino)
	}
	c.log.append(r)
	if m, ok := r.op.(*meta.Make); ok {
		c.leases.node(m.Ino).born = r.seq
	}
}

// inheritWrite buffers a write again, unless the log has it.
func (c *Client) inheritWrite(w BufferedWrite, logged bool) {
	if logged {
		c.emit(Placed{Ino: w.Ino, Through: w.Number, Seq: c.log.last})
		return
	}
	c.pins.inherit(w.Ino)
	if w.Aside {
		c.journal.asides = max(c.journal.asides, w.Number)
		c.wb.appendFile(&request{
			write: &WriteFile{
				Cred: w.Cred, Ino: w.Ino, Off: w.Off, Data: w.Data, KillPriv: w.KillPriv, Writeback: true,
			}, quiet: true, aside: w.Number,
		})
		return
	}
	// A write lease is not given up before the file's data has been sent.
	c.leases.node(w.Ino).lease = meta.LeaseWrite
	f := c.wb.fileOf(w.Ino)
	f.seq = max(f.seq+1, w.Number)
	c.wb.putPiece(f, w)
}

// inheritOp sends a change again under its id, so that it is executed once.
func (c *Client) inheritOp(in InheritedOp) {
	r := &request{id: in.Request, what: in.Frame.Op}
	c.reqs.Set(r.id, r)
	c.lockDirs(r)
	o := &op{id: in.Frame.ID, body: in.Frame.Op, after: in.Frame.After, req: r.id}
	touched := c.cache.touchedBy(o.body, nil)
	o.touched, r.op = &touched, o
	for _, ino := range touched.inos {
		c.pins.inherit(ino)
	}
	c.cache.selfRecall(o, &touched) // the previous client has told the kernel
	o.done = func(res meta.Result, err error) {
		c.cache.changeDone(o, res, err)
		c.called(r, o, res, err)
	}
	c.ops.flight.Set(o.id, o)
	c.ops.mutations++
}

// inherit makes sure that an inode is declared as pinned.
func (pt *pins) inherit(ino meta.Ino) {
	if _, ok := pt.table.Get(ino); !ok && ino != pt.c.ses.root {
		pt.table.Set(ino, pin{replies: 1})
	}
}

// inheritedNames reports whether the kernel may cache names of a directory that only
// the previous client knew.
func (iv *invalidator) inheritedNames(d *directory) bool {
	return d != nil && d.inheritedUntil > iv.c.now && iv.epochs.done == 0
}
