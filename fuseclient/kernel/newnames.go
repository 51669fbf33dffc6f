//go:build linux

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
	timesCached uint32 // see newNames.timesCached
	checks      int    // of the directory's permissions, in a row
	source      uint64 // the dentryID at which a LOOKUP then found a regular file, or 0
	skipped     bool   // then a LOOKUP was answered without asking
}

// maxWalks bounds the walks of threads that have sent no further request.
const maxWalks = 1024

// newNames finds the lookups of names that are about to be created.
type newNames struct {
	active atomic.Bool // walks is not empty
	// timesCached counts the attribute timeouts of directories, by their dirSlot. After one, a later system
	// call can reach its LOOKUP without a GETATTR, and must not continue the walk of an earlier one.
	timesCached [dirSlots]atomic.Uint32

	mu       sync.Mutex       // guards the fields below; a leaf
	walks    map[uint32]*walk // by thread
	cautions map[caution]coarseTime
	prunedAt coarseTime
}

// caution is a reason to ask the servers for a while: a name that could not be created, or a thread
// that was answered ESTALE, after which Linux repeats a system call only once.
type caution struct {
	dentry uint64
	thread uint32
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
	w, timesCached := c.walk, n.timesCached[dirSlot(dir.Ino)].Load()
	if w == nil || w.call != call || w.dir.Ino != dir.Ino || w.timesCached != timesCached || w.source != 0 || w.skipped {
		w = &walk{call: call, timesCached: timesCached}
	}
	w.dir = *dir
	w.checks++
	n.putWalk(c.thread, w)
}

// noteFound records the result of a LOOKUP. A regular file ends a path.
func (n *newNames) noteFound(c *Call, dentry uint64, a *meta.Attr) {
	if w := c.walk; w != nil && a.IsRegular() && !w.skipped {
		w.source = dentry
		n.putWalk(c.thread, w)
	}
}

// noteCached is called when the kernel gets a directory's attributes with a timeout.
func (n *newNames) noteCached(dir meta.Ino) { n.timesCached[dirSlot(dir)].Add(1) }

func (n *newNames) addCaution(c caution) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.cautions == nil {
		n.cautions = map[caution]coarseTime{}
	}
	if !n.prunedAt.within(maxCacheTimeout) {
		maps.DeleteFunc(n.cautions, func(_ caution, at coarseTime) bool { return !at.within(maxCacheTimeout) })
		n.prunedAt = coarseNow()
	}
	n.cautions[c] = coarseNow()
}

func (n *newNames) hasCaution(dentry uint64, thread uint32) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cautions[caution{dentry: dentry}].within(maxCacheTimeout) || n.cautions[caution{thread: thread}].within(maxCacheTimeout)
}

// skipsLookup reports whether a LOOKUP is for a name that its system call is about to create.
// Only for an entry that it has found does the kernel check the sticky bit, and an entry that
// it has already would be dropped, with the mounts on it.
func (f *fileSystem) skipsLookup(c *Call, h *fuse.InHeader, name string) bool {
	n, w, dentry := &f.conn.newNames, c.walk, dentryID(h.NodeId, name)
	if w == nil || w.skipped || w.dir.Ino != f.ino(h.NodeId) || w.timesCached != n.timesCached[dirSlot(w.dir.Ino)].Load() {
		return false
	}
	if w.dir.Mode&syscall.S_ISVTX != 0 || f.conn.nodes.hasEntry(dentry) {
		return false
	}
	if w.source != 0 { // it is looked up twice if it has been replaced
		w.skipped = dentry != w.source && w.call.isRename() && !w.call.isExchange()
	} else if path, ok := w.call.createdPath(); ok && w.checks > 1 {
		// A caller that may not create the file may still open it.
		w.skipped = f.mayWriteIn(w.dir, h) && !n.hasCaution(dentry, c.thread) && isOnlyLastComponent(name, caller(h.Pid).readPath(path))
	}
	if w.skipped {
		n.putWalk(c.thread, w)
	}
	return w.skipped
}

// mayWriteIn reports whether the mode bits alone let the caller write in a directory.
func (f *fileSystem) mayWriteIn(dir meta.Attr, h *fuse.InHeader) bool {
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
		if !t.readMemory(next, part) {
			break
		}
		n += len(part)
		if end := bytes.IndexByte(buf[:n], 0); end >= 0 {
			return string(buf[:end])
		}
	}
	return ""
}
