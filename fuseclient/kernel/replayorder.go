//go:build linux

package kernel

import (
	"maps"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/replay"
)

// eventOrder delays a watching program's own change until the earlier changes of other mounts have been replayed.
// watchman, for example, creates a file and takes that event to mean that it has all earlier events.
//
// A request that changes a name cannot wait, because it holds the directory's lock, which the replay needs. It is answered
// with ESTALE, so the kernel restarts the system call. The thread then waits in its permission check of the directory,
// a GETATTR for which it holds no lock.
//
// A nil eventOrder delays nothing.
type eventOrder struct {
	c       *conn
	rounds  *replay.Rounds
	awaited atomic.Int32 // the length of checks

	tookOverAt coarseTime // from a daemon that knew of watches; otherwise 0

	mu        sync.Mutex            // guards the fields below; a leaf
	checks    map[uint32]dirCheck   // by thread
	restarted map[uint32]systemCall // the kernel restarts a call only once
	waiting   map[uint32]eventEnd   // by thread
	raising   eventEnd              // nil between events
	movers    map[caller]movingCall // see replaymoves.go
}

// eventEnd is closed when the replay has raised an event. A thread that waits for nil waits for a whole round.
type eventEnd chan struct{}

// dirCheck is the permission check in which a restarted call is to wait.
type dirCheck struct {
	dir   uint64
	since coarseTime
	until eventEnd
}

func newEventOrder(c *conn, rounds *replay.Rounds) *eventOrder {
	return &eventOrder{
		c: c, rounds: rounds,
		checks: map[uint32]dirCheck{}, restarted: map[uint32]systemCall{}, waiting: map[uint32]eventEnd{},
		movers: map[caller]movingCall{},
	}
}

// admit is called before a request runs, and may wait. It returns false if the request must be answered with ESTALE.
func (o *eventOrder) admit(req *request) bool {
	if o == nil {
		return true
	}
	o.inheritRestart(req)
	switch req.op {
	case opCreate, opMkdir, opSymlink, opLink, opUnlink, opRmdir, opRename, opRename2: // bind(2) would not repeat its MKNOD
		if o.isOrdered(req, req.dir) {
			return !o.restart(req)
		}
		o.forgetRestart(req.pid) // the watches may have changed since the call's first attempt
	case opOpen:
		writes := uint32At(req.in[0], inHeaderBytes)&syscall.O_ACCMODE != syscall.O_RDONLY
		if writes && o.isOrdered(req, o.c.nodes.get(req.node).parent) {
			o.await(req, nil)
		}
	case opGetAttr, opStatx:
		if check, found := o.takeCheck(req); found {
			o.await(req, check.until)
		}
	}
	return true
}

// isOrdered reports whether a watching program has made a request whose inode or other directory may be watched.
// An earlier daemon may have executed or restarted a request that is sent again, and overlayfs makes several changes in one call.
func (o *eventOrder) isOrdered(req *request, dir uint64) bool {
	w := o.c.events.watches.Watches()
	return w.Any() && (w.MayInclude(uint64(o.c.ino(req.node))) || w.MayInclude(uint64(o.c.ino(dir)))) && w.HeldBy(req.pid) &&
		req.unique&resentBit == 0 && o.c.entriesExpireAt.Load() == nil
}

// restart reports whether a request's system call is to be restarted, and prepares its permission check.
func (o *eventOrder) restart(req *request) bool {
	call, seen := caller(req.pid).systemCall()
	following := o.rounds.Following()
	o.mu.Lock()
	last, again := o.restarted[req.pid]
	again = again && (last == call || !seen || last == systemCall{})
	restart := following && !again
	delete(o.restarted, req.pid)
	if restart {
		o.checks[req.pid] = dirCheck{dir: req.node, since: coarseNow()}
		o.awaited.Store(int32(len(o.checks)))
	}
	o.mu.Unlock()
	if restart {
		o.c.invalAttrs(o.c.ino(req.node))
	}
	return restart
}

// noteRestart is called before a thread is answered with ESTALE for any reason.
func (o *eventOrder) noteRestart(thread uint32) {
	if o == nil || !o.c.events.watches.Watches().HeldBy(thread) {
		return
	}
	call, _ := caller(thread).systemCall() // an unknown call matches the thread's next change
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.restarted, func(other uint32, _ systemCall) bool { return unix.Kill(int(other), 0) == unix.ESRCH })
	o.restarted[thread] = call
}

// inheritRestart counts a call as restarted if it may have begun under the previous daemon. A second ESTALE would reach the program.
func (o *eventOrder) inheritRestart(req *request) {
	if !o.tookOverAt.within(applyTime) || req.pid == 0 || req.op == opRead || req.op == opWrite { // no thread need wait for those
		return
	}
	o.mu.Lock()
	_, noted := o.restarted[req.pid]
	o.mu.Unlock()
	if noted {
		return
	}
	call, _ := caller(req.pid).systemCall()
	o.mu.Lock()
	defer o.mu.Unlock()
	o.restarted[req.pid] = call
}

func (o *eventOrder) forgetRestart(thread uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.restarted, thread)
}

// takeCheck reports whether a GETATTR is the permission check of a restarted call.
func (o *eventOrder) takeCheck(req *request) (check dirCheck, found bool) {
	if o.awaited.Load() == 0 {
		return check, false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	check = o.checks[req.pid]
	if found = check.dir == req.node; found {
		delete(o.checks, req.pid)
	}
	maps.DeleteFunc(o.checks, func(_ uint32, check dirCheck) bool { return !check.since.within(replay.RoundTimeout) }) // the call has failed
	o.awaited.Store(int32(len(o.checks)))
	return check, found
}

// trimTimeouts keeps a reply from caching the attributes that a restarted call must ask for.
func (o *eventOrder) trimTimeouts(req *request, reply []byte) {
	if o == nil || o.awaited.Load() == 0 {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	eachCacheItem(req.header, req.in[0], reply, func(item cacheItem) {
		for _, check := range o.checks {
			if check.dir == item.node {
				item.attr.shorten(maxCacheTimeout)
			}
		}
	})
}

// await waits for the end of an event, or with nil for a round of the follower that begins after this call.
func (o *eventOrder) await(req *request, until eventEnd) {
	o.mu.Lock()
	o.waiting[req.pid] = until
	o.mu.Unlock()

	req.call.Waits()
	if until == nil {
		o.rounds.Await(req.cancel)
	} else {
		until.await(req.cancel)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.waiting, req.pid)
}

// isWaiting reports whether a thread waits for the replay, which must then not wait for the thread.
func (o *eventOrder) isWaiting(thread uint32) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	until, found := o.waiting[thread]
	return found && (until == nil || until == o.raising)
}
