package tree

import (
	"bytes"
	"cmp"
	"fmt"
	"iter"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// A patch is the list of records that carries out a MergePlan. Between planning and the last
// ApplyPatch nothing else may change the drive's named files, or move the family's data.

// PatchGroups is the number of locality groups that a patch may need for new inodes.
const PatchGroups = meta.MaxChangedPaths>>meta.SlotBits + 1

// PatchOptions configures MergePlan.Patch.
type PatchOptions struct {
	FirstGroup uint64 // of PatchGroups that AllocGroups has set aside
	Now        int64
	Quota      Room
}

// Patch calls emit for each record to write. An empty value deletes. A nil emit only checks the quota.
//
// A file keeps its inode if ours still has it. Any other gets a new number, even if it once
// was ours, because mounts rely on an unlinked inode never coming back. A file that loses its
// last name becomes an orphan, as after an unlink.
func (p *MergePlan) Patch(o PatchOptions, emit func(key, val []byte) error) error {
	return p.CheckedPatch(o, nil, emit)
}

// CheckedPatch is Patch. check, unless it is nil, gets the files that lose a name or get other
// content, and can refuse the patch.
func (p *MergePlan) CheckedPatch(o PatchOptions, check func([]meta.ReplacedFile) error, emit func(key, val []byte) error) error {
	b := &patchBuilder{
		MergePlan: p, now: o.Now, nextIno: meta.Ino(o.FirstGroup << meta.SlotBits),
		byIno: map[meta.Ino]*patchedInode{}, bySource: map[meta.Ino]*patchedInode{}, entries: map[string][]byte{},
		inPlace: map[meta.Ino]*patchedInode{},
	}
	var sums counters
	_, err := get(p.ours.v, p.ours.counterKey(), &sums)
	if err == nil {
		err = b.build()
	}
	if err == nil {
		err = b.checkRoot()
	}
	if err == nil {
		err = b.checkQuota(sums, o.Quota)
	}
	w := &patchWriter{ours: p.ours, theirs: p.theirs, mark: p.mark(), nextContent: sums.NextContent, emit: emit}
	if err == nil && sums.DirQuotas > 0 {
		w.quotas = newQuotaPatch(p.ours, b.inodes)
		if !b.isRollback() {
			err = w.quotas.check(b.inodes, b.Summary.Target)
		}
	}
	if err == nil && check != nil {
		err = check(b.replacedFiles())
	}
	if err == nil && p.OnChanges != nil {
		var changes []NameChange
		if changes, err = b.changes(); err == nil {
			err = p.OnChanges(changes)
		}
	}
	if err != nil || emit == nil {
		return err
	}
	return w.write(b.inodes, b.entries)
}

// patchBuilder works out the names and links of the result.
type patchBuilder struct {
	*MergePlan
	now     int64
	nextIno meta.Ino

	inodes   []*patchedInode
	byIno    map[meta.Ino]*patchedInode
	bySource map[meta.Ino]*patchedInode // by their number
	entries  map[string][]byte          // by key
	// inPlace has, by their number, our copy of each file that they changed in place.
	// The numbers differ if an earlier merge or rollback made that copy.
	inPlace map[meta.Ino]*patchedInode
	touched []touchedName
	named   []namedInode
}

// touchedName is a name that the patch takes from a regular file of ours, or gives to one.
type touchedName struct {
	file      *patchedInode
	key, path string
	given     bool
}

// replacedFiles leaves out the files that keep their names and content.
func (b *patchBuilder) replacedFiles() (files []meta.ReplacedFile) {
	listed, given := map[meta.Ino]bool{}, map[string]*patchedInode{}
	for _, t := range b.touched {
		if t.given {
			given[t.path] = t.file
		}
	}
	for _, t := range b.touched {
		n := t.file
		inPlace := n.source != nil && !sameContent(&n.old.inode, &n.source.inode)
		// The path changes also when a directory above it is renamed.
		keepsName := given[t.path] == n && bytes.Equal(b.entries[t.key], encode(&entry{Ino: n.ino, Type: meta.ModeRegular}))
		if (inPlace || !keepsName) && !listed[n.ino] {
			files, listed[n.ino] = append(files, meta.ReplacedFile{Ino: n.ino, Path: meta.RawPath(t.path), InPlace: inPlace}), true
		}
	}
	return files
}

// setEntry gives the name at the end of path to n, or with a nil value takes it away.
func (b *patchBuilder) setEntry(dir, n *patchedInode, name, path string, val []byte) {
	key := string(b.ours.entryKey(dir.ino, name))
	b.entries[key], b.named = val, append(b.named, namedInode{n, namePlace{dir.ino, name}, val != nil})
	if n.old != nil && n.old.IsRegular() {
		b.touched = append(b.touched, touchedName{n, key, path, val != nil})
	}
}

// patchedInode is an inode of ours that the patch changes or creates.
type patchedInode struct {
	ino    meta.Ino
	old    *comparedFile // nil if it is new
	source *comparedFile // their file, whose attributes and content it takes; or nil

	links    map[meta.Ino]uint32 // names by directory
	lastDir  meta.Ino            // of the name that it gained or lost last
	lastName string

	entries, subdirs int   // what a directory gains
	touched          int64 // its new times, if they are not its source's
}

// build removes all names before it adds any, so that a renamed file finds its inode free.
func (b *patchBuilder) build() error {
	for _, d := range b.directories {
		n, err := b.edit(d.ours)
		if err != nil {
			return err
		}
		n.source = d.theirs
	}
	for _, r := range b.replacements {
		dir, err := b.edit(r.dir)
		if err == nil && r.ours != nil {
			err = b.remove(dir, r.name, r.path, r.ours)
		}
		if err != nil {
			return err
		}
		if !b.isRollback() {
			dir.touched = b.now
		}
		if r.isInPlace() {
			b.inPlace[r.theirs.Ino] = b.byIno[r.ours.Ino]
		}
	}
	for _, r := range b.replacements {
		if r.theirs != nil {
			if err := b.add(b.byIno[r.dir.Ino], r.name, r.path, r.theirs); err != nil {
				return err
			}
		}
	}
	for _, w := range b.written {
		if err := b.addWritten(w); err != nil {
			return err
		}
	}
	return b.setTimes()
}

func (b *patchBuilder) edit(ours *comparedFile) (n *patchedInode, err error) {
	if n := b.byIno[ours.Ino]; n != nil {
		return n, nil
	}
	n = &patchedInode{ino: ours.Ino, old: ours}
	n.links, err = b.ours.parents(b.ours.v, &ours.inode)
	b.inodes, b.byIno[n.ino] = append(b.inodes, n), n
	return n, err
}

func (b *patchBuilder) remove(dir *patchedInode, name, path string, ours *comparedFile) error {
	n, err := b.edit(ours)
	if err != nil {
		return err
	}
	b.setEntry(dir, n, name, path, nil)
	n.relink(dir, name, -1)
	if b.moved[ours.Ino] {
		return b.carry(path, ours)
	}
	return b.ours.eachChild(ours, func(name string, child *comparedFile) error { return b.remove(n, name, path+"/"+name, child) })
}

func (b *patchBuilder) add(dir *patchedInode, name, path string, theirs *comparedFile) error {
	if m := b.moves[theirs.Ino]; m != nil {
		return b.addMoved(dir, name, path, m)
	}
	n, err := b.inodeFor(theirs)
	if err != nil {
		return err
	}
	b.bySource[theirs.Ino] = n
	if !b.counterparts[theirs.Ino].oursWins {
		n.source = theirs
	}
	b.setEntry(dir, n, name, path, encode(&entry{Ino: n.ino, Type: theirs.Mode & meta.ModeType}))
	n.relink(dir, name, +1)
	return b.theirs.eachChild(theirs, func(name string, child *comparedFile) error { return b.add(n, name, path+"/"+name, child) })
}

func (s side) eachChild(dir *comparedFile, fn func(name string, child *comparedFile) error) error {
	if !dir.isDir() {
		return nil
	}
	return s.eachEntry(dir.Ino, func(name string, ino meta.Ino) error {
		child, err := s.file(ino)
		if err != nil {
			return err
		}
		return fn(name, child)
	})
}

// inodeFor chooses the inode that stands for their file.
func (b *patchBuilder) inodeFor(theirs *comparedFile) (*patchedInode, error) {
	if n := b.bySource[theirs.Ino]; n != nil {
		return n, nil // another hard link
	}
	if c, ok := b.counterparts[theirs.Ino]; ok {
		return b.edit(c.ours)
	}
	same := b.byIno[theirs.Ino]
	if same != nil && same.old == nil {
		same = nil // a new inode, whose number they happen to use too
	}
	if b.isFree(same) && sameFile(same.old, theirs) && same.old.Target == theirs.Target {
		return same, nil
	}
	stored := b.theirs.stored(theirs.Ino).ino
	if n := b.byIno[stored]; theirs.isLinked() && !b.matched[stored] && (n == nil || n.old == nil || n.source == nil) {
		ours, err := b.ours.file(stored)
		if err != nil && !errs.Is(err, errs.Stale) {
			return nil, err
		}
		if sameState(ours, theirs) && ours.id() == theirs.id() && ours.Nlink > 0 {
			return b.edit(ours)
		}
	}
	if n := b.inPlace[theirs.Ino]; b.isFree(n) {
		return n, nil
	}
	return b.newInode(), nil
}

func (b *patchBuilder) newInode() *patchedInode {
	n := &patchedInode{ino: b.nextIno, links: map[meta.Ino]uint32{}}
	b.nextIno++
	b.inodes, b.byIno[n.ino] = append(b.inodes, n), n
	return n
}

// isFree reports whether n has lost all names, and is not set aside as a counterpart.
func (b *patchBuilder) isFree(n *patchedInode) bool {
	return n != nil && len(n.links) == 0 && !b.matched[n.ino] && !b.moved[n.ino]
}

// relink adds or removes one name.
func (n *patchedInode) relink(dir *patchedInode, name string, delta int) {
	n.links[dir.ino] += uint32(delta)
	if n.links[dir.ino] == 0 {
		delete(n.links, dir.ino)
	}
	n.lastDir, n.lastName = dir.ino, name
	dir.entries += delta
	if cmp.Or(n.source, n.old).IsDir() {
		dir.subdirs += delta
	}
}

func (b *patchBuilder) checkQuota(before counters, quota Room) error {
	after := Room{before.Bytes, before.Files}
	for _, n := range b.inodes {
		if n.old != nil {
			after = Room{after.Bytes - n.old.Bytes, after.Files - 1}
		}
		if len(n.links) > 0 {
			after = Room{after.Bytes + cmp.Or(n.source, n.old).Bytes, after.Files + 1}
		}
	}
	exceeds := func(unit string, need, limit uint64) error {
		return errs.E("", errs.Quota, fmt.Sprintf("the result has %d %s, which exceeds the quota of drive %q (%d %[2]s)", need, unit, b.Summary.Target, limit), nil).
			WithHint(fmt.Sprintf("raise it with `agentdrive drive set %s`", b.Summary.Target))
	}
	switch {
	case after.Bytes > max(before.Bytes, quota.Bytes):
		return exceeds("bytes", after.Bytes, quota.Bytes)
	case after.Files > max(before.Files, quota.Files):
		return exceeds("files", after.Files, quota.Files)
	}
	return nil
}

// ApplyPatch writes the next records of a patch, and keeps the drive's sums and orphans.
func (s Space) ApplyPatch(tx kv.Tx, st Stamp, records iter.Seq2[[]byte, []byte]) error {
	u := s.newUnit(tx, st)
	if err := u.loadCounters(); err != nil {
		return err
	}
	for k, val := range records {
		if bytes.HasPrefix(k, s.quotaKeys()) {
			if err := u.patchQuota(k, val); err != nil {
				return err
			}
			continue
		}
		erased, err := s.isErasedMark(tx, k)
		switch {
		case erased:
			continue
		case len(val) == 0:
			val = nil
		case k[0] == prefixInode:
			err = u.countPatchedInode(k, val)
		case k[0] == prefixOrphan:
			var o orphan
			err = decode(k, val, &o)
			o.Since = st.Index
			val = encode(&o)
			u.set(u.unresolvedKey(o.Since, meta.Ino(keyInt(k, 1))), []byte{recordVersion})
		}
		if err != nil {
			return err
		}
		u.set(k, val)
	}
	return u.commit()
}

func (u *unit) countPatchedInode(k, val []byte) error {
	var old, n inode
	existed, err := get(u.tx, k, &old)
	if !existed {
		u.count.Files++
	}
	err = cmp.Or(err, decode(k, val, &n))
	u.count.Bytes += n.Bytes - old.Bytes
	u.count.NextContent = max(u.count.NextContent, n.Content+1)
	u.dirty = true
	return err
}
