//go:build linux

package kernel

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/maphash"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/replay"
	"agentdrive/fuseclient/internal/sharedpages"
	"agentdrive/internal/fusetransport"
	"agentdrive/metaserver/meta"
)

// request is one request read from the device.
type request struct {
	header
	to     fusetransport.Replier
	in     [][]byte        // the message: header and, for WRITE, data
	parts  [2][]byte       // the memory of in
	pooled *[smallBuf]byte // buffer of in[0] to return to the pool, or nil
	cancel chan struct{}   // closed when the caller stops waiting
	call   Call
	locker *pageLocker // set for a WRITE or truncation that may lock pages
	dir    uint64      // the new parent of a RENAME
	dentry uint64      // that of a LOOKUP
	start  time.Time

	freeData      func() // frees in[1], or is nil
	handleCounted bool   // the previous daemon has counted the handle that it opens

	// Guarded by conn.mu.
	canceled  bool
	parked    bool
	watchDone chan struct{} // made by watchSignals; closed when the request ends
}

// takesSlot reports whether the request counts against MaxRunning. A
// lock request does not, because enough of them would keep out the unlock that
// they wait for.
func (r *request) takesSlot() bool { return r.op != opSetLock && r.op != opSetLockWait }

// Origin implements fusetransport.Job. Large requests run in parallel.
func (r *request) Origin() (thread uint32, quick bool) {
	// READ has its size at the same offset.
	return r.pid, r.op != opRead && r.op != opWrite || uint32At(r.in[0], writeSizeAt) <= 128<<10
}

// conn runs the requests of one FUSE connection. It implements fusetransport.Handler.
type conn struct {
	dev             *fusetransport.Conn
	ps              *fuse.ProtocolServer
	backend         Backend
	fixedRoot       meta.Ino // see root
	self            selfAccess
	ids             idMap
	noDevices       bool // device nodes report device 0
	nodes           nodeTable
	attrInvals      attrInvalQueue
	resizes         resizeTable
	aliases         *aliasTable
	newNames        newNames
	moves           movedDirs
	renamed         renamedEntries
	probeSlots      chan struct{} // semaphore of the running probes
	warnUnprobed    sync.Once     // warns that a probe failed
	sequencer       *sequencer
	locks           lockOwners
	writers         writeHandles
	openDirs        openDirs
	guards          dbGuards
	invalidations   atomic.Uint32 // calls of Invalidate
	twins           pageTwins
	lowAppends      lowAppends
	saved           *savedStore
	stats           *connStats
	epochs          epochs
	holds           *holdTable
	nested          nestedMounts
	hasEpoch        bool                      // the kernel supports FUSE_NOTIFY_INC_EPOCH
	noEntryCache    bool                      // entries get no cache timeout
	entriesExpireAt atomic.Pointer[time.Time] // see noteOverlay; nil without overlayfs
	events          *events
	sharer          *sharedpages.Sharer

	revalidations revalidations
	// listingWait is the constant of that name; tests that starve a thread
	// raise it.
	listingWait time.Duration
	// directWrites makes writable handles bypass the page cache.
	directWrites bool
	directMaps   bool // handles that bypass it can still be mapped
	log          *slog.Logger
	maxRunning   int
	watchers     sync.WaitGroup // goroutines of watchSignals
	notifiers    sync.WaitGroup // goroutines that write notifications
	ended        chan struct{}  // closed when dead is set

	mu           sync.Mutex // guards the fields below; a leaf
	running      int
	parked       []*request          // read but not started, in order of arrival
	calls        map[uint64]*request // running and parked, by unique
	probeThreads map[uint32]bool     // threads of this process that run a probe
	dead         bool                // the connection has ended or is being ended
}

// smallBuf holds any request but WRITE and large SETXATTR.
const smallBuf = 4096 + 512

var smallBufs = sync.Pool{New: func() any { return new([smallBuf]byte) }}

