//go:build linux

package kernel

import (
	"iter"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// attrInvalQueue holds the inodes whose cached attributes must be invalidated
// before the kernel gets another reply. There are two reasons. Linux applies a
// change by this mount only when the calling thread runs again, which may be
// long after other threads have seen the change in their replies; until then
// stat(2) shows the old attributes. And a change of entries does not give the
// directory's attributes a new version, so an earlier reply could restore the
// old ones. INVAL_INODE solves both, and without a page range it never blocks.
//
// For a directory it costs an extra GETATTR at the next permission check. So it
// is deferred while only one thread works in the directory: other threads
// cannot see the change until they fetch the directory's attributes or the
// change reaches the servers.
type attrInvalQueue struct {
	// flushMu is held while the kernel is notified, so that no reply overtakes
	// the invalidation. It is taken before mu.
	flushMu sync.Mutex
	pending atomic.Int64 // added and not yet invalidated

	mu       sync.Mutex // guards the fields below; a leaf
	inos     []meta.Ino
	deferred map[meta.Ino]uint32 // deferred directories, and the thread that changed each
}

func (o *attrInvalQueue) add(ino meta.Ino) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.inos = append(o.inos, ino)
	o.pending.Add(1)
}

// deferDir defers the invalidation of a directory whose attributes were given
// only to the thread that changed it.
func (o *attrInvalQueue) deferDir(dir meta.Ino, thread uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.deferred == nil {
		o.deferred = map[meta.Ino]uint32{}
	}
	o.deferred[dir] = thread
}

// onDirShown is called when a directory's attributes are given to a thread. A
// deferred invalidation is queued if another thread made the change.
func (o *attrInvalQueue) onDirShown(dir meta.Ino, thread uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if changer, ok := o.deferred[dir]; ok && changer != thread {
		o.inos = append(o.inos, dir)
		o.pending.Add(1)
	}
	delete(o.deferred, dir) // if the same thread asks again, it has applied its change
}

// addDeferred queues all deferred directories, and reports whether there is
// anything to flush.
func (o *attrInvalQueue) addDeferred() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.inos = slices.AppendSeq(o.inos, maps.Keys(o.deferred))
	open := o.pending.Add(int64(len(o.deferred)))
	clear(o.deferred)
	return open > 0
}

// attrReaders records which threads were given an inode's attributes with a
// cache timeout since this mount last changed them. It is a thread id or one of
// the constants.
type attrReaders uint32

const (
	manyReaders attrReaders = 0 // several or unknown; also the id of threads in other pid namespaces
	noReaders   attrReaders = math.MaxUint32
)

func (a attrReaders) with(thread uint32) attrReaders {
	if a == noReaders || a == attrReaders(thread) {
		return attrReaders(thread)
	}
	return manyReaders
}

// flush returns once every inode added before it has been invalidated, by this
// call or a concurrent one.
func (o *attrInvalQueue) flush(invalidate func(meta.Ino)) {
	if o.pending.Load() == 0 {
		return
	}
	o.flushMu.Lock()
	defer o.flushMu.Unlock()
	o.mu.Lock()
	inos := o.inos
	o.inos = nil
	o.mu.Unlock()
	for _, ino := range inos {
		invalidate(ino)
	}
	o.pending.Add(-int64(len(inos)))
}

// invalAttrs invalidates an inode's attributes. The kernel also discards the
// attributes in replies to requests that it has already started.
func (c *conn) invalAttrs(ino meta.Ino) { c.notify(invalInodeMessage(c.node(ino), nil)) }

