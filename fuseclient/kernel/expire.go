package kernel

import (
	"maps"
	"sync"
	"syscall"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// getcwd(2) fails with ENOENT while the name of the working directory is dropped, and
// nothing brings that name back but a lookup. So the names of directories are only
// expired. That is undone by the reply to a LOOKUP which revalidates the name, if its
// thread applies it afterwards; therefore those threads are waited for first.

// hasExpire reports whether the kernel knows FUSE_EXPIRE_ONLY. Older ones drop the name.
var hasExpire = kernelFrom(6, 2)

// forgetName makes the kernel look a name up again.
func (c *conn) forgetName(it core.Inval) {
	dir := c.node(it.Dir)
	place := placeOf(dir, it.Name)
	node := c.nodes.dirAt(place)
	alive := node != 0 && node != c.node(it.Gone)
	if alive && hasExpire && c.revalidations.await(node, place) {
		c.tell(expireEntryMessage(dir, it.Name), syscall.ENOTDIR)
		return
	}
	c.tell(invalEntryMessage(dir, it.Name), syscall.ENOTDIR)
	if alive {
		c.Moved(c.ino(node)) // looks it up again if it is a working directory
	}
}

// revalidating notes a reply to LOOKUP with a lifetime, if its name may be expired later.
func (c *conn) revalidating(thread caller, place uint64, a *meta.Attr) {
	if a.IsDir() || c.nodes.dirAt(place) != 0 {
		c.revalidations.add(thread, uint64(a.Ino), place)
	}
}

// revalidations are the replies to LOOKUP that gave a directory's name a lifetime, and
// that the kernel may not have applied yet.
type revalidations struct {
	mu     sync.Mutex // guards the fields; a leaf
	last   map[caller]revalidation
	unseen moment // of the last one for a thread outside this pid namespace
}

type revalidation struct {
	node, place uint64
	at          time.Time
}

// add is called before such a reply is written. The thread has applied its previous one.
func (r *revalidations) add(thread caller, node, place uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if thread == 0 {
		r.unseen = thisMoment()
		return
	}
	if r.last == nil {
		r.last = map[caller]revalidation{}
	}
	_, known := r.last[thread]
	r.last[thread] = revalidation{node, place, time.Now()}
	if !known && len(r.last)%256 == 0 {
		maps.DeleteFunc(r.last, func(_ caller, x revalidation) bool { return time.Since(x.at) > longestLife })
	}
}

// await waits until all replies about a node or a place are applied. It reports false if
// that cannot be confirmed soon.
func (r *revalidations) await(node, place uint64) bool {
	pending := map[caller]revalidation{}
	r.mu.Lock()
	unseen := r.unseen
	for thread, x := range r.last {
		if x.node == node || x.place == place {
			pending[thread] = x
		}
	}
	r.mu.Unlock()
	if unseen.within(applyTime) {
		return false
	}
	deadline := time.Now().Add(listingWait)
	for thread, x := range pending {
		if !thread.awaitProgress(deadline) {
			return false
		}
		r.mu.Lock()
		if r.last[thread] == x {
			delete(r.last, thread)
		}
		r.mu.Unlock()
	}
	return true
}
