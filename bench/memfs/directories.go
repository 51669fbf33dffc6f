package memfs

import (
	"slices"
	"strings"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// The kernel is the only client and checks names and types against its cache
// first, so these methods do not repeat its checks.

// fillEntry answers with n, or with a negative entry if n is nil.
func fillEntry(n *inode, out *fuse.EntryOut) fuse.Status {
	out.SetEntryTimeout(cacheTimeout)
	if n != nil {
		n.lookups++
		out.NodeId, out.Attr = n.Ino, n.Attr
		out.SetAttrTimeout(cacheTimeout)
	}
	return fuse.OK
}

func (fs *filesystem) Lookup(_ <-chan struct{}, in *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fillEntry(fs.inodes[in.NodeId].children[name], out)
}

func (fs *filesystem) create(in *fuse.InHeader, name string, mode uint32, data []byte, out *fuse.EntryOut) fuse.Status {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n, dir := fs.newInode(mode, in.Owner), fs.inodes[in.NodeId]
	n.data, n.Size = data, uint64(len(data))
	dir.children[name] = n
	dir.touch()
	return fillEntry(n, out)
}

func (fs *filesystem) Create(_ <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	return fs.create(&in.InHeader, name, in.Mode|syscall.S_IFREG, nil, &out.EntryOut)
}

func (fs *filesystem) Mkdir(_ <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	return fs.create(&in.InHeader, name, in.Mode|syscall.S_IFDIR, nil, out)
}

func (fs *filesystem) Symlink(_ <-chan struct{}, in *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	return fs.create(in, name, syscall.S_IFLNK|0o777, []byte(target), out)
}

func (fs *filesystem) Link(_ <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n, dir := fs.inodes[in.Oldnodeid], fs.inodes[in.NodeId]
	n.Nlink++
	dir.children[name] = n
	dir.touch()
	return fillEntry(n, out)
}

// remove takes name out of dir, if it is there.
func (fs *filesystem) remove(dir *inode, name string) fuse.Status {
	if n := dir.children[name]; n != nil {
		if len(n.children) > 0 {
			return fuse.Status(syscall.ENOTEMPTY)
		}
		delete(dir.children, name)
		n.Nlink--
		fs.dropIfUnused(n)
	}
	dir.touch()
	return fuse.OK
}

func (fs *filesystem) Unlink(_ <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fs.remove(fs.inodes[in.NodeId], name)
}

func (fs *filesystem) Rmdir(cancel <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	return fs.Unlink(cancel, in, name)
}

func (fs *filesystem) Rename(_ <-chan struct{}, in *fuse.RenameIn, oldName, newName string) fuse.Status {
	const noReplace = 1
	if in.Flags&^noReplace != 0 {
		return fuse.EINVAL
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	from, to := fs.inodes[in.NodeId], fs.inodes[in.Newdir]
	status := fs.remove(to, newName)
	if status.Ok() {
		to.children[newName] = from.children[oldName]
		delete(from.children, oldName)
		from.touch()
	}
	return status
}

func (fs *filesystem) OpenDir(_ <-chan struct{}, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.lastID++
	out.Fh, out.OpenFlags = fs.lastID, fuse.FOPEN_CACHE_DIR|fuse.FOPEN_KEEP_CACHE
	return fuse.OK
}

func (fs *filesystem) ReleaseDir(in *fuse.ReleaseIn) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	delete(fs.listings, in.Fh)
}

// listing returns the entries from the request's offset on. A handle keeps its
// listing, so that offsets stay valid while entries are removed.
func (fs *filesystem) listing(in *fuse.ReadIn) []fuse.DirEntry {
	entries, ok := fs.listings[in.Fh]
	if !ok || in.Offset == 0 {
		entries = nil
		for name, n := range fs.inodes[in.NodeId].children {
			entries = append(entries, fuse.DirEntry{Name: name, Ino: n.Ino, Mode: n.Mode})
		}
		slices.SortFunc(entries, func(a, b fuse.DirEntry) int { return strings.Compare(a.Name, b.Name) })
		fs.listings[in.Fh] = entries
	}
	return entries[min(in.Offset, uint64(len(entries))):]
}

func (fs *filesystem) ReadDir(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for _, e := range fs.listing(in) {
		if !out.AddDirEntry(e) {
			break
		}
	}
	return fuse.OK
}

func (fs *filesystem) ReadDirPlus(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for _, e := range fs.listing(in) {
		entry := out.AddDirLookupEntry(e)
		if entry == nil {
			break
		}
		fillEntry(fs.inodes[in.NodeId].children[e.Name], entry)
	}
	return fuse.OK
}
