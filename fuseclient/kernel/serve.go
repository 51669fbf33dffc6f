package kernel

import (
	"encoding/binary"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/blockbuf"
	"agentdrive/internal/fusetransport"
	"agentdrive/metaserver/meta"
)

// request is one request taken off the device.
type request struct {
	header
	to     fusetransport.Replier
	in     [][]byte        // the message: header and, for WRITE, data
	pooled *[smallBuf]byte // buffer behind in[0] to give back, or nil
	cancel chan struct{}   // closed: nobody waits any longer
	call   Call
	change *change // of a WRITE, or SETATTR of the size
	dir    uint64  // of a RENAME, the other directory
	start  time.Time

	writeback bool // a WRITE of dirty pages
	counted   bool // the previous daemon has counted the handle that it opens

	// Guarded by conn.mu.
	canceled bool
	parked   bool
	checked  bool          // for a missed interrupt
	watched  chan struct{} // made by watch, closed when the request is over
}

// takesSlot reports whether the request counts against MaxRunning. A wait for a lock
// does not: enough of them would keep out the unlock that they wait for. Nor does
// a request that cannot be parked.
func (r *request) takesSlot() bool { return r.op != opSetLockWait && r.to.Deferrable() }

// Origin implements fusetransport.Job. Large requests run in parallel.
func (r *request) Origin() (thread uint32, quick bool) {
	return r.pid, r.op != opRead && r.op != opWrite || uint32At(r.in[0], writeSizeAt) <= 128<<10 // READ has its size at the same offset
}

// conn runs the requests of one FUSE connection. It implements fusetransport.Handler.
type conn struct {
	dev       *fusetransport.Conn
	ps        *fuse.ProtocolServer
	backend   Backend
	root      meta.Ino
	self      self
	ids       ids
	noDevices bool // device nodes open nothing
	nodes     nodes
	outdated  outdated
	resizes   resizes
	standIns  *standIns
	moves     moves
	probing   chan struct{} // holds one for each probe under way
	unprobed  sync.Once     // warns that a probe failed
	led       *ledger
	locks     owners
	guards    dbGuards
	saved     *saved
	stats     *connStats
	epochs    epochs
	holds     *holds
	copier    blockbuf.Copier
	nested    nested
	hasEpoch  bool                      // FUSE_NOTIFY_INC_EPOCH is there
	noEntries bool                      // names get no lifetimes
	namesEnd  atomic.Pointer[time.Time] // see noteOverlay; nil without one

	revalidations revalidations
	// listingWait is the constant of that name; tests that starve a thread
	// raise it.
	listingWait time.Duration
	// directWrites: handles that can write bypass the kernel's pages.
	directWrites bool
	directMaps   bool // handles that do can be mapped all the same
	log          *slog.Logger
	maxRunning   int
	watchers     sync.WaitGroup // of signals
	notes        sync.WaitGroup // goroutines that write notifications
	gone         chan struct{}  // closed with dead

	mu      sync.Mutex // guards what follows; taken before no other lock
	running int
	parked  []*request          // read but not started, in order of arrival
	calls   map[uint64]*request // running and parked, by unique
	probes  map[uint32]bool     // own threads that ask for attributes
	missed  missedInterrupts
	dead    bool // the connection is over, or shall be
}

// smallBuf holds any request but WRITE and large SETXATTR.
const smallBuf = 4096 + 512

var smallBufs = sync.Pool{New: func() any { return new([smallBuf]byte) }}

func newConn(dev *fusetransport.Conn, b Backend, cfg Config) *conn {
	c := &conn{
		dev: dev, backend: b, root: cfg.Root, ids: ids{cfg.RootUID, cfg.RootGID}, log: cfg.Logger,
		maxRunning: cfg.MaxRunning,
		nodes:      nodes{m: map[uint64]*node{}, dirs: map[uint64]uint64{}}, led: newLedger(),
		holds: newHolds(), stats: newConnStats(cfg.Metrics), gone: make(chan struct{}),
		listingWait: listingWait,
		calls:       make(map[uint64]*request), standIns: newStandIns(), guards: dbGuards{files: map[meta.Ino]*dbGuard{}},
		probes: map[uint32]bool{}, probing: make(chan struct{}, maxProbes), resizes: resizes{m: map[meta.Ino]chan struct{}{}},
	}
	return c
}

// ino maps a node id to its inode.
func (c *conn) ino(node uint64) meta.Ino {
	if node == rootNode {
		return c.root
	}
	return meta.Ino(node)
}

// node maps an inode to its node id.
func (c *conn) node(ino meta.Ino) uint64 {
	if ino == c.root {
		return rootNode
	}
	return uint64(ino)
}

