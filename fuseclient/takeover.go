package fuseclient

import (
	"errors"
	"sync"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/journal"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Names of the items that the keeper stores for a client.
const (
	keptClient  = "client"
	keptJournal = "journal"
	keptSession = "session"
)

// resendWait is how long answers are kept for requests that the kernel may deliver again.
const resendWait = 30 * time.Second

// savedClient is the part of a client's state that rarely changes.
type savedClient struct {
	Token      string
	Root       meta.Attr
	Generation uint64
	ReadOnly   bool `json:",omitempty"` // the session is, whatever the mount has asked for
}

// HeldToken returns the token of the session that a previous daemon left at the
// keeper (Config.Holder), or "".
func HeldToken(scope *keeper.Scope) (string, error) {
	previous, err := keeper.Load[savedClient](scope, keptClient)
	if previous == nil {
		return "", err
	}
	return previous.Token, err
}

// takeover is the state of a client that continues a previous daemon's session.
type takeover struct {
	contents *journal.Contents // until TakeOver
	flushed  chan struct{}     // closed when the inherited log is durable, or lost

	mu      sync.Mutex // guards pending; leaf
	pending map[requestKey]inheritedRequest
}

type requestKey struct {
	unique uint64
	kind   meta.OpKind
}

// inheritedRequest was executed, or sent to the servers, by the previous daemon.
type inheritedRequest struct {
	id      core.ReqID // 0 if it was answered
	request *journal.Request
	answer  chan core.Answer
}

// openJournal returns what a previous client left, if anything.
func (r *runner) openJournal(scope *keeper.Scope) (*journal.Contents, error) {
	store, err := scope.Store(keptJournal, journal.Version, r.log)
	if err != nil {
		return nil, err
	}
	j, contents, err := journal.Open(store, &r.buffers)
	if err != nil {
		return nil, errors.Join(err, store.Close())
	}
	r.journal = j
	return contents, nil
}

// save stores the savedClient at the keeper. It is called after Open and, under
// the runner's lock, when the token or the root changes.
func (c *Client) save() error {
	return keeper.Save(c.scope, keptClient, savedClient{Token: c.auth.token, Root: c.Root(), Generation: c.generation, ReadOnly: c.mode == meta.ReadOnly})
}

// Inherited reports whether Open found a previous daemon's session in Config.Holder.
// The client then does nothing until TakeOver.
func (c *Client) Inherited() bool { return c.generation > 0 }

// Generation returns how many daemons have had the session before this one.
func (c *Client) Generation() uint64 { return c.generation }

// TakeOver continues the inherited session. It implements kernel.Successor. Without a
// connection to take over, inodes is nil, and the session's file locks are released.
// Operations wait until the previous daemon's buffered changes are durable.
func (c *Client) TakeOver(inodes []core.KernelInode) {
	r, t := c.run, c.run.takeover.Load()
	if inodes == nil {
		r.journal.DropLocks(t.contents)
	}
	in := t.contents.Inherit
	in.Root, in.Generation, in.Kernel = c.RootIno(), c.generation, inodes
	r.mu.Lock()
	t.mu.Lock()
	for _, a := range t.contents.Answers {
		p := inheritedRequest{request: a.Request, answer: make(chan core.Answer, 1)}
		p.answer <- core.Answer{Result: a.Result}
		t.pending[requestKey{a.Request.Unique, a.Request.Kind}] = p
		if entry, ok := a.Result.(*meta.EntryResult); ok {
			in.Kernel = append(in.Kernel, core.KernelInode{Ino: entry.Attr.Ino, Lookups: 1})
		}
	}
	for _, request := range t.contents.OpRequests {
		r.lastReq++
		p := inheritedRequest{r.lastReq, request, make(chan core.Answer, 1)}
		r.waiting[p.id] = waiter{answer: p.answer, request: request}
		key := requestKey{unique: ^uint64(p.id)} // matches no request
		if request != nil {
			key = requestKey{request.Unique, request.Kind}
		}
		t.pending[key] = p
	}
	t.mu.Unlock()
	t.contents = nil
	r.log.Info("taking over the previous daemon's session", "operations", len(in.Log)+len(in.Ops), "writes", len(in.Writes), "locks", len(in.Locks))
	r.sentMessages.Inherit()
	r.stepLocked(in)
	r.mu.Unlock()
	r.spawn(func() { r.finishTakeover(t) })
}

// finishTakeover unblocks operations once the inherited changes are durable,
// and later drops the answers that were never claimed.
func (r *runner) finishTakeover(t *takeover) {
	drained := r.drain()
	r.execute(nil, core.SyncAll{}) // a loss is reported to the files' users, and by Lost
	drained()
	if r.writeLog.c != nil && r.data.currentMap().ClusterVersion >= meta.GateMountWriteLogs {
		r.mu.Lock()
		r.writeLog.maintainLocked(true)
		r.mu.Unlock()
	}
	close(t.flushed)
	timer := r.clock.NewTimer(resendWait)
	defer timer.Stop()
	select {
	case <-timer.C():
	case <-r.ctx.Done():
		return
	}
	t.mu.Lock()
	unclaimed := t.pending
	t.pending = nil
	t.mu.Unlock()
	r.takeover.Store(nil)
	for _, p := range unclaimed {
		if entry, ok := (<-p.answer).Result.(*meta.EntryResult); ok {
			r.step(core.Forget{Ino: entry.Attr.Ino, N: 1})
		}
		if p.request != nil {
			r.journal.Forget(p.request)
		}
	}
}

// awaitTakeover is called before an operation. If done is set, a is its answer:
// the previous daemon has executed it, or the caller has given up.
func (r *runner) awaitTakeover(t *takeover, call *kernel.Call, op any) (a core.Answer, done bool) {
	select {
	case <-t.flushed:
	default:
		call.Blocks()
		select {
		case <-t.flushed:
		case <-call.Cancel():
			return core.Answer{Err: errs.E("request", errs.Interrupted, "", nil)}, true
		}
	}
	kind, changes := journal.KindOf(op)
	key := requestKey{call.Unique(), kind}
	t.mu.Lock()
	p, ok := t.pending[key]
	if ok = ok && changes; ok {
		delete(t.pending, key)
	}
	t.mu.Unlock()
	if !ok {
		return a, false
	}
	call.Blocks()
	a = r.await(call, p.id, p.answer)
	a.Cache = core.Cache{} // an invalidation may have superseded it
	r.mu.Lock()
	defer r.mu.Unlock()
	call.WhenWritten(func() { r.journal.Forget(p.request) })
	call.Answered(&a, false)
	return a, true
}
