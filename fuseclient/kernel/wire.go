//go:build linux

package kernel

import (
	"bytes"
	"encoding/binary"
	"hash/maphash"
	"math"
	"syscall"
	"time"

	"agentdrive/metaserver/meta"
)

// This file has the parts of the FUSE protocol that the package reads or writes
// itself; go-fuse handles the rest. Integers are in native byte order.

// resentBit marks the id of a request that the kernel delivers again.
const resentBit = uint64(1) << 63

// Opcodes that this package distinguishes.
const (
	opLookup      = 1
	opForget      = 2
	opGetAttr     = 3
	opSetAttr     = 4
	opReadlink    = 5
	opSymlink     = 6
	opMknod       = 8
	opMkdir       = 9
	opUnlink      = 10
	opRmdir       = 11
	opRename      = 12
	opLink        = 13
	opOpen        = 14
	opRead        = 15
	opWrite       = 16
	opRelease     = 18
	opSetXattr    = 21
	opGetXattr    = 22
	opListXattr   = 23
	opRemoveXattr = 24
	opFlush       = 25
	opInit        = 26
	opOpenDir     = 27
	opReadDir     = 28
	opSetLock     = 32
	opSetLockWait = 33
	opCreate      = 35
	opInterrupt   = 36
	opIoctl       = 39
	opNotifyReply = 41
	opBatchForget = 42
	opFallocate   = 43
	opReadDirPlus = 44
	opRename2     = 45
	opTmpfile     = 51
	opStatx       = 52
	opCount       = 64 // above all opcodes
)

// Notification codes, which take the place of the error field in a message
// without a request.
const (
	notifyInvalInode = 2
	notifyInvalEntry = 3
	notifyStore      = 4
	notifyRetrieve   = 5
	notifyIncEpoch   = 8
	notifyPrune      = 9
)

// Sizes and offsets of fields, in bytes.
const (
	inHeaderBytes  = 40
	outHeaderBytes = 16
	writeInBytes   = 80  // struct fuse_in_header and fuse_write_in
	maxOutStruct   = 288 // largest structure of a reply
	readSizeAt     = 56  // fuse_read_in.size
	xattrSizeAt    = 40  // fuse_getxattr_in.size
	ioctlSizeAt    = 68  // fuse_ioctl_in.out_size
	interruptedAt  = 40  // fuse_interrupt_in.unique
	direntNameAt   = 16  // fuse_dirent.namelen
	entryModeAt    = 100 // fuse_entry_out.attr.mode

	flushHandleAt  = 40     // fuse_flush_in.fh
	renameDirAt    = 40     // fuse_rename_in.newdir
	setAttrValidAt = 40     // fuse_setattr_in.valid
	setAttrSize    = 1 << 3 // FATTR_SIZE
	writeHandleAt  = 40     // fuse_write_in.fh
	writeOffAt     = 48     // fuse_write_in.offset
	writeSizeAt    = 56     // fuse_write_in.size
	writeFlagsAt   = 60     // fuse_write_in.write_flags
)

// header is what the transport needs of struct fuse_in_header.
type header struct {
	op     uint32
	unique uint64
	node   uint64
	pid    uint32
}

func parseHeader(b []byte) header {
	e := binary.NativeEndian
	return header{op: e.Uint32(b[4:]), unique: e.Uint64(b[8:]), node: e.Uint64(b[16:]), pid: e.Uint32(b[32:])}
}

func uint32At(b []byte, at int) int {
	if len(b) < at+4 {
		return 0
	}
	return int(binary.NativeEndian.Uint32(b[at:]))
}

// maxReplySize returns the largest possible size of the reply to a request.
func maxReplySize(op uint32, in []byte) int {
	n := outHeaderBytes + maxOutStruct
	switch op {
	case opRead, opReadDir, opReadDirPlus:
		n += uint32At(in, readSizeAt)
	case opGetXattr, opListXattr:
		n += uint32At(in, xattrSizeAt)
	case opReadlink:
		n += meta.MaxTarget
	case opIoctl:
		n += uint32At(in, ioctlSizeAt)
	}
	return n
}

// errorReply makes a reply without a body.
func errorReply(unique uint64, errno syscall.Errno) []byte {
	b := make([]byte, outHeaderBytes)
	e := binary.NativeEndian
	e.PutUint32(b, outHeaderBytes)
	e.PutUint32(b[4:], uint32(-int32(errno)))
	e.PutUint64(b[8:], unique)
	return b
}

