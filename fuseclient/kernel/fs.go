//go:build linux

package kernel

import (
	"math"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// rootNode is the node id of the mount's root in the FUSE protocol.
const rootNode = fuse.FUSE_ROOT_ID

// generation is the same for every node, because node ids are never reused.
const generation = 1

// fileSystem translates FUSE requests into operations. All its state is in the
// connection. It ignores go-fuse's cancel channels, because go-fuse cannot be
// told that the connection died; see Call.
type fileSystem struct {
	fuse.RawFileSystem // answers ENOSYS to what is not implemented here
	backend            Backend
	conn               *conn
	acl, locks, lower  bool // as in Config
	contended          contendedDirs
	contendedFiles     contendedInodes
	appends            splitAppends
}

var _ fuse.RawFileSystem = (*fileSystem)(nil)

// String names the file system to go-fuse.
func (*fileSystem) String() string { return fusemount.Subtype }

func (f *fileSystem) ino(node uint64) meta.Ino { return f.conn.ino(node) }

// status converts an error to the errno for the kernel.
func status(err error) fuse.Status { return fuse.Status(errs.Errno(err)) }

// cred returns the caller's credentials as the drive knows them.
func (f *fileSystem) cred(h *fuse.InHeader) meta.Cred { return f.conn.ids.cred(h.Uid, h.Gid) }

// do runs op and returns its result as R, together with the full answer. A
// result of another type is a bug in the Backend and gives errs.IO.
func do[R any](f *fileSystem, h *fuse.InHeader, op any) (R, core.Answer, error) {
	var zero R
	call, root := f.conn.call(h.Unique), f.conn.root()
	call.begin(op)
	a := f.backend.Do(call, op)
	if a.Err != nil {
		return zero, a, f.conn.staleIfRootChanged(root, a.Err)
	}
	r, ok := a.Result.(R)
	if !ok {
		return zero, a, errs.E("kernel.do", errs.IO, "backend answered with another type of result", nil)
	}
	call.result = a.Result
	return r, a, nil
}

// answerKind is the kind of reply that a cache timeout is for.
type answerKind int

const (
	answerAttr     answerKind = iota // attributes only
	answerSet                        // attributes after SETATTR
	answerEntry                      // an existing entry and its inode
	answerNew                        // a newly created entry
	answerNegative                   // a negative entry
)

// timeoutMargin makes a timeout end in the kernel no later than the Backend assumes, because the Backend does not
// invalidate what has expired. The kernel starts a timeout when the calling thread runs again, and rounds it up to a tick.
const timeoutMargin = core.Time(250 * time.Millisecond)

// cacheTimeouts is the only source of the cache timeouts in replies to Backend
// answers. It returns the answer's timeouts less the margin, except where the
// kernel cannot be trusted with them.
func (f *fileSystem) cacheTimeouts(kind answerKind, t core.Cache) core.Cache {
	switch kind {
	case answerNew:
		// The kernel applies the attributes of such a reply without
		// checking whether a newer answer overtook it (C2).
		t.Attr = 0
	case answerSet:
		// The same holds for SETATTR before Linux 6.16, the version that added
		// INC_EPOCH.
		if !f.conn.hasEpoch {
			t.Attr = 0
		}
	}
	if f.conn.noEntryCache || f.conn.entriesExpireAt.Load() != nil {
		t.Entry = 0
	}
	return core.Cache{Entry: max(0, t.Entry-timeoutMargin), Attr: max(0, t.Attr-timeoutMargin)}
}

func splitTime(ns int64) (sec uint64, nsec uint32) {
	s, n := ns/1e9, ns%1e9
	if n < 0 {
		s, n = s-1, n+1e9
	}
	return uint64(s), uint32(n)
}

func joinTime(sec uint64, nsec uint32) int64 {
	s := int64(sec)
	const second = int64(time.Second)
	if s > math.MaxInt64/second-1 {
		return math.MaxInt64
	}
	if s < math.MinInt64/second+1 {
		return math.MinInt64
	}
	return s*second + int64(nsec)
}

const blockSize = 4096

func (f *fileSystem) fillAttr(out *fuse.Attr, a *meta.Attr) {
	out.Ino, out.Size = uint64(a.Ino), a.Size
	out.Blocks = (a.Bytes + 511) / 512
	out.Atime, out.Atimensec = splitTime(a.Atime)
	out.Mtime, out.Mtimensec = splitTime(a.Mtime)
	out.Ctime, out.Ctimensec = splitTime(a.Ctime)
	out.Mode, out.Nlink = a.Mode, a.Nlink
	out.Uid, out.Gid = f.conn.ids.toMount(a)
	out.Rdev, out.Blksize = f.conn.rdev(a), blockSize
}

// fillEntry writes an entry reply for a.
func (f *fileSystem) fillEntry(out *fuse.EntryOut, a *meta.Attr, t core.Cache) {
	if f.conn.exposesStaleListing(a) {
		t.Attr = 0
	}
	out.NodeId, out.Generation = uint64(a.Ino), generation
	out.SetEntryTimeout(time.Duration(t.Entry))
	out.SetAttrTimeout(time.Duration(t.Attr))
	f.fillAttr(&out.Attr, a)
}

// doEntry runs op, whose result is an entry, and fills out. It refuses an inode
// whose node id would alias the root.
func (f *fileSystem) doEntry(h *fuse.InHeader, op any, kind answerKind, out *fuse.EntryOut) (*meta.EntryResult, core.Cache, error) {
	r, a, err := do[*meta.EntryResult](f, h, op)
	if err != nil {
		return nil, a.Cache, err
	}
	if err := f.checkChild(r.Attr.Ino); err != nil {
		f.backend.Forget(r.Attr.Ino, 1)
		return nil, a.Cache, err
	}
	t := f.cacheTimeouts(kind, a.Cache)
	f.fillEntry(out, &r.Attr, t)
	return r, t, nil
}

func (f *fileSystem) checkChild(ino meta.Ino) error {
	if ino == 0 || ino == f.conn.root() || ino == rootNode {
		return errs.E("kernel.entry", errs.IO, "the root appears below itself", nil)
	}
	return nil
}

// Lookup implements fuse.RawFileSystem.
func (f *fileSystem) Lookup(_ <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if name == "." || name == ".." {
		return f.lookupHandle(h, name == "..", out)
	}
	if a := f.conn.heldAt(entryKey{h.NodeId, name}); a != nil {
		f.conn.nodes.noteUnpinnedLookup(uint64(a.Ino))
		f.fillEntry(out, a, core.Cache{Entry: core.Time(heldEntryTimeout)})
		return fuse.OK
	}
	start, call := time.Now(), f.conn.call(h.Unique)
	if f.skipsLookup(call, h, name) {
		return fuse.ENOENT
	}
	r, t, err := f.doEntry(h, &meta.Lookup{Parent: f.ino(h.NodeId), Name: name}, answerEntry, out)
	if err == nil {
		f.conn.newNames.noteFound(call, dentryID(h.NodeId, name), &r.Attr)
		if t.Entry > 0 && f.conn.renamed.mayHaveCrossed(dentryID(h.NodeId, name), start) {
			t.Entry = 0
			out.SetEntryTimeout(0)
		}
		f.refreshACL(out)
		f.aliasIfRenameRaced(h, name, &r.Attr, out)
		if t.Entry > 0 {
			f.conn.noteRevalidation(caller(h.Pid), dentryID(h.NodeId, name), &r.Attr)
			f.conn.nodes.updateListing(h.NodeId, func(d *dirCache) { d.noteEntries(1, time.Duration(t.Entry)) })
		}
	}
	if errs.Is(err, errs.NotExist) {
		if t = f.cacheTimeouts(answerNegative, t); t.Entry > 0 {
			*out = fuse.EntryOut{} // node 0 means a negative entry
			out.SetEntryTimeout(time.Duration(t.Entry))
			return fuse.OK
		}
	}
	return status(err)
}

// Forget implements fuse.RawFileSystem.
func (f *fileSystem) Forget(node, n uint64) {
	if node == rootNode {
		return // no reply gives a reference to the root
	}
	f.conn.forget(node, n)
}

// doAttr runs op, whose result is attributes, and fills out.
func (f *fileSystem) doAttr(h *fuse.InHeader, op any, kind answerKind, out *fuse.AttrOut) fuse.Status {
	r, a, err := do[*meta.AttrResult](f, h, op)
	if err != nil {
		return status(err)
	}
	if !f.conn.exposesStaleListing(&r.Attr) {
		out.SetTimeout(time.Duration(f.cacheTimeouts(kind, a.Cache).Attr))
	}
	f.fillAttr(&out.Attr, &r.Attr)
	return fuse.OK
}

// getAttr returns the attributes of the request's inode and their cache
// timeout, once the kernel's size and pages agree with them. flags are those of
// GETATTR.
func (f *fileSystem) getAttr(h *fuse.InHeader, flags uint32) (*meta.Attr, time.Duration, error) {
	ino, call := f.ino(h.NodeId), f.conn.call(h.Unique)
	var op any = &meta.GetAttr{Ino: ino}
	var check systemCall
	var isCheck bool
	if f.contended.has(ino) {
		if check, isCheck = f.contended.pathCall(caller(h.Pid)); isCheck {
			op = core.GetAccess{Ino: ino}
		}
	}
	r, a, err := do[*meta.AttrResult](f, h, op)
	if call.retried = call.outOfOrder; call.retried {
		r, a, err = do[*meta.AttrResult](f, h, &meta.GetAttr{Ino: ino})
	}
	if err != nil {
		return nil, 0, err
	}
	if r.Attr.IsDir() {
		f.contended.note(ino, a.Contended)
	} else {
		f.contendedFiles.note(ino, a.Contended)
	}
	if isCheck && a.Contended && a.Cache.Attr <= 0 {
		f.conn.newNames.noteCheck(call, check, &r.Attr)
	}
	if f.conn.exposesStaleListing(&r.Attr) {
		if !f.conn.dropListing(call, h.NodeId) {
			return nil, 0, errs.E("kernel.getattr", errs.Interrupted, "", nil)
		}
		a.Cache.Attr = 0
	}
	switch late, ok := f.conn.syncKernelInode(call, &r.Attr, flags&fuse.FUSE_GETATTR_FH != 0); {
	case !ok:
		return nil, 0, errs.E("kernel.getattr", errs.Interrupted, "", nil)
	case late:
		return &r.Attr, 0, nil
	}
	return &r.Attr, time.Duration(f.cacheTimeouts(answerAttr, a.Cache).Attr), nil
}

// GetAttr implements fuse.RawFileSystem.
func (f *fileSystem) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	if f.conn.call(in.Unique).isProbe {
		return f.answerProbe(f.ino(in.NodeId), out)
	}
	a, timeout, err := f.getAttr(&in.InHeader, in.Flags())
	if err != nil {
		return status(err)
	}
	out.SetTimeout(timeout)
	f.fillAttr(&out.Attr, a)
	return fuse.OK
}

