//go:build linux

package kernel

import (
	"fmt"
	"os"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/walindex"
	"agentdrive/metaserver/meta"
)

// mappingState is what is known about shared writable mappings of an open file. FUSE has no request for mmap(2).
type mappingState uint8

const (
	mappingUnknown  mappingState = iota
	mappingFaulted               // pages have been read, so the next lock examines its caller
	mappingExamined              // such a caller had no writable mapping
	mappingWritable              // a caller had one, or pages have been written back
)

// guardMapping is called before a request to set lock l. It tells the Backend if the file is mapped for shared writing
// (see core.GuardMapping). A process is examined at its first lock of the file, and after the file's first page fault.
func (f *fileSystem) guardMapping(in *fuse.LkIn, l meta.FileLock) {
	c := f.conn
	n := c.nodes.get(in.NodeId)
	switch {
	case n.db != dbNone, !n.mappable, walindex.IsMainLock(l.Start):
		return
	case n.mapping == mappingWritable:
	case n.view.size == 0, n.mapping != mappingFaulted && c.locks.has(lockOwner{l.Ino, l.Flock, l.Owner}):
		return
	case !c.findWritableMapping(in):
		return
	case l.Kind == meta.Unlocked: // the lock has had no database lease, whose end would write the stores back
		c.drainPages(l.Ino, allPages)
	}
	_, _, _ = do[*meta.EmptyResult](f, &in.InHeader, core.GuardMapping{Ino: l.Ino}) // the lock fails too
}

// findWritableMapping examines the caller, and records the result.
func (c *conn) findWritableMapping(in *fuse.LkIn) bool {
	c.call(in.Unique).Blocks()
	found := caller(in.Pid).mapsForWriting(c.self.dev, c.ino(in.NodeId))
	c.nodes.update(in.NodeId, func(n *node) {
		if found {
			n.mapping = mappingWritable
		} else if n.mapping == mappingFaulted {
			n.mapping = mappingExamined
		}
	})
	return found
}

// mapsForWriting reports whether the thread has a shared writable mapping of a file on a device such as "0:57".
func (t caller) mapsForWriting(device string, ino meta.Ino) bool {
	var major, minor uint32
	_, _ = fmt.Sscanf(device, "%d:%d", &major, &minor) // the mount table has given it
	file := fmt.Sprintf(" %02x:%02x %d ", major, minor, uint64(ino))
	mappings, _ := os.ReadFile(t.path("maps")) // the thread may be hidden from the daemon
	for line := range strings.Lines(string(mappings)) {
		if strings.Contains(line, file) {
			if rights := strings.Fields(line)[1]; strings.Contains(rights, "w") && strings.Contains(rights, "s") {
				return true
			}
		}
	}
	return false
}