// observe tracks the effect of an answer on the kernel's inodes. It is called
// in answer order and does not block.
func (c *conn) observe(call *Call, a *core.Answer) {
	if a.Err != nil {
		return
	}
	parents, object := changedInodes(call.op, a)
	c.queueAttrInval(object, 0)
	for _, ino := range a.Stale {
		c.queueAttrInval(ino, 0)
	}
	c.observeNames(call, a)
	var onlyThread uint32
	if a.Local {
		onlyThread = call.thread
	}
	for _, dir := range parents {
		c.queueAttrInval(dir, onlyThread)
	}
	c.observeData(call, a)
	for attr, timeout := range replyAttrs(call.op, a) {
		n := c.nodes.update(c.node(attr.Ino), func(n *node) {
			if timeout > 0 {
				n.attrReaders = n.attrReaders.with(call.thread)
			}
			if attr.IsDir() {
				n.noteDirAttr(attr, timeout > 0)
			}
			n.noteShownTo(call.thread)
			n.view.noteThreadReturned(call.thread)
			call.outOfOrder = n.view.noteAnswer(attr, call)
		})
		if attr.IsDir() {
			c.attrInvals.onDirShown(attr.Ino, call.thread)
		}
		if attr.IsDir() && timeout > 0 {
			c.newNames.noteCached(attr.Ino)
		}
		// Make the kernel discard the reply if it is out of order, if a pending
		// change by this mount would undo it, or if its larger size would
		// expose the zero padding of a stale last page.
		if v := n.view; call.outOfOrder || v.probeMustWait() ||
			v.mayBeTooSmall() && !v.accessMayBeStale() && c.sequencer.hasDrops(attr.Ino) {
			c.attrInvals.add(attr.Ino)
		}
	}
}

// observeNames tracks the mutations whose replies carry no attributes.
func (c *conn) observeNames(call *Call, a *core.Answer) {
	switch op := call.op.(type) {
	case *meta.Rename:
		c.renamed.add(dentryID(c.node(op.OldParent), op.OldName))
		if op.Flags&meta.RenameExchange != 0 {
			c.renamed.add(dentryID(c.node(op.NewParent), op.NewName))
		}
	case *meta.Unlink:
	default:
		return
	}
	if r, ok := a.Result.(*meta.AttrResult); ok { // do not mistake the new ctime for another mount's change
		c.nodes.update(c.node(r.Attr.Ino), func(n *node) { n.view.ctime = max(n.view.ctime, r.Attr.Ctime) })
	}
}

// queueAttrInval queues the invalidation of an inode's attributes if the kernel
// may have them cached. It is deferred if only onlyThread was given them. An
// ino or onlyThread of 0 means none.
func (c *conn) queueAttrInval(ino meta.Ino, onlyThread uint32) {
	if ino == 0 {
		return
	}
	readers := manyReaders
	c.nodes.update(c.node(ino), func(n *node) { readers, n.attrReaders = n.attrReaders, noReaders })
	switch {
	case readers == noReaders:
	case readers != manyReaders && readers == attrReaders(onlyThread):
		c.attrInvals.deferDir(ino, onlyThread)
	default:
		c.attrInvals.add(ino)
	}
}

// replyAttrs yields the attributes in the reply to an operation, each with its
// cache timeout.
func replyAttrs(op any, a *core.Answer) iter.Seq2[*meta.Attr, core.Time] {
	return func(yield func(*meta.Attr, core.Time) bool) {
		switch r := a.Result.(type) {
		case *meta.AttrResult:
			switch op.(type) {
			case *meta.GetAttr, core.GetAccess, *meta.SetAttr:
				yield(&r.Attr, a.Cache.Attr)
			}
		case *meta.EntryResult:
			yield(&r.Attr, a.Cache.Attr)
		case *meta.DirResult:
			for i := 0; r.Plus && i < len(r.Entries); i++ {
				var timeout core.Time
				if i < len(a.Lives) {
					timeout = a.Lives[i].Attr
				}
				if !yield(&r.Entries[i].Attr, timeout) {
					return
				}
			}
		}
	}
}

// changedInodes returns the inodes whose attributes an operation changed: the
// directories whose entries changed, and one other object. 0 means none. Inodes
// that only gain or lose a link are left to the kernel, which updates the link
// count together with the entry, unless the answer lists them as Stale.
// Invalidating them shows the new count early.
func changedInodes(op any, a *core.Answer) (parents [2]meta.Ino, object meta.Ino) {
	switch op := op.(type) {
	case core.WriteFile:
		object = op.Ino
	case *meta.Rename:
		parents = [2]meta.Ino{op.OldParent, op.NewParent}
		if r, ok := a.Result.(*meta.AttrResult); ok {
			object = r.Attr.Ino
		}
	case meta.Op:
		if op.Kind().IsRead() {
			break
		}
		if desc := meta.Describe(op); len(desc.Names) > 0 {
			parents[0] = desc.Names[0].Dir
		} else if len(desc.Inodes) > 0 {
			object = desc.Inodes[0]
		}
	}
	return parents, object
}