func newConn(dev *fusetransport.Conn, b Backend, cfg Config) *conn {
	c := &conn{
		dev:          dev,
		backend:      b,
		fixedRoot:    cfg.Root,
		ids:          idMap{cfg.RootUID, cfg.RootGID},
		log:          cfg.Logger,
		maxRunning:   cfg.MaxRunning,
		nodes:        nodeTable{m: map[uint64]*node{}, entries: map[uint64]uint64{}, open: map[uint64]bool{}, indexNames: map[uint64]string{}},
		sequencer:    newSequencer(),
		holds:        newHolds(),
		stats:        newConnStats(cfg.Metrics),
		ended:        make(chan struct{}),
		listingWait:  listingWait,
		calls:        make(map[uint64]*request),
		aliases:      newAliasTable(),
		guards:       dbGuards{files: map[meta.Ino]*dbGuard{}, inherited: map[meta.Ino]*core.Database{}},
		probeThreads: map[uint32]bool{},
		probeSlots:   make(chan struct{}, maxProbes),
		resizes:      resizeTable{m: map[meta.Ino]resize{}},
	}
	c.events = &events{c: c, gaps: replay.Gaps{Log: cfg.Logger, Dir: cfg.Dir}}
	return c
}

// ino maps a node id to its inode.
func (c *conn) ino(node uint64) meta.Ino {
	if node == rootNode {
		return c.root()
	}
	return meta.Ino(node)
}

