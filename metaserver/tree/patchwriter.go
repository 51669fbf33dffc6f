package tree

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"

	"agentdrive/metaserver/meta"
)

// patchWriter turns the result of a patchBuilder into records.
type patchWriter struct {
	ours, theirs side
	mark         *mergeMark // may be nil
	nextContent  uint64
	quotas       *quotaPatch // nil without directory quotas
	emit         func(key, val []byte) error
	err          error // the first; nothing is emitted after it
}

func (w *patchWriter) fail(err error) { w.err = cmp.Or(w.err, err) }

func (w *patchWriter) set(k, val []byte) {
	if w.err == nil {
		w.err = w.emit(k, val)
	}
}

// update is set, unless ours has that value.
func (w *patchWriter) update(k, val []byte) {
	old, _, err := w.ours.v.Get(k)
	w.fail(err)
	if !bytes.Equal(old, val) {
		w.set(k, val)
	}
}

// write emits the orphans last, because they may be deleted as soon as they are applied.
func (w *patchWriter) write(inodes []*patchedInode, entries map[string][]byte) error {
	w.writeMergeMarks()
	for i := 0; i < len(inodes) && w.err == nil; i++ {
		w.writeInode(inodes[i])
	}
	for _, k := range slices.Sorted(maps.Keys(entries)) {
		w.update([]byte(k), entries[k])
	}
	if w.quotas != nil {
		w.quotas.write(w)
	}
	var o orphan
	for _, n := range inodes {
		if len(n.links) > 0 {
			continue
		}
		if (w.ours.Bound || w.quotas != nil) && o.Dir != n.lastDir && w.err == nil {
			o.Above, w.err = w.ours.Above(w.ours.v, n.lastDir)
		}
		o.Dir, o.Name = n.lastDir, n.lastName
		w.set(w.ours.orphanKey(n.ino), encode(&o))
	}
	return w.err
}

func (w *patchWriter) writeInode(p *patchedInode) {
	old := inode{Attr: meta.Attr{Ino: p.ino, Nlink: 2}}
	if p.old != nil {
		old = p.old.inode
	}
	n := old
	if p.source != nil {
		if p.old == nil || p.old.xattrs != p.source.xattrs {
			w.copyXattrs(&n, p.source)
		}
		copyAttributes(&n, &p.source.inode)
		if p.source.Written == unwritten {
			w.writeData(&n, p.source.data)
		} else if n.IsRegular() && !sameContent(&old, &p.source.inode) {
			w.copyContent(&n, &p.source.inode)
		}
	}
	w.writeLinks(&n, p)
	n.Mtime, n.Ctime = cmp.Or(p.touched, n.Mtime), cmp.Or(p.touched, n.Ctime)
	if n.IsDir() {
		n.Size = old.Size + uint64(p.entries)
		n.DataVersion++
		if n.Nlink > 0 {
			n.Nlink = old.Nlink + uint32(p.subdirs)
		}
	}
	if w.quotas != nil {
		w.quotas.book(p, &n)
	}
	w.update(w.ours.inodeKey(n.Ino), encode(&n))
}

func (w *patchWriter) writeLinks(n *inode, p *patchedInode) {
	if p.old != nil && p.old.Parent == 0 {
		before, err := w.ours.parents(w.ours.v, &p.old.inode)
		w.fail(err)
		for _, dir := range slices.Sorted(maps.Keys(before)) {
			w.set(w.ours.parentKey(n.Ino, dir), nil)
		}
	}
	n.Nlink, n.Parent = 0, 0
	for _, dir := range slices.Sorted(maps.Keys(p.links)) {
		n.Nlink += p.links[dir]
		if len(p.links) == 1 && n.Nlink == 1 {
			n.Parent = dir
		} else {
			w.set(w.ours.parentKey(n.Ino, dir), encode(&count{p.links[dir]}))
		}
	}
	if p.lastName != "" {
		n.NameHint = nameHint(p.lastName)
	}
}

func (w *patchWriter) copyXattrs(n *inode, source *comparedFile) {
	ours, err := w.ours.largeXattrs(n)
	theirs := source.largeXattrs
	w.fail(err)
	for _, name := range slices.Sorted(maps.Keys(ours)) {
		if _, kept := theirs[name]; !kept {
			w.set(w.ours.xattrKey(n.Ino, name), nil)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(theirs)) {
		w.update(w.ours.xattrKey(n.Ino, name), encode(&xattrRec{[]byte(theirs[name])}))
	}
	n.Small, n.XattrSize, n.XattrKeys = source.Small, source.XattrSize, source.XattrKeys
}

func copyAttributes(n, source *inode) {
	attr := source.Attr
	attr.Ino, attr.Bytes, attr.DataVersion = n.Ino, n.Bytes, n.DataVersion
	n.Attr, n.Target = attr, source.Target
	if n.Original = source.id().ino; n.Original == n.Ino {
		n.Original = 0
	}
}

// copyContent gives n the extents of source, a page at a time. New extents get a new version,
// as after a write, so that mounts and compaction discard what they have read.
func (w *patchWriter) copyContent(n, source *inode) {
	old := *n
	holder, _ := w.theirs.locate(source.Ino)
	if n.Content == 0 {
		n.Content = w.nextContent
		w.nextContent++
	}
	n.DataVersion++
	n.Written, n.Trim, n.Extents, n.Bytes = source.content(), trim{}, 0, 0
	for from := uint64(0); from < meta.MaxSize && w.err == nil; {
		theirs, more, theirsErr := holder.collect(holder.v, source, from, maxCut, func(*extent) bool { return true })
		to := uint64(meta.MaxSize)
		if more {
			to = theirs[len(theirs)-1].end()
		}
		ours, _, oursErr := w.ours.collect(w.ours.v, &old, from, math.MaxInt, func(e *extent) bool { return e.end() <= to })
		w.fail(cmp.Or(oursErr, theirsErr))
		w.replaceExtents(n, old.Trim, ours, slices.DeleteFunc(theirs, func(e extent) bool { return source.Trim.covers(&e) }))
		from = to
	}
}

// replaceExtents emits the difference between two lists in key order.
func (w *patchWriter) replaceExtents(n *inode, dead trim, ours, theirs []extent) {
	for _, e := range theirs {
		kept := false
		for ; len(ours) > 0 && ours[0].end() <= e.end(); ours = ours[1:] {
			if ours[0].end() < e.end() {
				w.set(w.ours.extentKey(n.Content, ours[0].end()-1), nil)
				continue
			}
			e.Version = ours[0].Version
			kept = !dead.covers(&ours[0]) && bytes.Equal(encode(&ours[0]), encode(&e))
		}
		if !kept {
			e.Version = n.DataVersion
			w.set(w.ours.extentKey(n.Content, e.end()-1), encode(&e))
		}
		n.Extents++
		n.Bytes += uint64(e.Len)
	}
	for i := range ours {
		w.set(w.ours.extentKey(n.Content, ours[i].end()-1), nil)
	}
}