// Accept implements fusetransport.Handler.
func (c *conn) Accept(msg []byte, to fusetransport.Replier) fusetransport.Job {
	if len(msg) < inHeaderBytes {
		c.log.Error("fuse: short request", "bytes", len(msg))
		return nil
	}
	h := parseHeader(msg)
	switch h.op {
	case opForget, opBatchForget:
		c.ps.HandleRequest([][]byte{msg}, nil)
		return nil
	case opInterrupt:
		if len(msg) >= interruptedAt+8 && !c.interrupt(binary.NativeEndian.Uint64(msg[interruptedAt:])) {
			// Not here yet: another worker is about to take it.
			// The kernel sends the interrupt again.
			to.Send(errorReply(h.unique, syscall.EAGAIN))
		}
		return nil
	}
	if req := c.takeRequest(h, to, msg); c.admit(req) {
		return req
	}
	return nil
}

// Run implements fusetransport.Job. It goes on with parked requests while there are any.
func (r *request) Run() {
	c := r.call.conn
	for req := r; req != nil; req = c.finish(req) {
		c.run(req)
	}
}

// Nodes implements fusetransport.Handler.
func (c *conn) Nodes() []uint64 {
	const each = 16
	nodes := []uint64{rootNode}
	c.mu.Lock()
	for _, req := range c.calls {
		if nodes = append(nodes, req.node); len(nodes) > each {
			break
		}
	}
	c.mu.Unlock()
	return append(nodes, c.nodes.someFiles(each)...)
}

// takeRequest copies a message out of the read buffer, so that a waiting
// request holds no more memory than it needs. The data of a WRITE gets a
// buffer of its own: it is handed to the Backend for good.
func (c *conn) takeRequest(h header, to fusetransport.Replier, msg []byte) *request {
	req := &request{header: h, to: to, cancel: make(chan struct{}), start: time.Now()}
	req.call = Call{
		cancel: req.cancel, unique: h.unique &^ resent, led: c.led, counts: c.stats.op(h.op),
		loose: h.op == opRead, thread: h.pid, conn: c,
	}
	if (h.op == opRename || h.op == opRename2) && len(msg) >= renameDirAt+8 {
		req.dir = binary.NativeEndian.Uint64(msg[renameDirAt:])
	}
	head, data := msg, []byte(nil)
	if h.op == opWrite && len(msg) >= writeInBytes {
		req.writeback = uint32At(msg, writeFlagsAt)&fuse.WRITE_CACHE != 0
		head, data = msg[:writeInBytes], c.copier.Copy(h.node, binary.NativeEndian.Uint64(msg[writeOffAt:]), msg[writeInBytes:])
	}
	if len(head) <= smallBuf {
		req.pooled = smallBufs.Get().(*[smallBuf]byte)
		head = req.pooled[:copy(req.pooled[:], head)]
	} else {
		head = slices.Clone(head)
	}
	req.in = [][]byte{head}
	if data != nil {
		req.in = append(req.in, data)
	}
	return req
}

// changeOf recognises the requests during which the kernel may hold pages of a
// file locked while they wait for the servers.
func (c *conn) changeOf(req *request) *change {
	e, in := binary.NativeEndian, req.in[0]
	switch {
	case req.op == opWrite && len(in) >= writeInBytes:
		if e.Uint64(in[writeHandleAt:])&handleDirect != 0 && uint32At(in, writeFlagsAt)&fuse.WRITE_CACHE == 0 {
			// Direct I/O: the kernel gave up its pages of the range before it
			// sent the request, and has none locked. What an invalidation waits
			// for is a READ, whose bytes it must not let pass.
			return nil
		}
		return &change{ino: c.ino(req.node), span: pages(e.Uint64(in[writeOffAt:]), uint64(e.Uint32(in[writeSizeAt:])))}
	case req.op == opSetAttr && uint32At(in, setAttrValidAt)&setAttrSize != 0:
		return &change{ino: c.ino(req.node), span: span{0, endless}, all: true}
	}
	return nil
}