// node maps an inode to its node id.
func (c *conn) node(ino meta.Ino) uint64 {
	if ino == c.root() {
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
	if c.events.acceptReplay(h, msg, to) {
		return nil
	}
	switch h.op {
	case opForget, opBatchForget:
		c.ps.HandleRequest([][]byte{msg}, nil)
		return nil
	case opNotifyReply: // see awaitWriteback
		return nil
	case opInterrupt:
		if len(msg) >= interruptedAt+8 && !c.interrupt(binary.NativeEndian.Uint64(msg[interruptedAt:])) {
			// The request is not registered yet: another worker has just read
			// it. EAGAIN makes the kernel send the interrupt again.
			to.Send(errorReply(h.unique, syscall.EAGAIN))
		}
		return nil
	case opFlush:
		if c.flushHasNoWork(msg) {
			c.answerEmptyFlush(h, to)
			return nil
		}
	}
	if req := c.newRequest(h, to, msg); c.admit(req) {
		return req
	}
	return nil
}

// flushHasNoWork reports whether a FLUSH is for a read-only handle, which has no data to flush and no
// error to collect, on a mount without locks. A snapshot must answer ENOSYS instead.
func (c *conn) flushHasNoWork(msg []byte) bool {
	return len(msg) >= flushHandleAt+8 && binary.NativeEndian.Uint64(msg[flushHandleAt:])&syscall.O_ACCMODE == syscall.O_RDONLY &&
		c.locks.empty() && !isSnapshot(c.backend)
}

// answerEmptyFlush answers such a FLUSH without registering it. These are a third of the requests
// of a program that reads cached files.
func (c *conn) answerEmptyFlush(h header, to fusetransport.Replier) {
	start := time.Now()
	c.newNames.takeWalk(h.pid) // every request ends the thread's walk
	to.Send(errorReply(h.unique, 0))
	c.stats.op(opFlush).observe(time.Since(start))
}

// Run implements fusetransport.Job. Afterwards it runs parked requests as long
// as there are any.
func (r *request) Run() {
	c := r.call.conn
	for req := r; req != nil; req = c.finish(req) {
		c.run(req)
	}
}

// newRequest copies a message out of the read buffer, so that a waiting request
// holds no more memory than it needs. The data of a WRITE is valid until the reply.
func (c *conn) newRequest(h header, to fusetransport.Replier, msg []byte) *request {
	req := &request{header: h, to: to, cancel: make(chan struct{}), start: time.Now()}
	req.call = Call{
		cancel: req.cancel, unique: h.unique &^ resentBit, sequencer: c.sequencer, counts: c.stats.op(h.op),
		unordered: h.op == opRead, isRead: h.op == opRead, thread: h.pid, conn: c, walk: c.newNames.takeWalk(h.pid),
	}
	if (h.op == opRename || h.op == opRename2) && len(msg) >= renameDirAt+8 {
		req.dir = binary.NativeEndian.Uint64(msg[renameDirAt:])
	}
	if h.op == opLookup {
		req.dentry = dentryIDFromHash(h.node, maphash.Bytes(dentrySeed, bytes.TrimRight(msg[inHeaderBytes:], "\x00")))
	}
	head, data := msg, []byte(nil)
	if h.op == opWrite && len(msg) >= writeInBytes {
		head = msg[:writeInBytes]
		data, req.freeData = to.Retain(msg[writeInBytes:])
	}
	if len(head) <= smallBuf {
		req.pooled = smallBufs.Get().(*[smallBuf]byte)
		head = req.pooled[:copy(req.pooled[:], head)]
	} else {
		head = slices.Clone(head)
	}
	req.in = append(req.parts[:0], head)
	if data != nil {
		req.in = append(req.in, data)
	}
	return req
}

// pageLockerOf returns a pageLocker if the kernel may keep pages locked while
// this request waits for the servers, and otherwise nil.
func (c *conn) pageLockerOf(req *request) *pageLocker {
	e, in := binary.NativeEndian, req.in[0]
	switch {
	case req.op == opWrite && len(in) >= writeInBytes:
		if e.Uint64(in[writeHandleAt:])&handleDirect != 0 && uint32At(in, writeFlagsAt)&fuse.WRITE_CACHE == 0 {
			// Direct I/O: the kernel dropped its pages of the range before it
			// sent the request, and has none locked. If an invalidation blocks,
			// it is waiting for a READ, whose pages it must not skip.
			return nil
		}
		return &pageLocker{
			ino: c.ino(req.node), span: pageSpan(e.Uint64(in[writeOffAt:]), uint64(e.Uint32(in[writeSizeAt:]))),
		}
	case req.op == opSetAttr && uint32At(in, setAttrValidAt)&setAttrSize != 0:
		return &pageLocker{ino: c.ino(req.node), span: allPages}
	}
	return nil
}

// admit registers a request. It returns true if the caller should run it now,
// and otherwise parks it.
func (c *conn) admit(req *request) bool {
	if req.locker = c.pageLockerOf(req); req.locker != nil {
		c.sequencer.addLocker(req.locker)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dead {
		return false // the kernel has failed the request already
	}
	c.calls[req.unique] = req
	req.call.isProbe = c.probeThreads[req.pid]
	if req.takesSlot() && c.running >= c.maxRunning && !req.call.isProbe { // a running request waits for the probe
		req.parked = true
		c.parked = append(c.parked, req)
		return false
	}
	if req.takesSlot() {
		c.running++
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
	if req.watchDone != nil {
		close(req.watchDone)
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

// call returns the Call of a request.
func (c *conn) call(unique uint64) *Call {
	c.mu.Lock()
	defer c.mu.Unlock()
	if req := c.calls[unique]; req != nil {
		return &req.call
	}
	return &Call{sequencer: c.sequencer} // abandoned: the answer is discarded
}

// run executes a request and writes its reply.
func (c *conn) run(req *request) {
	out, put := req.to.Buffer(maxReplySize(req.op, req.in[0]))
	defer put()
	defer c.afterReply(req)
	if req.node&aliasBit != 0 {
		c.events.order.noteRestart(req.pid)
		req.to.Send(c.aliases.restartCall(req.header))
		return
	}
	if req.unique&resentBit != 0 && c.saved != nil && c.redelivered(req) {
		return
	}
	n, st := 0, fuse.Status(syscall.ESTALE)
	if c.events.order.admit(req) {
		n, st = c.ps.HandleRequest(req.in, [][]byte{out})
	}
	reply := out[:n]
	if n == 0 {
		if st.Ok() {
			return // the request has no reply
		}
		reply = errorReply(req.unique, syscall.Errno(st))
	}
	if int32(uint32At(reply, 4)) == -int32(syscall.ESTALE) {
		c.newNames.addCaution(caution{thread: req.pid})
		c.events.order.noteRestart(req.pid)
	}
	if c.sharer != nil {
		for a := range replyAttrs(req.call.op, &core.Answer{Result: req.call.result}) {
			c.sharer.SyncSize(a)
		}
	}
	c.events.order.trimTimeouts(req, reply)
	c.sequencer.trimTimeouts(&req.call, req.header, req.in[0], reply, c.ino)
	if r, ok := req.call.op.(core.ReadFile); ok && req.op == opRead {
		c.sequencer.dropIfRaced(&req.call, r)
	}
	if req.op == opReadDirPlus {
		c.epochs.noteListing(listing{req.node, req.pid})
	}
	refs := parseReplyRefs(req.header, req.call.op, reply)
	refs.parent, refs.lookup, refs.thread = req.node, req.op == opLookup, req.pid
	c.noteDepartures(refs)
	c.nodes.addRefs(refs)
	if refs.opened != 0 {
		access := uint32At(req.in[0], inHeaderBytes) & syscall.O_ACCMODE // in the flags of OPEN and CREATE
		c.noteHandle(handleOf(req.unique), refs.opened, access != syscall.O_RDONLY, req.pid)
		c.nodes.update(refs.opened, func(n *node) { n.mappable, n.opener = n.mappable || access == syscall.O_RDWR, req.pid })
		if req.handleCounted {
			c.revokeRefs(replyRefs{opened: refs.opened})
		}
	}
	c.markDatabases(&req.call)
	if len(refs.nodes) > 0 {
		for a := range replyAttrs(req.call.op, &core.Answer{Result: req.call.result}) {
			c.nodes.update(uint64(a.Ino), func(n *node) {
				n.view.noteEntry(a)
				if a.IsDir() && n.listing == nil { // the node did not exist when the answer was observed
					n.noteDirAttr(a, true)
				}
			})
		}
	}
	c.attrInvals.flush(c.invalAttrs)
	if !req.send(reply) {
		c.forgetHandle(handleOf(req.unique))
		c.revokeRefs(refs)
	}
}

// afterReply runs once a reply is written. It unblocks the invalidations that
// waited for it, and schedules the drop of pages that it left without a lease.
func (c *conn) afterReply(req *request) {
	if req.freeData != nil {
		req.freeData()
		req.freeData = nil
	}
	if req.pooled != nil {
		smallBufs.Put(req.pooled)
		req.pooled = nil
	}
	if d := c.sequencer.onWritten(&req.call); d != nil {
		c.scheduleDrops(d.ino, d)
	}
	for _, fn := range req.call.onWritten {
		fn()
	}
	c.endPageLocker(req)
	req.call.counts.observe(time.Since(req.start))
}

// endPageLocker ends the request's pageLocker, and schedules the drops that
// waited for it.
func (c *conn) endPageLocker(req *request) {
	if ch := req.locker; ch != nil {
		req.locker = nil
		c.scheduleDrops(ch.ino, c.sequencer.removeLocker(ch)...)
	}
}

// revokeRefs returns the references of a reply that the kernel did not take.
func (c *conn) revokeRefs(refs replyRefs) {
	for _, r := range refs.nodes {
		c.forget(r.node, 1)
	}
	if refs.opened != 0 {
		c.nodes.closeHandle(refs.opened)
		c.backend.CloseFile(c.ino(refs.opened))
	}
}

// forget releases n lookups of a node.
func (c *conn) forget(node, n uint64) {
	if node&aliasBit != 0 {
		return // an alias has no pin
	}
	if n = c.nodes.forget(node, n); n > 0 {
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

// Ended implements fusetransport.Handler. It cancels every request.
func (c *conn) Ended(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dead {
		return
	}
	c.dead = true
	close(c.ended)
	c.dev.Stop()
	if !errors.Is(err, syscall.ENODEV) && !errors.Is(err, syscall.ECONNABORTED) {
		c.log.Error("fuse: cannot read requests", "err", err)
	}
	for _, req := range c.calls {
		c.cancelLocked(req) // also stops the signal watchers of parked requests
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

// teardown waits for the workers to exit, and returns to the Backend all
// references that the kernel still held.
func (c *conn) teardown() error {
	c.dev.Wait()
	c.sharer.End()
	c.watchers.Wait()
	c.notifiers.Wait()
	for id, n := range c.nodes.drain() {
		for range n.opens {
			c.backend.CloseFile(c.ino(id))
		}
		if n.lookups > n.unpinned {
			c.backend.Forget(c.ino(id), n.lookups-n.unpinned)
		}
	}
	if c.saved != nil {
		return errors.Join(c.dev.Close(), c.saved.store.Close())
	}
	return c.dev.Close()
}