// Bits of statx(2) that an answer can hold.
const statxMask = 0x7ff | 0x800 // STATX_BASIC_STATS, STATX_BTIME

// Statx implements fuse.RawFileSystem: attributes with the time of birth.
func (f *fileSystem) Statx(_ <-chan struct{}, in *fuse.StatxIn, out *fuse.StatxOut) fuse.Status {
	a, timeout, err := f.getAttr(&in.InHeader, in.GetattrFlags)
	if err != nil {
		return status(err)
	}
	out.SetTimeout(timeout)
	s := &out.Statx
	s.Mask, s.Blksize = statxMask, blockSize
	s.Ino, s.Size, s.Blocks = uint64(a.Ino), a.Size, (a.Bytes+511)/512
	s.Mode, s.Nlink = uint16(a.Mode), a.Nlink
	s.Uid, s.Gid = f.conn.ids.toMount(a)
	s.Atime.Sec, s.Atime.Nsec = splitTime(a.Atime)
	s.Mtime.Sec, s.Mtime.Nsec = splitTime(a.Mtime)
	s.Ctime.Sec, s.Ctime.Nsec = splitTime(a.Ctime)
	s.Btime.Sec, s.Btime.Nsec = splitTime(a.Btime)
	// The encoding of dev_t in FUSE: 12 bits of minor split around major.
	rdev := f.conn.rdev(a)
	s.RdevMajor = rdev >> 8 & 0xfff
	s.RdevMinor = rdev&0xff | rdev>>12&0xfff00
	return fuse.OK
}

