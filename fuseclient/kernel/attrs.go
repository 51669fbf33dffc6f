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

// outdated holds inodes whose attributes the kernel must forget before it gets
// another reply.
//
// Linux learns of an own change when the thread that made it runs again, which
// may be long after other threads have seen the change in their replies; until
// then stat(2) shows the attributes from before. And a change of names gives those
// of the directory no new version, so that a reply from before could bring them
// back. INVAL_INODE ends both, and without a range it waits for no request.
//
// It costs a directory one more GETATTR for the next check of permissions, though.
// So that is put off while one thread works there alone: others cannot see its change
// of names before they ask for the directory's attributes, or the servers hear of it.
type outdated struct {
	// telling is held while the kernel is told, so that no reply passes. It is
	// taken before mu.
	telling sync.Mutex
	open    atomic.Int64 // entered, and not yet told

	mu    sync.Mutex // guards the fields below; a leaf
	inos  []meta.Ino
	later map[meta.Ino]uint32 // directories that are put off, and the thread that changed each
}

func (o *outdated) add(ino meta.Ino) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.inos = append(o.inos, ino)
	o.open.Add(1)
}

// putOff notes a directory whose attributes only the thread that changed it was given.
func (o *outdated) putOff(dir meta.Ino, thread uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.later == nil {
		o.later = map[meta.Ino]uint32{}
	}
	o.later[dir] = thread
}

// showing adds a directory that was put off for another thread than this one.
func (o *outdated) showing(dir meta.Ino, thread uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if changer, ok := o.later[dir]; ok && changer != thread {
		o.inos = append(o.inos, dir)
		o.open.Add(1)
	}
	delete(o.later, dir) // if the same asks again, it has applied its change
}

// publishing adds all that was put off, and reports whether there is anything to flush.
func (o *outdated) publishing() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.inos = slices.AppendSeq(o.inos, maps.Keys(o.later))
	open := o.open.Add(int64(len(o.later)))
	clear(o.later)
	return open > 0
}

// audience says who was given an inode's attributes with a lifetime, since an own
// change outdated them: a thread by its id, or one of the constants.
type audience uint32

const (
	anybody audience = 0 // several, or not known; also the id of threads not seen from here
	nobody  audience = math.MaxUint32
)

func (a audience) and(thread uint32) audience {
	if a == nobody || a == audience(thread) {
		return audience(thread)
	}
	return anybody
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
	parents, object := changed(call.op, a)
	c.outdate(object, 0)
	c.observeNames(call, a)
	var alone uint32
	if a.Local {
		alone = call.thread
	}
	for _, dir := range parents {
		c.outdate(dir, alone)
	}
	c.observeData(call, a)
	for attr, life := range shown(call.op, a) {
		n := c.nodes.update(c.node(attr.Ino), func(n *node) {
			if life > 0 {
				n.told = n.told.and(call.thread)
			}
			n.view.returned(call.thread)
			call.behind = n.view.show(attr, call)
		})
		if attr.IsDir() {
			c.outdated.showing(attr.Ino, call.thread)
		}
		// The kernel shall discard what is behind, what an own change is about to undo,
		// and a larger size that would uncover the zeros behind the end of an old page.
		if v := n.view; call.behind || v.waits() || v.lags() && !v.misjudges() && c.led.dropping(attr.Ino) {
			c.outdated.add(attr.Ino)
		}
	}
}

// observeNames follows own changes whose replies hold no attributes.
func (c *conn) observeNames(call *Call, a *core.Answer) {
	switch op := call.op.(type) {
	case *meta.Rename:
		// What has a stand-in loses its link unseen by the kernel.
		c.outdate(c.standIns.inodeAt(placeOf(c.node(op.NewParent), op.NewName)), 0)
	case *meta.Unlink:
	default:
		return
	}
	if r, ok := a.Result.(*meta.AttrResult); ok { // the new ctime is not of others
		c.nodes.update(c.node(r.Attr.Ino), func(n *node) { n.view.ctime = max(n.view.ctime, r.Attr.Ctime) })
	}
}

// outdate withdraws the attributes of an inode, if the kernel may believe any; later,
// if only the thread alone was given them. 0 is no inode, and no thread.
func (c *conn) outdate(ino meta.Ino, alone uint32) {
	if ino == 0 {
		return
	}
	told := anybody
	c.nodes.update(c.node(ino), func(n *node) { told, n.told = n.told, nobody })
	switch {
	case told == nobody:
	case told != anybody && told == audience(alone):
		c.outdated.putOff(ino, alone)
	default:
		c.outdated.add(ino)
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

// changed tells the inodes whose attributes an operation has changed: directories
// whose names it changed, and another. 0 is none.
//
// Those that gain or lose a link are left to the kernel, which changes their count
// together with the name. Withdrawn, they would show it before.
func changed(op any, a *core.Answer) (parents [2]meta.Ino, object meta.Ino) {
	switch op := op.(type) {
	case core.WriteFile:
		object = op.Ino
	case *meta.Fallocate:
		object = op.Ino
	case *meta.SetAttr:
		object = op.Ino
	case *meta.SetXattr:
		object = op.Ino
	case *meta.RemoveXattr:
		object = op.Ino
	case *meta.Make:
		parents[0] = op.Parent
	case *meta.Link:
		parents[0] = op.Parent
	case *meta.Unlink:
		parents[0] = op.Parent
	case *meta.Rmdir:
		parents[0] = op.Parent
	case *meta.Rename:
		parents = [2]meta.Ino{op.OldParent, op.NewParent}
		if r, ok := a.Result.(*meta.AttrResult); ok {
			object = r.Attr.Ino
		}
	}
	return parents, object
}
