package tree

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"

	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// patchWriter turns a planner.Patch into records.
type patchWriter struct {
	family      *family
	ours        *version
	nextContent uint64
	quotas      *quotaPatch // nil without directory quotas
	emit        func(key, val []byte) error
	err         error // the first; nothing is emitted after it
}

func (w *patchWriter) fail(err error) { w.err = cmp.Or(w.err, err) }

func (w *patchWriter) set(k, val []byte) {
	if w.err == nil {
		w.err = w.emit(k, val)
	}
}

// update is set, but emits nothing if ours already has that value.
func (w *patchWriter) update(k, val []byte) {
	old, _, err := w.ours.v.Get(k)
	w.fail(err)
	if !bytes.Equal(old, val) {
		w.set(k, val)
	}
}

// writeMergeMarks writes the mark of a merge or an update. A rollback, whose source is a pin of the
// drive itself, instead gives the drive all the marks that it had at that pin.
func (w *patchWriter) writeMergeMarks(mark *record.MergeMark) {
	if mark.Layer != w.ours.Layer {
		w.update(w.ours.mergeMarkKey(mark.Layer), encode(mark))
		return
	}
	snapshot := w.family.version(mark.Point).v
	w.fail(layers.Changes(layered(snapshot), layered(w.ours.v), prefixCounter, func(k []byte) error {
		if len(k) == len(w.ours.counterKey()) || bytes.HasPrefix(k, w.ours.quotaKeys()) { // not a mark
			return nil
		}
		val, _, err := snapshot.Get(k)
		w.update(k, val)
		return err
	}))
}

// write emits the inodes with their extents, the entries, the quotas, and then the orphans.
// The orphans come last, because they may be deleted as soon as their page is applied.
func (w *patchWriter) write(patch *planner.Patch) error {
	for i := 0; i < len(patch.Inodes) && w.err == nil; i++ {
		w.writeInode(patch.Inodes[i])
	}
	w.writeEntries(patch.Entries)
	if w.quotas != nil {
		w.quotas.write(w)
	}
	var o orphan
	for _, n := range patch.Inodes {
		if len(n.Links) > 0 {
			continue
		}
		if (w.ours.Bound || w.quotas != nil) && o.Dir != n.Last.Dir && w.err == nil {
			o.Above, w.err = w.ours.Above(w.ours.v, n.Last.Dir)
		}
		o.Dir, o.Name = n.Last.Dir, n.Last.Name
		w.set(w.ours.orphanKey(n.Ino), encode(&o))
	}
	return w.err
}

// writeEntries emits the entries in the order of their keys, in which the store takes them fastest.
func (w *patchWriter) writeEntries(entries []*planner.Entry) {
	var edits []edit
	for _, e := range entries {
		if e.Old == e.New {
			continue
		}
		var val []byte
		if e.New != nil {
			val = encode(&entry{Ino: e.New.Ino, Type: e.New.Result().Mode & meta.ModeType})
		}
		edits = append(edits, edit{w.ours.entryKey(e.At.Dir, e.At.Name), val})
	}
	slices.SortFunc(edits, func(a, b edit) int { return bytes.Compare(a.key, b.key) })
	for _, e := range edits {
		w.set(e.key, e.val)
	}
}

// writeInode starts from our record, so the inode keeps what belongs to this drive, such as its content id.
func (w *patchWriter) writeInode(p *planner.Inode) {
	old, oldXattrs := inode{Attr: meta.Attr{Ino: p.Ino, Nlink: 2}}, ""
	if p.Old != nil {
		old, oldXattrs = p.Old.Inode, p.Old.AllXattrs
	}
	n := old
	if p.Source != nil {
		if oldXattrs != p.Source.AllXattrs {
			w.copyXattrs(&n, p.Source)
		}
		copyAttributes(&n, &p.Source.Inode)
		if p.Source.IsUnwritten() {
			w.writeData(&n, p.Source.Data)
		} else if p.KeepsData {
			n.Written = p.Source.Stamp()
		} else if n.IsRegular() && (p.Old == nil || !planner.SameContent(p.Old, p.Source)) {
			w.copyContent(&n, &p.Source.Inode, w.family.version(p.SourceAt))
		}
	}
	w.writeLinks(&n, p)
	n.Mtime, n.Ctime = cmp.Or(p.Touched, n.Mtime), cmp.Or(p.Touched, n.Ctime)
	if n.IsDir() {
		n.Size = old.Size + uint64(p.Entries)
		n.DataVersion++
		if n.Nlink > 0 {
			n.Nlink = old.Nlink + uint32(p.Subdirs)
		}
	}
	if w.quotas != nil {
		w.quotas.book(p, &n)
	}
	if val := encode(&n); p.Old == nil || !bytes.Equal(val, encode(&old)) {
		w.set(w.ours.inodeKey(n.Ino), val)
	}
}

