//go:build linux

package kernel

import (
	"maps"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/metaserver/meta"
)

// The kernel caches a directory's listing in the directory's pages. Before it starts to read from
// them, also after a rewind, it fetches the directory's attributes unless it has them cached. So a
// listing is coherent if the kernel never gets attributes that are newer than pages that it can
// read, and recalls need to invalidate only the attributes.
//
// Linux compares the mtime itself, but that is not enough: programs such as rsync restore the
// mtime, and the kernel may discard the reply that has the new one.

// handleCachesDir marks a directory handle with FOPEN_CACHE_DIR. The handles of earlier releases are even.
const handleCachesDir = 1

// dirVersion identifies the entries of a directory. The DataVersion alone would repeat after a
// session has lost its changes, and the root can become another inode.
type dirVersion struct {
	ino         meta.Ino
	dataVersion uint64
	ctime       int64
}

// dirCache tracks the listing that the kernel may have cached for a directory. It is part of the
// directory's node, and guarded by nodeTable.mu.
type dirCache struct {
	version  dirVersion // in the last answer
	size     uint64     // number of entries in the last answer
	unleased bool       // the last answer had no cache timeout

	filled  bool   // a READDIR may have added pages since the last drop began
	changes uint64 // counts the versions that have outdated pages
	dropped uint64 // the value of changes when the last successful drop began

	handles   map[uint64]*dirFill // the open handles that cache, each with its last READDIR or nil
	inherited bool                // a previous daemon may have opened further handles

	// The kernel has about cachedEntries of the directory's entries until entriesExpireAt.
	cachedEntries   uint64
	entriesExpireAt time.Time
}

// dirFill is a READDIR whose reply the kernel may not have added to the pages yet.
type dirFill struct {
	thread    caller
	written   chan struct{} // closed when the reply is written
	writtenAt coarseTime    // set before that
}

// inheritedDirCache returns the state of a directory after a takeover, when nothing is known of
// its pages and handles. The first answer makes the listing stale.
func inheritedDirCache() *dirCache { return &dirCache{filled: true, inherited: true} }

// isStale reports whether the kernel may have pages of an earlier version.
func (d *dirCache) isStale() bool { return d.changes != d.dropped }

// isOpen reports whether the kernel can read the pages without another OPENDIR.
func (d *dirCache) isOpen() bool { return len(d.handles) > 0 || d.inherited }

// noteDirAttr records the attributes of a directory in an answer.
func (n *node) noteDirAttr(a *meta.Attr, leased bool) {
	if n.listing == nil {
		n.listing = &dirCache{}
	}
	d, version := n.listing, dirVersion{a.Ino, a.DataVersion, a.Ctime}
	if version != d.version && d.filled {
		d.changes++
	}
	d.version, d.size, d.unleased = version, a.Size, !leased
}

// noteEntries records that the kernel was given entries of the directory with a timeout.
func (d *dirCache) noteEntries(count uint64, timeout time.Duration) {
	if now := time.Now(); now.After(d.entriesExpireAt) {
		d.cachedEntries, d.entriesExpireAt = 0, now.Add(timeout)
	}
	d.cachedEntries += count
}

// hasMostEntries reports whether the kernel can resolve most of the directory's names by itself.
func (d *dirCache) hasMostEntries() bool {
	return d.size == 0 || 2*d.cachedEntries >= d.size && time.Now().Before(d.entriesExpireAt)
}

// updateListing applies f to a directory's dirCache, if it has one.
func (t *nodeTable) updateListing(dir uint64, f func(*dirCache)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.findLocked(dir); n != nil && n.listing != nil {
		f(n.listing)
	}
}

