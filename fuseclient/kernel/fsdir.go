//go:build linux

package kernel

import (
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Offsets in a directory stream: 0 is the start, 1 follows ".", 2 follows "..",
// and any other is the cookie of the previous entry. The servers issue no
// cookie below 3.
const (
	offStart  = 0
	offDotDot = 2
)

// Bytes of a directory reply: struct fuse_dirent and struct fuse_entry_out.
const (
	direntBytes   = 24
	entryOutBytes = 128
	typicalName   = 24 // guess of a name's length, for the size of a page
)

func entryBytes(name string, plus bool) int {
	n := (direntBytes + len(name) + 7) &^ 7
	if plus {
		n += entryOutBytes
	}
	return n
}

// OpenDir implements fuse.RawFileSystem. A directory handle needs no position,
// because cookies stay valid when the directory changes.
func (f *fileSystem) OpenDir(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if !f.conn.openListing(in, out) {
		return fuse.EINTR
	}
	f.conn.openDirs.add(f.ino(in.NodeId), 1)
	return fuse.OK
}

// ReleaseDir implements fuse.RawFileSystem.
func (f *fileSystem) ReleaseDir(in *fuse.ReleaseIn) {
	f.conn.openDirs.add(f.ino(in.NodeId), -1)
	f.conn.closeListing(in.NodeId, in.Fh)
	f.contended.takeRest(in.Fh, offStart)
}

// FsyncDir implements fuse.RawFileSystem. It makes the directory's entries
// durable.
func (f *fileSystem) FsyncDir(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	_, _, err := do[*meta.EmptyResult](f, &in.InHeader, core.Fsync{Ino: f.ino(in.NodeId)})
	return status(err)
}

// ReadDir implements fuse.RawFileSystem.
func (f *fileSystem) ReadDir(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	return status(f.readDir(in, out, false))
}

// ReadDirPlus implements fuse.RawFileSystem.
func (f *fileSystem) ReadDirPlus(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	return status(f.readDir(in, out, true))
}

// dirWriter fills the kernel's buffer.
type dirWriter struct {
	f         *fileSystem
	out       *fuse.DirEntryList
	dir       uint64 // node
	free      int    // bytes left
	plus      bool
	namesOnly bool // the entries have no attributes and pins, even if plus is set

	entryTimeout time.Duration // the longest that was written
}

// writeDots writes "." and ".." unless the stream has passed them. ".." shows
// the directory's own inode number, because the parent may be outside the
// mount.
func (w *dirWriter) writeDots(off uint64, ino meta.Ino) {
	for i, name := range []string{".", ".."} {
		if off > uint64(i) {
			continue
		}
		d := fuse.DirEntry{Name: name, Ino: uint64(ino), Mode: meta.ModeDir, Off: uint64(i + 1)}
		if w.plus {
			// Node 0: the kernel takes no reference for these two.
			w.out.AddDirLookupEntry(d)
		} else {
			w.out.AddDirEntry(d)
		}
		w.free -= entryBytes(name, w.plus)
	}
}

// writeGroup writes entries that share a cookie. It writes all or none, because
// the stream can resume only after the whole group, and reports whether they
// fit. timeouts is nil if all are zero.
func (w *dirWriter) writeGroup(g []meta.DirEntry, timeouts []core.Cache) bool {
	need := 0
	for i := range g {
		need += entryBytes(g[i].Name, w.plus)
	}
	if need > w.free {
		return false
	}
	w.free -= need
	for i := range g {
		e := &g[i]
		d := fuse.DirEntry{Name: e.Name, Ino: uint64(e.Attr.Ino), Mode: e.Attr.Mode, Off: e.Cookie}
		switch {
		case w.plus && w.namesOnly:
			w.out.AddDirLookupEntry(d) // node 0
		case w.plus && w.f.conn.heldAt(entryKey{w.dir, e.Name}) != nil:
			w.out.AddDirLookupEntry(d) // node 0: the kernel keeps its existing entry
			w.f.backend.Forget(e.Attr.Ino, 1)
		case w.plus:
			var t core.Cache
			if timeouts != nil {
				t = w.f.cacheTimeouts(answerEntry, timeouts[i])
			}
			w.entryTimeout = max(w.entryTimeout, time.Duration(t.Entry))
			w.f.fillEntry(w.out.AddDirLookupEntry(d), &e.Attr, t)
		default:
			w.out.AddDirEntry(d)
		}
	}
	return true
}

func (f *fileSystem) readDir(in *fuse.ReadIn, out *fuse.DirEntryList, plus bool) error {
	const op = "kernel.readdir"
	ino := f.ino(in.NodeId)
	w := &dirWriter{f: f, out: out, dir: in.NodeId, free: int(in.Size), plus: plus}
	if in.Fh&handleCachesDir != 0 {
		f.conn.beginFill(in)
	}
	cookie := in.Offset
	if cookie <= offDotDot {
		w.writeDots(cookie, ino)
		cookie = offStart
	}
	r, a, err := w.fetch(in, cookie)
	if err != nil {
		return err
	}
	given := 0 // entries taken into the reply
	defer func() { f.unpin(r, given) }()
	if plus && !w.namesOnly && !r.Plus {
		return errs.E(op, errs.IO, "page without attributes", nil)
	}
	if len(r.Entries) == 0 && !r.EOF {
		return errs.E(op, errs.IO, "empty page before the end", nil)
	}
	for i := range r.Entries {
		if err := f.checkChild(r.Entries[i].Attr.Ino); err != nil {
			return err
		}
		if r.Entries[i].Cookie <= offDotDot {
			return errs.E(op, errs.IO, "reserved cookie", nil)
		}
	}
	if a.Lives != nil && len(a.Lives) != len(r.Entries) {
		return errs.E(op, errs.IO, "lifetimes do not match the page", nil)
	}
	for given < len(r.Entries) {
		end := given + 1
		for end < len(r.Entries) && r.Entries[end].Cookie == r.Entries[given].Cookie {
			end++
		}
		var timeouts []core.Cache
		if a.Lives != nil {
			timeouts = a.Lives[given:end]
		}
		if !w.writeGroup(r.Entries[given:end], timeouts) {
			break
		}
		given = end
	}
	if given == 0 && len(r.Entries) > 0 && in.Offset >= offDotDot {
		return errs.E(op, errs.IO, "entries of one cookie exceed the kernel's buffer", nil)
	}
	if w.namesOnly {
		f.contended.keepRest(in.Fh, r, given)
	}
	if given > 0 {
		f.conn.nodes.updateListing(in.NodeId, func(d *dirCache) { d.noteEntries(uint64(given), w.entryTimeout) })
	}
	return nil
}

// fetch returns the entries after cookie. Those of a contended directory come without attributes,
// which could not be cached, and in one round trip for the whole listing. A handle that caches
// keeps no such rest, which could be older than the pages that it would be added to.
func (w *dirWriter) fetch(in *fuse.ReadIn, cookie uint64) (*meta.DirResult, core.Answer, error) {
	if rest := w.f.contended.takeRest(in.Fh, cookie); rest != nil {
		w.namesOnly = true
		return rest, core.Answer{}, nil
	}
	typical := direntBytes + typicalName
	if w.plus {
		typical += entryOutBytes
	}
	op := &meta.ReadDir{Dir: w.f.ino(w.dir), Cookie: cookie, Limit: uint32(max(1, w.free/typical)), Plus: w.plus}
	w.namesOnly = w.f.contended.has(op.Dir) && in.Fh&handleCachesDir == 0
	if w.namesOnly {
		op.Limit, op.Plus = contendedPage, false
	}
	return do[*meta.DirResult](w.f, &in.InHeader, op)
}

// unpin returns the pins of the page's entries that did not fit into the reply.
func (f *fileSystem) unpin(r *meta.DirResult, given int) {
	if !r.Plus {
		return
	}
	for i := range r.Entries[given:] {
		f.backend.Forget(r.Entries[given+i].Attr.Ino, 1)
	}
}
