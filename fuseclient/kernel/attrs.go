package kernel

import (
	"iter"
	"sync"
	"sync/atomic"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// outdated holds inodes whose attributes the kernel must forget before it gets
// another reply.
//
// Linux learns of an own change when the thread that made it runs again, which
// may be long after other threads have seen the change in their replies; until
// then stat(2) shows the attributes from before. And a change of names gives those
// of the directory no new version, so that a reply from before could bring them
// back. INVAL_INODE ends both, and without a range it waits for no request.
type outdated struct {
	// telling is held while the kernel is told, so that no reply passes. It is
	// taken before mu.
	telling sync.Mutex
	open    atomic.Int64 // entered, and not yet told

	mu   sync.Mutex // guards inos; a leaf
	inos []meta.Ino
}

func (o *outdated) add(ino meta.Ino) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.inos = append(o.inos, ino)
	o.open.Add(1)
}

// flush returns when all that was added before is told, by this call or another.
func (o *outdated) flush(tell func(meta.Ino)) {
	if o.open.Load() == 0 {
		return
	}
	o.telling.Lock()
	defer o.telling.Unlock()
	o.mu.Lock()
	inos := o.inos
	o.inos = nil
	o.mu.Unlock()
	for _, ino := range inos {
		tell(ino)
	}
	o.open.Add(-int64(len(inos)))
}

// forgetAttrs makes the kernel forget the attributes of an inode, and discard
// those in replies to requests that it has begun.
func (c *conn) forgetAttrs(ino meta.Ino) { c.tell(invalInodeMessage(c.node(ino), nil)) }

// observe follows what an answer does to the kernel's inodes. It is called in the
// order of the answers, and does not block.
func (c *conn) observe(call *Call, a *core.Answer) {
	if a.Err != nil {
		return
	}
	for _, ino := range changed(call.op, a) {
		if ino != 0 && c.nodes.withdraw(c.node(ino)) {
			c.outdated.add(ino)
		}
	}
	c.observeData(call, a)
	for attr, life := range shown(call.op, a) {
		n := c.nodes.update(c.node(attr.Ino), func(n *node) {
			n.withdrawn = n.withdrawn && life <= 0
			n.file.show(attr, call.op)
		})
		// A larger size would uncover the zeros behind the end of a page that
		// is about to be dropped.
		if n.file.lags() && !n.file.exceeds() && !n.file.misjudges() && c.led.dropping(attr.Ino) {
			c.outdated.add(attr.Ino)
		}
	}
}

// shown yields the attributes that the reply to an operation holds, each with its
// lifetime.
func shown(op any, a *core.Answer) iter.Seq2[*meta.Attr, core.Time] {
	return func(yield func(*meta.Attr, core.Time) bool) {
		switch r := a.Result.(type) {
		case *meta.AttrResult:
			switch op.(type) {
			case *meta.GetAttr, *meta.SetAttr:
				yield(&r.Attr, a.Cache.Attr)
			}
		case *meta.EntryResult:
			yield(&r.Attr, a.Cache.Attr)
		case *meta.DirResult:
			for i := 0; r.Plus && i < len(r.Entries); i++ {
				var life core.Time
				if i < len(a.Lives) {
					life = a.Lives[i].Attr
				}
				if !yield(&r.Entries[i].Attr, life) {
					return
				}
			}
		}
	}
}

// changed lists the inodes whose attributes an operation has changed; 0 is none.
func changed(op any, a *core.Answer) [4]meta.Ino {
	var object meta.Ino
	if r, ok := a.Result.(*meta.AttrResult); ok {
		object = r.Attr.Ino
	}
	switch op := op.(type) {
	case core.WriteFile:
		return [4]meta.Ino{op.Ino}
	case *meta.SetAttr:
		return [4]meta.Ino{op.Ino}
	case *meta.Make:
		return [4]meta.Ino{op.Parent}
	case *meta.Link:
		return [4]meta.Ino{op.Parent, op.Ino}
	case *meta.Unlink:
		return [4]meta.Ino{op.Parent, object}
	case *meta.Rmdir:
		return [4]meta.Ino{op.Parent, object}
	case *meta.Rename:
		return [4]meta.Ino{op.OldParent, op.NewParent, object, a.Replaced}
	case *meta.SetXattr:
		return [4]meta.Ino{op.Ino}
	case *meta.RemoveXattr:
		return [4]meta.Ino{op.Ino}
	}
	return [4]meta.Ino{}
}