// openListing chooses the handle and the flags for an OPENDIR. It returns false if the request was cancelled.
//
// A directory without a lease is not cached, because each listing would first fetch its attributes
// from the servers. And once the entries have expired, the listing is read again: READDIRPLUS
// renews many entries at once, which would otherwise cost a LOOKUP each.
func (c *conn) openListing(in *fuse.OpenIn, out *fuse.OpenOut) bool {
	out.Fh, out.OpenFlags = handleOf(in.Unique), fuse.FOPEN_KEEP_CACHE
	stale := false
	c.nodes.updateListing(in.NodeId, func(d *dirCache) {
		if d.unleased {
			return
		}
		out.Fh |= handleCachesDir
		out.OpenFlags |= fuse.FOPEN_CACHE_DIR
		if len(d.handles) == 0 && !d.hasMostEntries() {
			out.OpenFlags &^= fuse.FOPEN_KEEP_CACHE
		}
		d.setHandle(out.Fh, nil)
		stale = d.isStale()
	})
	// Omitting FOPEN_KEEP_CACHE is no substitute for the drop: some kernels ignore that for
	// directories, and another thread could read the pages before this one has dropped them.
	if stale && !c.dropListing(c.call(in.Unique), in.NodeId) {
		c.closeListing(in.NodeId, out.Fh)
		return false
	}
	return true
}

func (d *dirCache) setHandle(handle uint64, fill *dirFill) {
	if d.handles == nil {
		d.handles = map[uint64]*dirFill{}
	}
	d.handles[handle] = fill
}

// closeListing forgets a handle. The kernel has applied all its replies.
func (c *conn) closeListing(dir, handle uint64) {
	c.nodes.updateListing(dir, func(d *dirCache) {
		delete(d.handles, handle)
		if len(d.handles) == 0 {
			d.handles = nil // most directories are closed, and a map keeps its memory
		}
	})
}

// beginFill is called before a READDIR through a handle that caches asks the Backend. The kernel
// has applied the handle's previous reply.
func (c *conn) beginFill(in *fuse.ReadIn) {
	fill := &dirFill{thread: caller(in.Pid), written: make(chan struct{})}
	c.call(in.Unique).WhenWritten(func() {
		fill.writtenAt = coarseNow()
		close(fill.written)
	})
	c.nodes.updateListing(in.NodeId, func(d *dirCache) {
		d.filled = true
		d.setHandle(in.Fh, fill)
	})
}

// exposesStaleListing reports whether cached attributes would let the kernel read an outdated listing.
func (c *conn) exposesStaleListing(a *meta.Attr) (exposes bool) {
	if a.IsDir() {
		c.nodes.updateListing(c.node(a.Ino), func(d *dirCache) { exposes = d.isStale() && d.isOpen() })
	}
	return exposes
}

// dropListing drops the pages of a directory. It first waits for the READDIRs in progress, which
// lock no page and could refill them with old entries. If it cannot confirm that they are applied,
// the listing stays stale and is dropped again for the next reader. It returns false if the call
// was cancelled.
func (c *conn) dropListing(call *Call, dir uint64) bool {
	c.sequencer.markUnanswered(call) // a READDIR may be waiting, at the servers, for an invalidation
	var changes uint64
	var fills map[uint64]*dirFill
	c.nodes.updateListing(dir, func(d *dirCache) { changes, fills, d.filled = d.changes, maps.Clone(d.handles), false })
	applied, deadline := true, time.Now().Add(c.listingWait)
	for _, fill := range fills {
		if fill == nil {
			continue
		}
		select {
		case <-fill.written:
		case <-call.cancel:
			return false
		}
		applied = fill.awaitApplied(caller(call.thread), deadline) && applied
	}
	c.invalInode(c.ino(dir), &allPages)
	if applied {
		c.nodes.updateListing(dir, func(d *dirCache) { d.dropped = max(d.dropped, changes) })
	}
	return true
}

// awaitApplied waits until the kernel has applied a reply that is written, and reports whether
// that is certain. The thread current is waiting for another request.
func (f *dirFill) awaitApplied(current caller, deadline time.Time) bool {
	if f.thread == 0 { // in another pid namespace
		return !f.writtenAt.within(applyTime)
	}
	return f.thread == current || f.thread.awaitProgress(deadline)
}
