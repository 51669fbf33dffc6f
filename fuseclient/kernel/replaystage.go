//go:build linux

package kernel

import (
	"bytes"
	"encoding/binary"
	"math"
	"os"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/internal/replay"
	"agentdrive/fuseclient/internal/sharedpages"
	"agentdrive/internal/fusetransport"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// This file answers the requests of the replaying thread, as its replay.Stage directs.
//
// These requests never reach the Backend, so a replay cannot change the drive. Their replies leave
// nothing in the kernel that another thread could use: entries and attributes get no timeout, and the
// kernel is made to discard the attributes of real inodes.

// replayHandle is the handle of a file that the replay opens. Its RELEASE comes from no particular thread.
// A file with shared pages gets another handle with replayBit.
const replayHandle, replayBit = math.MaxUint64, 1 << 63

// acceptReplay sees each request first. It answers those of a replay, and reports whether this is one.
func (e *events) acceptReplay(h header, msg []byte, to fusetransport.Replier) bool {
	switch {
	case h.op == opForget || h.op == opBatchForget || h.op == opInterrupt:
		return false
	case h.op == opWrite && uint32At(msg, writeFlagsAt)&fuse.WRITE_CACHE != 0: // a replayed close(2) writes back other programs' mappings
		return false
	case h.op == opRelease && len(msg) >= flushHandleAt+8 && binary.NativeEndian.Uint64(msg[flushHandleAt:])&replayBit != 0:
		e.c.sharer.Release(binary.NativeEndian.Uint64(msg[flushHandleAt:]))
		to.Send(errorReply(h.unique, 0))
	case h.pid != 0 && h.pid == e.replayThread.Load() && h.op != opRelease:
		e.answerReplay(h, msg[inHeaderBytes:], to)
	case e.deadReplayers.made(h):
		e.c.sharer.Release(handleOf(h.unique) | replayBit)
		e.c.log.Info("fuse: refused a request that the previous daemon made to raise an inotify event", "opcode", h.op)
		to.Send(errorReply(h.unique, syscall.EIO))
	default:
		// Requests without a thread are also those that the kernel sends by itself, such as RELEASE.
		if e.watches != nil && (h.pid != 0 || h.op == opLookup || h.op == opGetAttr || h.op == opOpen || h.op == opOpenDir) {
			e.watches.NoteRequest(h.pid)
		}
		return false
	}
	return true
}

// answerReplay answers a request of the replaying thread. It never waits.
func (e *events) answerReplay(h header, in []byte, to fusetransport.Replier) {
	e.recognised.Store(true)
	body, node, errno := e.stageReply(h, in)
	reply := append(errorReply(h.unique, errno), body...)
	binary.NativeEndian.PutUint32(reply, uint32(len(reply)))
	if !to.Send(reply) && node != 0 {
		e.c.forget(node, 1)
	}
}

// stageReply returns the body of the reply, and the node to which it gives a reference.
func (e *events) stageReply(h header, in []byte) (body []byte, node uint64, errno syscall.Errno) {
	const renameInBytes, rename2InBytes, getXattrInBytes = 8, 16, 8
	s := e.replayer.Stage()
	name := func(offset int) (name string, next int) {
		text, _, _ := bytes.Cut(in[min(offset, len(in)):], []byte{0})
		return string(text), offset + len(text) + 1
	}
	wasShown := func(dir uint64, offset int) bool {
		entry, _ := name(offset)
		return s.WasShown(replay.Entry{Dir: dir, Name: entry})
	}
	switch h.op {
	case opLookup:
		entry, _ := name(0)
		return e.showProp(replay.Entry{Dir: h.node, Name: entry})
	case opMknod, opMkdir:
		mode := uint32(meta.ModeDir)
		if h.op == opMknod {
			mode = meta.ModeRegular
		}
		out := e.aliasEntry(fsevents.File{Mode: mode})
		s.NoteMode(out.NodeId, mode)
		return encodeReply(out), 0, 0
	case opUnlink, opRmdir:
		if !wasShown(h.node, 0) {
			errno = replay.ErrCachedEntry
		}
	case opRename, opRename2:
		first := renameInBytes
		if h.op == opRename2 {
			first = rename2InBytes
		}
		if _, second := name(first); !wasShown(h.node, first) || !wasShown(binary.NativeEndian.Uint64(in), second) {
			errno = replay.ErrCachedEntry
		}
	case opGetAttr, opSetAttr:
		if h.op == opSetAttr && h.node&aliasBit == 0 {
			return nil, 0, syscall.EPERM // the kernel would not discard the attributes
		}
		return encodeReply(&fuse.AttrOut{Attr: e.stageAttr(h.node, s.Mode(h.node))}), 0, 0
	case opOpen:
		open := sharedpages.Open{Ino: meta.Ino(h.node), Handle: handleOf(h.unique) | replayBit, Thread: h.pid}
		if id := e.c.sharer.AdmitReplay(open); id != 0 {
			return encodeReply(&fuse.OpenOut{Fh: open.Handle, OpenFlags: fuse.FOPEN_PASSTHROUGH | fuse.FOPEN_DIRECT_IO, BackingID: id}), 0, 0
		}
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
func (e *events) showProp(at replay.Entry) (body []byte, node uint64, errno syscall.Errno) {
	errno = e.replayer.Stage().Lookup(at, func(file fsevents.File, real bool) uint64 {
		if !real || file.Ino == e.c.root() || !e.c.nodes.addReplayRef(uint64(file.Ino), keyOf(at)) {
			out := e.aliasEntry(file)
			body = encodeReply(out)
			return out.NodeId
		}
		node = uint64(file.Ino)
		body = encodeReply(&fuse.EntryOut{NodeId: node, Generation: generation, Attr: e.stageAttr(node, file.Mode)})
		return node
	})
	return body, node, errno
}

func (e *events) aliasEntry(file fsevents.File) *fuse.EntryOut {
	id := e.c.aliases.nextID()
	out := &fuse.EntryOut{NodeId: id, Generation: generation, Attr: e.stageAttr(id, file.Mode)}
	out.Ino = uint64(file.Ino)
	out.SetAttrTimeout(maxCacheTimeout) // for the permission checks
	return out
}

// stageAttr returns the attributes of a node. An alias allows everything. Those of a real inode need only
// the right type, because the kernel discards them, unless it has just forgotten the inode.
func (e *events) stageAttr(node uint64, mode uint32) fuse.Attr {
	attr := fuse.Attr{Nlink: 1, Blksize: blockSize, Mode: mode&meta.ModeType | 0o777}
	if node&aliasBit != 0 {
		attr.Uid, attr.Gid = uint32(os.Geteuid()), uint32(os.Getegid())
		return attr
	}
	ino := e.c.ino(node)
	e.c.invalAttrs(ino)
	attr.Ino = uint64(ino)
	if v := e.c.viewOf(ino); v.tracked() {
		attr.Mode, attr.Size = v.access.mode, v.size
		attr.Uid, attr.Gid = e.c.ids.toMount(&meta.Attr{UID: v.access.uid, GID: v.access.gid})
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

// keepsEntryBeside reports whether a file's recorded entry matters more than a further one that the replay makes.
func (n *node) keepsEntryBeside(at entryKey) bool { return n.opens > 0 || at.dir&aliasBit != 0 }