// setBits maps FUSE's bits of SETATTR to those of meta.SetAttr. FATTR_CTIME is
// ignored: the servers keep ctime. FATTR_FH and FATTR_LOCKOWNER carry nothing
// that is needed.
var setBits = []struct{ fattr, set uint32 }{
	{fuse.FATTR_MODE, meta.SetMode},
	{fuse.FATTR_UID, meta.SetUID},
	{fuse.FATTR_GID, meta.SetGID},
	{fuse.FATTR_SIZE, meta.SetSize},
	{fuse.FATTR_KILL_SUIDGID, meta.KillPriv},
}

// setAny is the set of all bits that select an attribute.
const setAny = fuse.FATTR_MODE | fuse.FATTR_UID | fuse.FATTR_GID | fuse.FATTR_SIZE | fuse.FATTR_ATIME | fuse.FATTR_ATIME_NOW |
	fuse.FATTR_MTIME | fuse.FATTR_MTIME_NOW | fuse.FATTR_CTIME | fuse.FATTR_KILL_SUIDGID

func setAttrOp(ino meta.Ino, in *fuse.SetAttrIn) *meta.SetAttr {
	op := &meta.SetAttr{
		Ino: ino, Mode: in.Mode & meta.ModePerm, UID: in.Uid, GID: in.Gid, Size: in.Size,
	}
	for _, b := range setBits {
		if in.Valid&b.fattr != 0 {
			op.Set |= b.set
		}
	}
	// With HANDLE_KILLPRIV_V2 the daemon, not the kernel, clears setuid and
	// setgid on a change of owner, unless the same call sets the mode. A
	// request with no bit set is chown(2) with neither owner nor group, which
	// clears them too.
	if op.Set&(meta.SetUID|meta.SetGID) != 0 && op.Set&meta.SetMode == 0 || in.Valid&setAny == 0 {
		op.Set |= meta.KillPriv
	}
	switch {
	case in.Valid&fuse.FATTR_ATIME_NOW != 0:
		op.Set |= meta.SetAtimeNow
	case in.Valid&fuse.FATTR_ATIME != 0:
		op.Set |= meta.SetAtime
		op.Atime = joinTime(in.Atime, in.Atimensec)
	}
	switch {
	case in.Valid&fuse.FATTR_MTIME_NOW != 0:
		op.Set |= meta.SetMtimeNow
	case in.Valid&fuse.FATTR_MTIME != 0:
		op.Set |= meta.SetMtime
		op.Mtime = joinTime(in.Mtime, in.Mtimensec)
	}
	return op
}

