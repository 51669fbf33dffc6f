//go:build linux

package kernel

import (
	"maps"
	"sync"
	"syscall"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// getcwd(2) fails with ENOENT once the working directory's entry has been
// dropped, and only a lookup restores it. So the entries of directories are
// expired instead of dropped. A LOOKUP reply that revalidates the entry undoes
// the expiry if its thread applies it later, so those threads are waited for
// first.

// hasExpire reports whether the kernel supports FUSE_EXPIRE_ONLY. Older kernels
// drop the entry.
var hasExpire = kernelAtLeast(6, 2)

// invalEntry makes the kernel look a name up again.
func (c *conn) invalEntry(it core.Inval) {
	dir := c.node(it.Dir)
	dentry := dentryID(dir, it.Name)
	node := c.nodes.dirAt(dentry)
	alive := node != 0 && node != c.node(it.Gone)
	if alive && hasExpire && c.revalidations.await(node, dentry) || c.heldAt(entryKey{dir, it.Name}) != nil {
		if hasExpire {
			c.notify(expireEntryMessage(dir, it.Name), syscall.ENOTDIR)
		}
		return
	}
	c.notify(invalEntryMessage(dir, it.Name), syscall.ENOTDIR)
	if alive {
		c.Moved(c.ino(node)) // looks it up again if it is a working directory
	}
}

// noteRevalidation records a LOOKUP reply with an entry timeout, if the entry
// may be expired later.
func (c *conn) noteRevalidation(thread caller, dentry uint64, a *meta.Attr) {
	if a.IsDir() || c.nodes.dirAt(dentry) != 0 {
		c.revalidations.add(thread, uint64(a.Ino), dentry)
	}
}

// revalidations tracks the LOOKUP replies that gave a directory's entry a
// timeout and that the kernel may not have applied yet.
type revalidations struct {
	mu            sync.Mutex // guards the fields; a leaf
	last          map[caller]revalidation
	lastInvisible coarseTime // time of the last one for a thread in another pid namespace
}

type revalidation struct {
	node, dentry uint64
	at           time.Time
}

// add is called before such a reply is written. The thread has applied its previous one.
func (r *revalidations) add(thread caller, node, dentry uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if thread == 0 {
		r.lastInvisible = coarseNow()
		return
	}
	if r.last == nil {
		r.last = map[caller]revalidation{}
	}
	_, known := r.last[thread]
	r.last[thread] = revalidation{node, dentry, time.Now()}
	if !known && len(r.last)%256 == 0 {
		maps.DeleteFunc(r.last, func(_ caller, x revalidation) bool { return time.Since(x.at) > maxCacheTimeout })
	}
}

// await waits until all replies about a node or dentry have been applied. It
// returns false if that cannot be confirmed soon.
func (r *revalidations) await(node, dentry uint64) bool {
	pending := map[caller]revalidation{}
	r.mu.Lock()
	invisible := r.lastInvisible
	for thread, x := range r.last {
		if x.node == node || x.dentry == dentry {
			pending[thread] = x
		}
	}
	r.mu.Unlock()
	if invisible.within(applyTime) {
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