// replyRefs lists the references that a reply gives to the kernel: one lookup
// for each of nodes, and an open handle of opened unless that is 0.
type replyRefs struct {
	nodes  []nodeRef
	opened uint64
	parent uint64 // the directory of the entries
	lookup bool   // the reply is to a LOOKUP
	thread uint32 // the calling thread
}

// nodeRef is an inode in a reply, and the dentry at which the kernel has it
// from then on (0 if unknown).
type nodeRef struct {
	node, dentry uint64
	dir          bool
}

// isDirAt reads the mode in struct fuse_entry_out.
func isDirAt(entry []byte) bool {
	return uint32At(entry, entryModeAt)&syscall.S_IFMT == syscall.S_IFDIR
}

var dentrySeed = maphash.MakeSeed()

// dentryID returns a non-zero hash that identifies a name in a directory.
func dentryID(dir uint64, name string) uint64 {
	return dentryIDFromHash(dir, maphash.String(dentrySeed, name))
}

// dentryIDFromHash is dentryID for a name whose hash is known.
func dentryIDFromHash(dir, hash uint64) uint64 { return hash ^ dir*0x9e3779b97f4a7c15 | 1 }

// dentryOfOp returns the dentryID of the entry that op created or looked up.
func dentryOfOp(op any, node uint64) uint64 {
	switch op := op.(type) {
	case *meta.Lookup:
		return dentryID(node, op.Name)
	case *meta.Make:
		return dentryID(node, op.Name)
	case *meta.Link:
		return dentryID(node, op.Name)
	}
	return 0
}

// parseReplyRefs reads the references from an encoded reply, so that the counts
// match exactly what the kernel receives.
func parseReplyRefs(h header, op any, reply []byte) replyRefs {
	var refs replyRefs
	e := binary.NativeEndian
	if len(reply) < outHeaderBytes || e.Uint32(reply[4:]) != 0 {
		return refs
	}
	body := reply[outHeaderBytes:]
	switch h.op {
	case opOpen:
		refs.opened = h.node
	case opLookup, opSymlink, opMknod, opMkdir, opLink, opCreate, opTmpfile:
		if len(body) < entryOutBytes {
			return refs
		}
		if node := e.Uint64(body); node != 0 && node != rootNode && node&aliasBit == 0 {
			refs.nodes = []nodeRef{{node, dentryOfOp(op, h.node), isDirAt(body)}}
			if h.op == opCreate || h.op == opTmpfile {
				refs.opened = node
			}
		}
	case opReadDirPlus:
		eachDirent(body, func(entry, name []byte) {
			if node := e.Uint64(entry); node != 0 {
				refs.nodes = append(refs.nodes,
					nodeRef{node, dentryIDFromHash(h.node, maphash.Bytes(dentrySeed, name)), isDirAt(entry)})
			}
		})
	}
	return refs
}

// timeoutField refers to a cache timeout inside an encoded reply.
type timeoutField struct{ sec, nsec []byte }

func (v *timeoutField) clear() {
	if v != nil {
		clear(v.sec)
		clear(v.nsec)
	}
}

// shorten subtracts d from the timeout, stopping at zero.
func (v *timeoutField) shorten(d time.Duration) {
	if v == nil {
		return
	}
	e := binary.NativeEndian
	left := joinTime(e.Uint64(v.sec), e.Uint32(v.nsec))
	sec, nsec := splitTime(max(0, left-int64(d)))
	e.PutUint64(v.sec, sec)
	e.PutUint32(v.nsec, nsec)
}

// locksDir marks the requests during which the kernel holds their directory's
// lock exclusively.
var locksDir = [opCount]bool{
	opSetAttr: true, opSymlink: true, opMknod: true, opMkdir: true, opUnlink: true, opRmdir: true,
	opRename: true, opLink: true, opSetXattr: true, opCreate: true, opRename2: true, opTmpfile: true,
}

// cacheItem is one cacheable item in a reply: an entry that maps a name to a
// node (0 for a negative entry), and the node's attributes.
type cacheItem struct {
	dir   uint64
	name  []byte
	node  uint64
	entry *timeoutField // nil if the reply has no entry
	attr  *timeoutField
}

// nameAt gives the offset of the name in requests that are answered with an
// entry.
var nameAt = map[uint32]int{
	opLookup: inHeaderBytes, opSymlink: inHeaderBytes, opMknod: inHeaderBytes + 16, opMkdir: inHeaderBytes + 8,
	opLink: inHeaderBytes + 8, opCreate: inHeaderBytes + 16, opTmpfile: inHeaderBytes + 16,
}