// writeLinks sets Nlink and Parent. An inode with several names has a record for each parent instead.
func (w *patchWriter) writeLinks(n *inode, p *planner.Inode) {
	if p.Old != nil && p.Old.Parent == 0 {
		before, err := w.ours.Parents(&p.Old.Inode)
		w.fail(err)
		for _, link := range before {
			w.set(w.ours.parentKey(n.Ino, link.Dir), nil)
		}
	}
	n.Nlink, n.Parent = 0, 0
	for _, link := range p.Links {
		n.Nlink += link.Names
		if len(p.Links) == 1 && n.Nlink == 1 {
			n.Parent = link.Dir
		} else {
			w.set(w.ours.parentKey(n.Ino, link.Dir), encode(&count{link.Names}))
		}
	}
	if p.Last.Name != "" {
		n.NameHint = nameHint(p.Last.Name)
	}
}

func (w *patchWriter) copyXattrs(n *inode, source *planner.File) {
	ours, err := w.ours.LargeXattrs(n)
	theirs := source.LargeXattrs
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

// copyAttributes also notes the first number of the source, so that later merges recognize the copy as the same file.
func copyAttributes(n, source *inode) {
	attr := source.Attr
	attr.Ino, attr.Bytes, attr.DataVersion = n.Ino, n.Bytes, n.DataVersion
	n.Attr, n.Target = attr, source.Target
	if n.Original = cmp.Or(source.Original, source.Ino); n.Original == n.Ino {
		n.Original = 0
	}
}

// copyContent gives n the extents of source, which the version holder stores. It copies no data: both
// files then name the same blocks. If it must walk all extents, it reads a page at a time, to bound the memory.
// New extents get a new version, as after a write, so that mounts and compaction discard what they have read.
func (w *patchWriter) copyContent(n, source *inode, holder *version) {
	old := *n
	if n.Content == 0 {
		n.Content = w.nextContent
		w.nextContent++
	}
	n.DataVersion++
	n.Written, n.Trim, n.Extents, n.Bytes = source.Stamp(), trim{}, 0, 0
	changed, err := diffExtents(w.ours, &old, holder, source)
	w.fail(err)
	if changed != nil {
		w.replaceExtents(n, trim{}, changed.ours, changed.theirs)
		n.Extents, n.Bytes = source.Extents, source.Bytes
		return
	}
	for from := uint64(0); from < meta.MaxSize && w.err == nil; {
		theirs, more, theirsErr := holder.collect(holder.v, source, from, maxCut, func(*extent) bool { return true })
		to := uint64(meta.MaxSize)
		if more {
			to = theirs[len(theirs)-1].end()
		}
		ours, _, oursErr := w.ours.collect(w.ours.v, &old, from, math.MaxInt, func(e *extent) bool { return e.end() <= to })
		w.fail(cmp.Or(oursErr, theirsErr))
		w.replaceExtents(n, old.Trim, ours, slices.DeleteFunc(theirs, func(e extent) bool { return e.isTrimmed(source.Trim) }))
		from = to
	}
}

// replaceExtents emits the records that turn the list ours into the list theirs, and counts theirs in n.
// Both are in key order. An extent that both have is kept, unless the trim dead covers it. For example,
// if theirs has only appended to a large file, the patch has only the new extents.
func (w *patchWriter) replaceExtents(n *inode, dead trim, ours, theirs []extent) {
	for _, e := range theirs {
		kept := false
		for ; len(ours) > 0 && ours[0].end() <= e.end(); ours = ours[1:] {
			if ours[0].end() < e.end() {
				w.set(w.ours.extentKey(n.Content, ours[0].end()-1), nil)
				continue
			}
			e.Version = ours[0].Version
			kept = !ours[0].isTrimmed(dead) && bytes.Equal(encode(&ours[0]), encode(&e))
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

// writeData replaces the content of n with bytes that the planner has made, as inline extents. The new
// content id is also the content's stamp. Ids and stamps come from one counter, and ApplyPatch
// advances that counter only past content ids, so a separate stamp could be given out again.
func (w *patchWriter) writeData(n *inode, data []byte) {
	old, _, err := w.ours.collect(w.ours.v, n, 0, math.MaxInt, func(*extent) bool { return true })
	w.fail(err)
	w.replaceExtents(n, n.Trim, old, nil)
	n.Content, n.Written = w.nextContent, record.ContentStamp{Layer: w.ours.Layer, Serial: w.nextContent}
	w.nextContent++
	n.DataVersion++
	n.Trim, n.Extents, n.Bytes = trim{}, 0, 0
	for piece := range slices.Chunk(data, meta.MaxInline) {
		e := meta.Extent{Off: n.Bytes, Len: uint32(len(piece)), Kind: meta.ExtentInline, Inline: piece}
		w.replaceExtents(n, trim{}, nil, []extent{{Extent: e}})
	}
}
