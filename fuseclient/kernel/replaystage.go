//go:build linux

package kernel

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"os"
	"sync"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/internal/fusetransport"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// No FUSE notification raises an inotify event. So one thread of this process repeats each change of
// another mount as a system call (replay.go). This file answers that thread's requests. It shows the
// thread the names from before the change, and lets the call succeed.
//
// These requests never reach the Backend, so a replay cannot change the drive. Their replies leave
// nothing in the kernel that another thread could use: entries and attributes get no timeout, and the
// kernel is made to discard the attributes of real inodes.

// replayHandle is the handle of a file that the replay opens. Its RELEASE comes from no particular thread.
const replayHandle = math.MaxUint64

// prop is what the replay sees at a name. The zero value is a name that does not exist.
type prop struct {
	file fsevents.File
	// real shows the kernel's own inode, if it has one, so that the watches on that inode get their events.
	// Otherwise the replay sees an alias, which nobody watches.
	real bool
	// ends says that the change has taken this name from the file, so the kernel may drop that entry although it is in use.
	ends bool
	// displaces allows the kernel to drop or move an entry that is in the way.
	displaces unusedEntry
}

// stage holds what the replay's next system call is to find.
type stage struct {
	mu       sync.Mutex // guards the fields; taken before nodeTable.mu
	props    map[entryKey]prop
	shown    map[entryKey]uint64 // the nodes with which lookups of props were answered
	modes    map[uint64]uint32   // of the nodes that the replay has entered
	answered bool                // a request has been recognised as the replay's
}

// set replaces the props.
func (s *stage) set(props map[entryKey]prop) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.props, s.shown = props, map[entryKey]uint64{}
}

// shownAt returns the node that the replay was shown at a name, and whether the kernel has asked at all.
func (s *stage) shownAt(at entryKey) (node uint64, asked bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	node, asked = s.shown[at]
	return node, asked
}

// noteMode records the type of a node that the replay has entered without a lookup.
func (s *stage) noteMode(node uint64, mode uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.modes[node] = mode
}

// errCachedEntry fails a replayed call for which the kernel has used a current entry instead of a prop.
const errCachedEntry = syscall.EREMCHG

// acceptReplay sees each request first. It answers those of a replay, and reports whether this is one.
func (c *conn) acceptReplay(h header, msg []byte, to fusetransport.Replier) bool {
	switch {
	case h.op == opForget || h.op == opBatchForget || h.op == opInterrupt:
		return false
	case h.op == opRelease && len(msg) >= flushHandleAt+8 && binary.NativeEndian.Uint64(msg[flushHandleAt:]) == replayHandle:
		to.Send(errorReply(h.unique, 0))
	case h.pid != 0 && h.pid == c.replayThread.Load() && h.op != opRelease:
		c.answerReplay(h, msg[inHeaderBytes:], to)
	case c.deadReplayers.made(h):
		c.log.Info("fuse: refused a request that the previous daemon made to raise an inotify event", "opcode", h.op)
		to.Send(errorReply(h.unique, syscall.EIO))
	default:
		// Requests without a thread are also those that the kernel sends by itself, such as RELEASE.
		if c.watches != nil && (h.pid != 0 || h.op == opLookup || h.op == opGetAttr || h.op == opOpen || h.op == opOpenDir) {
			c.watches.NoteRequest(h.pid)
		}
		return false
	}
	return true
}

// answerReplay answers a request of the replaying thread. It never waits.
func (c *conn) answerReplay(h header, in []byte, to fusetransport.Replier) {
	s := &c.stage
	s.mu.Lock()
	s.answered = true
	body, node, errno := c.stageReply(h, in)
	s.mu.Unlock()
	reply := append(errorReply(h.unique, errno), body...)
	binary.NativeEndian.PutUint32(reply, uint32(len(reply)))
	if !to.Send(reply) && node != 0 {
		c.forget(node, 1)
	}
}