// eachCacheItem visits the cacheable items of a reply.
func eachCacheItem(h header, in, reply []byte, visit func(cacheItem)) {
	e := binary.NativeEndian
	if len(reply) < outHeaderBytes || e.Uint32(reply[4:]) != 0 {
		return
	}
	body := reply[outHeaderBytes:]
	at, named := nameAt[h.op]
	switch {
	case h.op == opGetAttr || h.op == opSetAttr || h.op == opStatx:
		if len(body) >= 12 {
			visit(cacheItem{node: h.node, attr: &timeoutField{body[:8], body[8:12]}})
		}
	case named:
		if len(body) >= entryOutBytes && len(in) >= at {
			name, _, _ := bytes.Cut(in[at:], []byte{0})
			visit(entryCacheItem(h.node, name, body))
		}
	case h.op == opReadDirPlus:
		eachDirent(body, func(entry, name []byte) { visit(entryCacheItem(h.node, name, entry)) })
	}
}

// entryCacheItem reads struct fuse_entry_out.
func entryCacheItem(dir uint64, name, b []byte) cacheItem {
	return cacheItem{
		dir: dir, name: name, node: binary.NativeEndian.Uint64(b),
		entry: &timeoutField{b[16:24], b[32:36]}, attr: &timeoutField{b[24:32], b[36:40]},
	}
}

// eachDirent visits the entries of a READDIRPLUS reply.
func eachDirent(body []byte, visit func(entry, name []byte)) {
	for len(body) >= entryOutBytes+direntBytes {
		d := body[entryOutBytes:]
		n := uint32At(d, direntNameAt)
		if n > len(d)-direntBytes {
			return
		}
		visit(body[:entryOutBytes], d[direntBytes:direntBytes+n])
		size := entryOutBytes + (direntBytes+n+7)&^7
		if size > len(body) {
			return
		}
		body = body[size:]
	}
}

// notification encodes a message from the daemon to the kernel.
func notification(code uint32, body ...[]byte) []byte {
	b := make([]byte, outHeaderBytes)
	for _, x := range body {
		b = append(b, x...)
	}
	e := binary.NativeEndian
	e.PutUint32(b, uint32(len(b)))
	e.PutUint32(b[4:], code)
	return b
}

// invalInodeMessage invalidates a node's attributes and, unless pages is nil,
// that range of its pages. A length of 0 means to the end.
func invalInodeMessage(node uint64, pages *span) []byte {
	off, n := uint64(math.MaxUint64), uint64(0) // -1 means attributes only
	if pages != nil {
		off = pages.Off
		if pages.End != endOfFile {
			n = pages.End - pages.Off
		}
	}
	b := make([]byte, 24)
	e := binary.NativeEndian
	e.PutUint64(b, node)
	e.PutUint64(b[8:], off)
	e.PutUint64(b[16:], n)
	return notification(notifyInvalInode, b)
}

// storeMessage begins a message that puts n bytes, which follow it, into a node's
// pages.
func storeMessage(node, off uint64, n uint32) []byte {
	b := make([]byte, 24)
	e := binary.NativeEndian
	e.PutUint64(b, node)
	e.PutUint64(b[8:], off)
	e.PutUint32(b[16:], n)
	msg := notification(notifyStore, b)
	e.PutUint32(msg, uint32(len(msg))+n)
	return msg
}

// emptyRetrieveMessage asks for no bytes of a file. Its only effect is that the kernel sends NOTIFY_REPLY.
func emptyRetrieveMessage(node uint64) []byte {
	b := make([]byte, 32)
	binary.NativeEndian.PutUint64(b[8:], node)
	return notification(notifyRetrieve, b)
}

// invalEntryMessage drops an entry of a directory.
func invalEntryMessage(dir uint64, name string) []byte { return entryMessage(dir, name, 0) }

// expireEntryMessage makes the kernel revalidate an entry before its next
// lookup. Current users of the entry are not affected.
func expireEntryMessage(dir uint64, name string) []byte {
	const expireOnly = 1 << 0 // FUSE_EXPIRE_ONLY
	return entryMessage(dir, name, expireOnly)
}

// pruneMessage drops the entries of a node that are not in use.
func pruneMessage(node uint64) []byte {
	b := make([]byte, 24)
	binary.NativeEndian.PutUint32(b, 1) // count
	binary.NativeEndian.PutUint64(b[16:], node)
	return notification(notifyPrune, b)
}

func entryMessage(dir uint64, name string, flags uint32) []byte {
	b := make([]byte, 16)
	e := binary.NativeEndian
	e.PutUint64(b, dir)
	e.PutUint32(b[8:], uint32(len(name)))
	e.PutUint32(b[12:], flags)
	return notification(notifyInvalEntry, b, []byte(name), []byte{0})
}