// SetAttr implements fuse.RawFileSystem.
func (f *fileSystem) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	if raisesEvent(in) {
		st := f.doAttr(&in.InHeader, &meta.GetAttr{Ino: f.ino(in.NodeId)}, answerAttr, out)
		out.SetTimeout(0)
		return st
	}
	if in.Valid&fuse.FATTR_SIZE != 0 {
		if _, st := f.conn.admitOpen(&in.InHeader, syscall.O_WRONLY); !st.Ok() {
			return st
		}
	}
	if in.Valid&(fuse.FATTR_SIZE|fuse.FATTR_FH) == fuse.FATTR_SIZE { // truncate(2), which no OPEN precedes
		if st := f.checkNotRunning(&in.InHeader); !st.Ok() {
			return st
		}
	}
	op := setAttrOp(f.ino(in.NodeId), in)
	op.Cred = f.credOn(&in.InHeader, in.NodeId)
	op.UID, op.GID = f.conn.ids.toDrive(op.UID, op.GID)
	if op.Set == 0 {
		return f.doAttr(&in.InHeader, &meta.GetAttr{Ino: op.Ino}, answerAttr, out)
	}
	st := f.doAttr(&in.InHeader, op, answerSet, out)
	switch call := f.conn.call(in.Unique); {
	case op.Set&meta.SetSize != 0 && f.conn.beforeTruncation(call, op.Ino):
		out.SetTimeout(0)
	case call.raiseTo > 0:
		f.conn.raiseBeforeReply(call, op.Ino)
		out.SetTimeout(0)
	}
	return st
}

// StatFs implements fuse.RawFileSystem. Free space is the smaller of what the
// quota and the cluster's disks allow. Without a file quota, the number of free
// inodes is a large constant.
func (f *fileSystem) StatFs(_ <-chan struct{}, h *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	r, _, err := do[*meta.StatFSResult](f, h, &meta.StatFS{})
	if err != nil {
		return status(err)
	}
	free := r.FreeBytes
	if r.MaxBytes > 0 {
		free = min(free, r.MaxBytes-min(r.Bytes, r.MaxBytes))
	}
	freeFiles := uint64(1) << 32
	if r.MaxFiles > 0 {
		freeFiles = r.MaxFiles - min(r.Files, r.MaxFiles)
	}
	used := (r.Bytes + blockSize - 1) / blockSize
	*out = fuse.StatfsOut{
		Blocks: used + free/blockSize, Bfree: free / blockSize, Bavail: free / blockSize,
		Files: r.Files + freeFiles, Ffree: freeFiles,
		Bsize: blockSize, Frsize: blockSize, NameLen: meta.MaxName,
	}
	return fuse.OK
}