// stageReply returns the body of the reply, and the node to which it gives a reference.
func (c *conn) stageReply(h header, in []byte) (body []byte, node uint64, errno syscall.Errno) {
	const renameInBytes, rename2InBytes, getXattrInBytes = 8, 16, 8
	s := &c.stage
	name := func(offset int) (name string, next int) {
		text, _, _ := bytes.Cut(in[min(offset, len(in)):], []byte{0})
		return string(text), offset + len(text) + 1
	}
	wasShown := func(dir uint64, offset int) bool {
		entry, _ := name(offset)
		_, asked := s.shown[entryKey{dir, entry}]
		return asked
	}
	switch h.op {
	case opLookup:
		entry, _ := name(0)
		return c.showProp(entryKey{h.node, entry})
	case opMknod, opMkdir:
		mode := uint32(meta.ModeDir)
		if h.op == opMknod {
			mode = meta.ModeRegular
		}
		return encodeReply(c.aliasEntry(fsevents.File{Mode: mode})), 0, 0
	case opUnlink, opRmdir:
		if !wasShown(h.node, 0) {
			errno = errCachedEntry
		}
	case opRename, opRename2:
		first := renameInBytes
		if h.op == opRename2 {
			first = rename2InBytes
		}
		if _, second := name(first); !wasShown(h.node, first) || !wasShown(binary.NativeEndian.Uint64(in), second) {
			errno = errCachedEntry
		}
	case opGetAttr, opSetAttr:
		if h.op == opSetAttr && h.node&aliasBit == 0 {
			return nil, 0, syscall.EPERM // the kernel would not discard the attributes
		}
		return encodeReply(&fuse.AttrOut{Attr: c.stageAttr(h.node, cmp.Or(s.modes[h.node], meta.ModeDir))}), 0, 0
	case opOpen:
		return encodeReply(&fuse.OpenOut{Fh: replayHandle, OpenFlags: fuse.FOPEN_DIRECT_IO | fuse.FOPEN_KEEP_CACHE}), 0, 0
	case opGetXattr:
		// The kernel would cache "no ACL". With EACCES it goes on to the thread's capabilities.
		if attr, _ := name(getXattrInBytes); attr == "security.capability" {
			return nil, 0, syscall.ENODATA
		}
		errno = syscall.EACCES
	case opFallocate, opRemoveXattr, opFlush:
	default:
		errno = syscall.EPERM // ENOSYS would turn the operation off for the whole mount
	}
	return nil, 0, errno
}

func encodeReply[T fuse.EntryOut | fuse.AttrOut | fuse.OpenOut](out *T) []byte {
	body, _ := binary.Append(nil, binary.NativeEndian, out) // these have a fixed size
	return body
}

// showProp answers a LOOKUP.
func (c *conn) showProp(at entryKey) (body []byte, node uint64, errno syscall.Errno) {
	s := &c.stage
	p, ok := s.props[at]
	if !ok {
		return nil, 0, syscall.EIO
	}
	if !p.mayBeShown(c, at) {
		return nil, 0, errInUse
	}
	s.shown[at] = 0
	if p.file.Mode == 0 {
		return nil, 0, syscall.ENOENT
	}
	id := uint64(p.file.Ino)
	if !p.real || p.file.Ino == c.root() || !c.nodes.addReplayRef(id, at) {
		out := c.aliasEntry(p.file)
		s.shown[at] = out.NodeId
		return encodeReply(out), 0, 0
	}
	s.shown[at], s.modes[id] = id, p.file.Mode
	return encodeReply(&fuse.EntryOut{NodeId: id, Generation: generation, Attr: c.stageAttr(id, p.file.Mode)}), id, 0
}

func (c *conn) aliasEntry(file fsevents.File) *fuse.EntryOut {
	id := c.aliases.nextID()
	c.stage.modes[id] = file.Mode
	out := &fuse.EntryOut{NodeId: id, Generation: generation, Attr: c.stageAttr(id, file.Mode)}
	out.Ino = uint64(file.Ino)
	out.SetAttrTimeout(maxCacheTimeout) // for the permission checks
	return out
}

// stageAttr returns the attributes of a node. An alias allows everything. Those of a real inode need only
// the right type, because the kernel discards them, unless it has just forgotten the inode.
func (c *conn) stageAttr(node uint64, mode uint32) fuse.Attr {
	attr := fuse.Attr{Nlink: 1, Blksize: blockSize, Mode: mode&meta.ModeType | 0o777}
	if node&aliasBit != 0 {
		attr.Uid, attr.Gid = uint32(os.Geteuid()), uint32(os.Getegid())
		return attr
	}
	ino := c.ino(node)
	c.invalAttrs(ino)
	attr.Ino = uint64(ino)
	if v := c.viewOf(ino); v.tracked() {
		attr.Mode, attr.Size = v.access.mode, v.size
		attr.Uid, attr.Gid = c.ids.toMount(&meta.Attr{UID: v.access.uid, GID: v.access.gid})
	}
	return attr
}

// addReplayRef counts a reference that has no pin at the Backend, if the kernel has the inode already.
func (t *nodeTable) addReplayRef(id uint64, at entryKey) (known bool) {
	t.modify(id, func(n *node) {
		if known = n.lookups > 0; known {
			n.lookups, n.unpinned = n.lookups+1, n.unpinned+1
		}
		if n.dir || !n.keepsEntryBeside(at) {
			n.moveTo(at)
		}
	})
	return known
}
