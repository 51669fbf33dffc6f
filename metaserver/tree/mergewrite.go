package tree

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// A merge can give a file bytes that neither side has. They travel in the patch as inline
// extents, which compaction later moves into blocks.

// unwritten is the stamp of such bytes until the patch gives them their own.
var unwritten = contentStamp{Layer: math.MaxUint64, Serial: 1}

// withData returns a copy of f that has other bytes, or nil if they are beyond the limits.
func (p *MergePlan) withData(f *comparedFile, data []byte) *comparedFile {
	if len(data) > maxMergedFile || p.writtenBytes+len(data) > maxWrittenBytes {
		return nil
	}
	p.writtenBytes += len(data)
	made := *f
	made.data, made.Written, made.Size, made.Bytes = data, unwritten, uint64(len(data)), uint64(len(data))
	return &made
}

// writtenFile is a path of the result that gets new bytes.
type writtenFile struct {
	path string
	file *comparedFile
}

// writeFile makes path, such as "/a/b", a new regular file with data and the mode and owner of
// like. That happens after all else in the plan, and replaces a file that the result has
// there. Missing directories get the mode and owner of the one above. It counts the path.
func (p *MergePlan) writeFile(path string, data []byte, like *comparedFile) error {
	attr := meta.Attr{Mode: meta.ModeRegular | like.Mode&0o777, UID: like.UID, GID: like.GID}
	file := p.withData(&comparedFile{inode: inode{Attr: attr}}, data)
	if file == nil {
		return errs.E("", errs.TooBig, fmt.Sprintf("the merged %q is too large: a merge writes %d bytes to a file, and %d in all", path, maxMergedFile, maxWrittenBytes), nil).
			WithHint("merge with --whole-files")
	}
	ours, err := newPathCache(p.ours).resolve(path)
	if err != nil {
		return err
	}
	if ours == nil {
		p.Summary.Added++
	} else {
		p.Summary.Modified++
	}
	p.written = append(p.written, writtenFile{path, file})
	return p.budget.spend()
}

func (b *patchBuilder) addWritten(w writtenFile) error {
	root, err := b.ours.file(meta.RootIno)
	if err != nil {
		return err
	}
	dir, err := b.edit(root)
	names := strings.Split(w.path, "/")[1:]
	for i := 0; i < len(names) && err == nil; i++ {
		var n *patchedInode
		if n, err = b.lookup(dir, names[i]); err != nil {
			break
		}
		switch last := i == len(names)-1; {
		case n != nil && cmp.Or(n.source, n.old).IsDir() == last:
			return errs.E("", errs.Exist, fmt.Sprintf("the merge cannot write %q, because %q is in the way", w.path, names[i]), nil).
				WithHint("rename or remove it")
		case last && n != nil:
			b.setEntry(dir, n, names[i], w.path, nil)
			n.relink(dir, names[i], -1)
			fallthrough
		case last:
			_, err = b.create(dir, w.path, *w.file)
		case n == nil:
			above := cmp.Or(dir.source, dir.old)
			n, err = b.create(dir, "/"+strings.Join(names[:i+1], "/"), comparedFile{inode: inode{Attr: meta.Attr{Mode: above.Mode, UID: above.UID, GID: above.GID}}})
		}
		dir = n
	}
	return err
}

// lookup returns the inode that a name has in the result so far, or nil.
func (b *patchBuilder) lookup(dir *patchedInode, name string) (*patchedInode, error) {
	key := b.ours.entryKey(dir.ino, name)
	if val, changed := b.entries[string(key)]; changed {
		var e entry
		if val == nil {
			return nil, nil
		}
		err := decode(key, val, &e)
		return b.byIno[e.Ino], err
	}
	f, err := b.ours.find(dir.old, name)
	if f == nil || err != nil {
		return nil, err
	}
	return b.edit(f)
}

// create adds a file or directory that neither side has.
func (b *patchBuilder) create(dir *patchedInode, path string, f comparedFile) (*patchedInode, error) {
	n, name := b.newInode(), path[strings.LastIndexByte(path, '/')+1:]
	f.Ino, f.Atime, f.Mtime, f.Ctime, f.Btime = n.ino, b.now, b.now, b.now, b.now
	n.source, dir.touched = &f, b.now
	b.setEntry(dir, n, name, path, encode(&entry{Ino: n.ino, Type: f.Mode & meta.ModeType}))
	n.relink(dir, name, +1)
	return n, rules.CheckName(name)
}

// writeData replaces the content of n. Its new content id is also its stamp: both come from
// one counter, and applying a patch advances that only past content ids.
func (w *patchWriter) writeData(n *inode, data []byte) {
	old, _, err := w.ours.collect(w.ours.v, n, 0, math.MaxInt, func(*extent) bool { return true })
	w.fail(err)
	w.replaceExtents(n, n.Trim, old, nil)
	n.Content, n.Written = w.nextContent, contentStamp{w.ours.Layer, w.nextContent}
	w.nextContent++
	n.DataVersion++
	n.Trim, n.Extents, n.Bytes = trim{}, 0, 0
	for piece := range slices.Chunk(data, meta.MaxInline) {
		e := meta.Extent{Off: n.Bytes, Len: uint32(len(piece)), Kind: meta.ExtentInline, Inline: piece}
		w.replaceExtents(n, trim{}, nil, []extent{{Extent: e}})
	}
}
