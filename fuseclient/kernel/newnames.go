package kernel

import (
	"bytes"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/metaserver/meta"
)

// Linux looks a name up before it creates it or renames a file onto it. In a contended directory
// that costs a round trip and decides nothing, because another mount can create the name a moment
// later, and CREATE and RENAME cope with that. So the adapter answers that the name is absent.
//
// That answer would be wrong for any other component of a path, and FUSE does not say which one a
// LOOKUP is for. The requests before it do, because the kernel caches no attributes of such a
// directory and so fetches them for each permission check:
//
//	a path's component   GETATTR, LOOKUP
//	open with O_CREAT    GETATTR, GETATTR (for writing), LOOKUP
//	rename               GETATTR, LOOKUP (source), LOOKUP (target)

// walk is the latest requests of a thread's system call, if they were about one contended directory.
type walk struct {
	call        systemCall
	dir         meta.Attr
	checks      int  // of the directory's permissions, in a row
	foundSource bool // then a LOOKUP found a regular file
	skipped     bool // then a LOOKUP was answered without asking
}

// maxWalks bounds the walks of threads that have sent no further request.
const maxWalks = 1024

// newNames finds the lookups of names that are about to be created.
type newNames struct {
	active atomic.Bool // walks is not empty

	mu       sync.Mutex            // guards the fields below; a leaf
	walks    map[uint32]*walk      // by thread
	existing map[uint64]coarseTime // by dentryID: names that could not be created lately
	prunedAt coarseTime
}

// takeWalk removes a thread's walk, or returns nil. Each request takes it, and may continue it.
func (n *newNames) takeWalk(thread uint32) *walk {
	if !n.active.Load() {
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	w := n.walks[thread]
	delete(n.walks, thread)
	n.active.Store(len(n.walks) > 0)
	return w
}

func (n *newNames) putWalk(thread uint32, w *walk) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.walks == nil || len(n.walks) >= maxWalks {
		n.walks = map[uint32]*walk{}
	}
	n.walks[thread] = w
	n.active.Store(true)
}

// noteCheck records a permission check of a directory whose attributes the kernel will not cache.
func (n *newNames) noteCheck(c *Call, call systemCall, dir *meta.Attr) {
	w := c.walk
	if w == nil || w.call != call || w.dir.Ino != dir.Ino || w.foundSource || w.skipped {
		w = &walk{call: call}
	}
	w.dir = *dir
	w.checks++
	n.putWalk(c.thread, w)
}

// noteFound records the result of a LOOKUP. A regular file ends a path.
func (n *newNames) noteFound(c *Call, a *meta.Attr) {
	if w := c.walk; w != nil && a.IsRegular() && !w.skipped {
		w.foundSource = true
		n.putWalk(c.thread, w)
	}
}

// noteExisting makes the next lookups of a name ask the servers.
func (n *newNames) noteExisting(dentry uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.existing == nil {
		n.existing = map[uint64]coarseTime{}
	}
	if !n.prunedAt.within(maxCacheTimeout) {
		maps.DeleteFunc(n.existing, func(_ uint64, at coarseTime) bool { return !at.within(maxCacheTimeout) })
		n.prunedAt = coarseNow()
	}
	n.existing[dentry] = coarseNow()
}

func (n *newNames) existedLately(dentry uint64) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.existing[dentry].within(maxCacheTimeout)
}

// skipsLookup reports whether a LOOKUP is for a name that its system call is about to create.
// Only for an entry that it has found does the kernel check the sticky bit, and an entry that
// it has already would be dropped, with the mounts on it.
func skipsLookup(f *fileSystem, c *Call, h *fuse.InHeader, name string) bool {
	w, dentry := c.walk, dentryID(h.NodeId, name)
	if w == nil || w.skipped || w.dir.Ino != f.ino(h.NodeId) || w.dir.Mode&syscall.S_ISVTX != 0 || f.conn.nodes.hasEntry(dentry) {
		return false
	}
	if w.foundSource {
		w.skipped = w.call.isRename() && !w.call.isExchange()
	} else if path, ok := w.call.createdPath(); ok && w.checks > 1 {
		// A caller that may not create the file may still open it.
		w.skipped = mayWriteIn(f, w.dir, h) && !f.conn.newNames.existedLately(dentry) &&
			isOnlyLastComponent(name, caller(h.Pid).readPath(path))
	}
	if w.skipped {
		f.conn.newNames.putWalk(c.thread, w)
	}
	return w.skipped
}

// mayWriteIn reports whether the mode bits alone let the caller write in a directory.
func mayWriteIn(f *fileSystem, dir meta.Attr, h *fuse.InHeader) bool {
	dir.UID, dir.GID = f.conn.ids.toMount(&dir)
	switch {
	case f.acl && dir.Xattrs:
		return false
	case h.Uid == unmappedID:
		return dir.Mode&0o222 == 0o222
	}
	return modeAllows(&dir, meta.Cred{UID: h.Uid, GID: h.Gid}, unix.W_OK)
}

// isOnlyLastComponent tells the last component from one after ".", which is checked twice too.
func isOnlyLastComponent(name, path string) bool {
	components := strings.Split(path, "/")
	return slices.Index(components, name) == len(components)-1
}

// createdPath returns the address of the path of an open(2) with O_CREAT.
func (s systemCall) createdPath() (address uint64, ok bool) {
	switch s.number {
	case unix.SYS_OPENAT:
		return s.args[1], s.args[2]&(unix.O_CREAT|unix.O_PATH) == unix.O_CREAT
	case oldOpen:
		return s.args[0], s.args[1]&(unix.O_CREAT|unix.O_PATH) == unix.O_CREAT
	}
	return 0, false
}

// maxReadPath is the longest path that readPath reads. It divides the size of a page.
const maxReadPath = 1024

// readPath returns the path at an address in the thread's memory, or "".
func (t caller) readPath(address uint64) string {
	var buf [maxReadPath]byte
	// The kernel has just read the path. A page beyond its end could need this daemon to be filled.
	for n := 0; n < len(buf); {
		next := uintptr(address) + uintptr(n)
		part := buf[n:min(len(buf), n+maxReadPath-int(next%maxReadPath))]
		local := []unix.Iovec{{Base: &part[0]}}
		local[0].SetLen(len(part))
		if got, err := unix.ProcessVMReadv(int(t), local, []unix.RemoteIovec{{Base: next, Len: len(part)}}, 0); err != nil || got < len(part) {
			break
		}
		n += len(part)
		if end := bytes.IndexByte(buf[:n], 0); end >= 0 {
			return string(buf[:end])
		}
	}
	return ""
}