// admit registers a request. It reports whether the caller shall run it now;
// otherwise it is parked.
func (c *conn) admit(req *request) bool {
	if req.change = c.changeOf(req); req.change != nil {
		c.led.enter(req.change)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dead {
		return false // the kernel has answered it
	}
	c.calls[req.unique] = req
	req.call.probe = c.probes[req.pid]
	if req.takesSlot() && c.running >= c.maxRunning && !req.call.probe { // one that runs waits for it
		req.parked = true
		c.parked = append(c.parked, req)
		return false
	}
	if req.takesSlot() {
		c.running++
	}
	if !req.to.Deferrable() {
		c.missed.watch(c.checkMissedInterrupts)
	}
	return true
}

// finish ends a request. The caller runs the request returned, if any.
func (c *conn) finish(req *request) (next *request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.calls[req.unique] == req {
		delete(c.calls, req.unique)
	}
	if req.watched != nil {
		close(req.watched)
	}
	if req.takesSlot() && len(c.parked) > 0 && c.running <= c.maxRunning {
		next = c.parked[0]
		next.parked = false
		c.parked = slices.Delete(c.parked, 0, 1)
		return next
	}
	if req.takesSlot() {
		c.running--
	}
	return nil
}

// call returns what the Backend is given of a request.
func (c *conn) call(unique uint64) *Call {
	c.mu.Lock()
	defer c.mu.Unlock()
	if req := c.calls[unique]; req != nil {
		return &req.call
	}
	return &Call{led: c.led} // abandoned: nobody gets the answer
}

// run executes a request and writes its reply.
func (c *conn) run(req *request) {
	out, put := req.to.Buffer(replyRoom(req.op, req.in[0]))
	defer put()
	defer c.settled(req)
	if req.node&standInBit != 0 {
		req.to.Send(c.standIns.sendBack(req.header))
		return
	}
	if req.unique&resent != 0 && c.saved != nil && c.redelivered(req) {
		return
	}
	n, st := c.ps.HandleRequest(req.in, [][]byte{out})
	reply := out[:n]
	if n == 0 {
		if st.Ok() {
			return // no reply wanted
		}
		reply = errorReply(req.unique, syscall.Errno(st))
	}
	c.led.censor(&req.call, req.header, req.in[0], reply, c.ino)
	if r, ok := req.call.op.(core.ReadFile); ok && req.op == opRead {
		c.led.distrust(&req.call, r)
	}
	if req.op == opReadDirPlus {
		c.epochs.list(listing{req.node, req.pid})
	}
	g := parseGift(req.header, req.call.op, reply)
	c.nodes.add(g)
	if g.opened != 0 {
		c.saved.put(handleKey(handleOf(req.unique)), g.opened)
		if req.counted {
			c.takeBack(gift{opened: g.opened})
		}
	}
	c.markDatabases(&req.call)
	if g.opened != 0 {
		both := uint32At(req.in[0], inHeaderBytes)&syscall.O_ACCMODE == syscall.O_RDWR // the flags of OPEN and CREATE
		c.nodes.update(g.opened, func(n *node) { n.mappable, n.opener = n.mappable || both, req.pid })
	}
	if len(g.nodes) > 0 {
		for a := range shown(req.call.op, &core.Answer{Result: req.call.result}) {
			c.nodes.update(uint64(a.Ino), func(n *node) { n.view.give(a) })
		}
	}
	c.outdated.flush(c.forgetAttrs)
	if !req.to.Send(reply) {
		c.saved.remove(handleKey(handleOf(req.unique)))
		c.takeBack(g)
	}
}

// settled follows the writing of a reply: invalidations may pass it now, and
// what it left in the kernel without a lease is dropped.
func (c *conn) settled(req *request) {
	if req.pooled != nil {
		smallBufs.Put(req.pooled)
		req.pooled = nil
	}
	if d := c.led.written(&req.call); d != nil {
		c.release(d.ino, d)
	}
	for _, fn := range req.call.after {
		fn()
	}
	c.withdraw(req)
	req.call.counts.took(time.Since(req.start))
}

// withdraw ends the change that a request was.
func (c *conn) withdraw(req *request) {
	if ch := req.change; ch != nil {
		req.change = nil
		c.release(ch.ino, c.led.leave(ch)...)
	}
}

// takeBack returns what a reply would have given.
func (c *conn) takeBack(g gift) {
	for _, r := range g.nodes {
		c.forget(r.node, 1)
	}
	if g.opened != 0 {
		c.nodes.close(g.opened)
		c.backend.CloseFile(c.ino(g.opened))
	}
}

// forget takes references back that a reply has given.
func (c *conn) forget(node, n uint64) {
	if node&standInBit != 0 {
		c.standIns.forget(node)
	} else if n = c.nodes.forget(node, n); n > 0 {
		c.backend.Forget(c.ino(node), n)
	}
	if c.saved != nil && c.nodes.get(node).inherited {
		c.verifyLater(node)
	}
}

func (c *conn) isDead() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.dead
}

// Ended implements fusetransport.Handler. It lets every request go.
func (c *conn) Ended(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dead {
		return
	}
	c.dead = true
	close(c.gone)
	c.dev.Stop()
	if !errors.Is(err, syscall.ENODEV) && !errors.Is(err, syscall.ECONNABORTED) {
		c.log.Error("fuse: cannot read requests", "err", err)
	}
	for _, req := range c.calls {
		c.cancelLocked(req) // ends the watchers of parked ones too
	}
	for _, req := range c.parked {
		delete(c.calls, req.unique)
	}
	c.parked = nil
}

// cancelLocked closes the request's cancel channel once.
func (c *conn) cancelLocked(req *request) {
	if !req.canceled {
		req.canceled = true
		close(req.cancel)
	}
}

// settle waits for the workers to go and gives back to the Backend everything
// that the kernel still held.
func (c *conn) settle() error {
	c.dev.Wait()
	c.watchers.Wait()
	c.notes.Wait()
	for id, n := range c.nodes.drain() {
		for range n.opens {
			c.backend.CloseFile(c.ino(id))
		}
		if n.lookups > n.lent {
			c.backend.Forget(c.ino(id), n.lookups-n.lent)
		}
	}
	if c.saved != nil {
		return errors.Join(c.dev.Close(), c.saved.store.Close())
	}
	return c.dev.Close()
}
