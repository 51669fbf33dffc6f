package planner

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/inomap"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// Stage 4 turns decisions about paths into changes of inodes and entries.
//
// Mounts stay alive during a merge, so the patch must look like the work of another mount:
//
//   - A file keeps its inode if ours still has it, also under a new name or with new content.
//   - Any other file gets a new number, even if it once was ours, because mounts rely on an
//     unlinked inode never coming back.
//   - A file that loses its last name becomes an orphan, as after an unlink.
//
// For example, theirs has renamed /a to /b, and has added /c. The decisions are to remove /a, and
// to take their /b and /c. The builder first removes /a, which leaves our inode without a name.
// It then finds that this free inode is the same file as their /b, and gives it that name.
// Only /c gets a new inode.

// Patch is the result of stage 4: all that changes in ours.
type Patch struct {
	Inodes     []*Inode
	Entries    []*Entry   // each once
	Names      []NameEdit // all removals and additions of names, in order
	Attributes []AttributeUpdate

	touched []touchedName
}

// Inode is an inode of ours that a patch changes or creates.
type Inode struct {
	Ino    meta.Ino
	Old    *File // nil if the inode is new
	Source *File // the file whose attributes and content the inode takes; nil if it keeps its own
	// SourceAt is the version that stores the extents of Source.
	SourceAt layers.Point
	// KeepsData is set if Old already has the bytes of Source. The inode then takes only their stamp (see rewritten.go).
	KeepsData bool

	Links Links // after the patch; empty for an orphan
	Last  Place // the name that it gained or lost last

	Entries, Subdirs int   // how many a directory gains; negative for a loss
	Touched          int64 // if not 0, the new mtime and ctime

	// edited has a directory's entries in the patch, by name. A new directory has none, unless there
	// are written files, because its names are given only once.
	edited map[string]*Entry
}

// Result returns the file whose state the inode has after the patch.
func (n *Inode) Result() *File { return cmp.Or(n.Source, n.Old) }

// ChangesContent reports whether an inode that ours has gets other content.
func (n *Inode) ChangesContent() bool {
	return n.Source != nil && !n.KeepsData && !SameContent(n.Old, n.Source)
}

// Links counts the names of an inode by directory, in the order of the directories.
type Links []Link

// Link is the number of an inode's names in one directory.
type Link struct {
	Dir   meta.Ino
	Names uint32
}

// add counts one more name in dir if delta is +1, and one fewer if delta is -1.
func (l *Links) add(dir meta.Ino, delta int) {
	i, found := slices.BinarySearchFunc(*l, dir, func(link Link, dir meta.Ino) int { return cmp.Compare(link.Dir, dir) })
	if !found {
		*l = slices.Insert(*l, i, Link{Dir: dir})
	}
	if (*l)[i].Names += uint32(delta); (*l)[i].Names == 0 {
		*l = slices.Delete(*l, i, i+1)
	}
}

// Entry is a name that a patch edits, with its inodes before and after the patch. Either may be nil, and both may be the same.
type Entry struct {
	At       Place
	Old, New *Inode

	newPath string // the path under which New got the name
}

// NameEdit gives a name to an inode, or takes it away.
type NameEdit struct {
	Inode *Inode
	*Entry
	Given bool
}

// touchedName is a NameEdit of a regular file that ours already has. If Entry is nil, the file keeps
// its name, but a directory above it moves.
type touchedName struct {
	NameEdit
	path string
}

// ReplacedFiles returns our regular files that lose a path or get other content.
// The leader refuses the merge if a program is using one of them.
func (p *Patch) ReplacedFiles() (files []meta.ReplacedFile) {
	listed := map[meta.Ino]bool{}
	for _, t := range p.touched {
		n := t.Inode
		inPlace := n.ChangesContent()
		// The entry alone does not tell, because the path also changes if a directory above is renamed.
		keepsName := t.Entry != nil && t.New == n && t.newPath == t.path
		if (inPlace || !keepsName) && !listed[n.Ino] {
			files, listed[n.Ino] = append(files, meta.ReplacedFile{Ino: n.Ino, Path: meta.RawPath(t.path), InPlace: inPlace}), true
		}
	}
	return files
}

// Patch builds the patch. New inodes get consecutive numbers from firstIno. now is the time of the merge.
func (p *Plan) Patch(firstIno meta.Ino, now int64) (*Patch, error) {
	patch := buildPatch(p.in, p.changes, p.decisions, firstIno, now)
	if p.in.store.failed() {
		return nil, p.in.store.err
	}
	return patch, nil
}

// patchBuilder assigns the inodes.
type patchBuilder struct {
	in      *input
	decided *decisions
	now     int64
	nextIno meta.Ino
	budget  pathBudget
	patch   *Patch

	byIno    inomap.Map[*Inode] // those that ours has, by our number
	bySource inomap.Map[*Inode] // by their number
	// inPlace has, by their number, our inode of each file that theirs has changed in place.
	// The two numbers differ if an earlier merge or rollback made our inode as a copy.
	inPlace inomap.Map[*Inode]
}

// buildPatch is stage 4. It removes all names before it adds any, so that a renamed file finds its inode free.
func buildPatch(in *input, c changes, d *decisions, firstIno meta.Ino, now int64) *Patch {
	b := &patchBuilder{
		in: in, decided: d, now: now, nextIno: firstIno, budget: d.budget,
		patch: &Patch{Attributes: d.attributes},
	}
	for _, u := range d.attributes {
		b.edit(u.Ours).Source = u.Theirs
	}
	for _, r := range d.replacements {
		dir := b.edit(r.dir)
		if r.ours != nil {
			b.remove(dir, r.name, r.path, r.ours)
		}
		if !in.rollback {
			dir.Touched = now
		}
		if r.isInPlace() {
			b.inPlace.Set(r.theirs.Ino, b.byIno.Get(r.ours.Ino))
		}
	}
	for _, r := range d.replacements {
		if r.theirs != nil {
			b.add(b.byIno.Get(r.dir.Ino), r.name, r.path, r.theirs)
		}
	}
	for _, w := range d.written {
		b.addWritten(w)
	}
	if in.mergesContents() {
		setTimes(b.patch.Inodes, d.taken, now)
		outdateOutputs(in, c, d, &b.bySource, now)
	}
	for _, n := range b.patch.Inodes {
		n.SourceAt = in.theirs.ref(n.Source.number()).Point
	}
	return b.patch
}

// edit returns the patch's Inode for one of our files, and adds it at the first call.
func (b *patchBuilder) edit(ours *File) *Inode {
	if n := b.byIno.Get(ours.Ino); n != nil {
		return n
	}
	if ours.IsDir() { // it may have gained or lost other entries since the decisions; see Plan.ForgetTarget
		ours = b.in.ours.file(ours.Ino)
	}
	links, err := b.in.ours.version.Parents(&ours.Inode)
	b.in.store.fail(err)
	n := &Inode{Ino: ours.Ino, Old: ours, Links: links}
	b.patch.Inodes = append(b.patch.Inodes, n)
	b.byIno.Set(n.Ino, n)
	return n
}

func (b *patchBuilder) newInode() *Inode {
	n := &Inode{Ino: b.nextIno}
	b.nextIno++
	b.patch.Inodes = append(b.patch.Inodes, n)
	return n
}

// entry returns the patch's Entry for a name, and adds it at the first call. old is the inode that has the name, or nil.
func (b *patchBuilder) entry(dir *Inode, name string, old *Inode) *Entry {
	if e := dir.edited[name]; e != nil {
		return e
	}
	e := &Entry{At: Place{dir.Ino, name}, Old: old}
	b.patch.Entries = append(b.patch.Entries, e)
	if dir.Old != nil || len(b.decided.written) > 0 {
		if dir.edited == nil {
			dir.edited = map[string]*Entry{}
		}
		dir.edited[name] = e
	}
	return e
}

// relink gives a name in dir to n if delta is +1, and takes the name from n if delta is -1.
func (b *patchBuilder) relink(dir, n *Inode, name, path string, delta int) {
	p, e := b.patch, NameEdit{Inode: n, Given: delta > 0}
	if e.Given {
		e.Entry = b.entry(dir, name, nil)
		e.New, e.newPath = n, path
	} else {
		e.Entry = b.entry(dir, name, n)
		e.New = nil
	}
	p.Names = append(p.Names, e)
	if n.Old.isRegular() {
		p.touched = append(p.touched, touchedName{e, path})
	}
	n.Last = e.At
	n.Links.add(dir.Ino, delta)
	dir.Entries += delta
	if n.Result().IsDir() {
		dir.Subdirs += delta
	}
}

// remove takes a name from our file. It also removes all names below a directory, unless the directory moves.
func (b *patchBuilder) remove(dir *Inode, name, path string, ours *File) {
	n := b.edit(ours)
	b.relink(dir, n, name, path, -1)
	if b.decided.moved[ours.Ino] {
		b.carry(path, ours)
		return
	}
	b.in.ours.eachChild(ours, func(name string, child *File) { b.remove(n, name, path+"/"+name, child) })
}

// carry adds all inodes below a moving directory to the patch, although they do not change.
// They may enter or leave a directory quota, and ReplacedFiles must report their paths.
func (b *patchBuilder) carry(path string, dir *File) {
	b.in.ours.eachChild(dir, func(name string, child *File) {
		n := b.edit(child)
		b.in.store.fail(b.budget.spend())
		if child.IsRegular() {
			b.patch.touched = append(b.patch.touched, touchedName{NameEdit{Inode: n}, path + "/" + name})
		}
		b.carry(path+"/"+name, child)
	})
}

// add gives a name to their file, and adds all that is below that file. At the end of a move, our file gets the name instead.
func (b *patchBuilder) add(dir *Inode, name, path string, theirs *File) {
	if m := b.decided.moves[theirs.Ino]; m != nil {
		n := b.edit(m.ours)
		n.Source = cmp.Or(m.result, n.Source)
		b.relink(dir, n, name, path, +1)
		return
	}
	n := b.inodeFor(theirs)
	b.bySource.Set(theirs.Ino, n)
	if c := b.decided.counterparts[theirs.Ino]; c.sameBytes {
		n.Source, n.KeepsData = withIdentityOf(theirs, c.ours), true
	} else if !c.oursWins {
		n.Source = theirs
	}
	b.relink(dir, n, name, path, +1)
	if children, limited := b.decided.onlyChildren[theirs.Ino]; limited {
		for _, child := range children {
			b.add(n, child.name, path+"/"+child.name, child.new)
		}
		return
	}
	b.in.theirs.eachChild(theirs, func(name string, child *File) { b.add(n, name, path+"/"+name, child) })
}

// inodeFor chooses the inode that stands for their file.
func (b *patchBuilder) inodeFor(theirs *File) *Inode {
	if n := b.bySource.Get(theirs.Ino); n != nil {
		return n // an earlier name of the same file has chosen it
	}
	if c, ok := b.decided.counterparts[theirs.Ino]; ok {
		return b.edit(c.ours)
	}
	// Ours has the file under the same number, and the patch has removed its names.
	if n := b.byIno.Get(theirs.Ino); b.isFree(n) && sameFile(n.Old, theirs) && n.Old.Target == theirs.Target {
		return n
	}
	// Ours has the file unchanged under other names, so the new name is another hard link to it.
	// In a rollback, a file that keeps its only name has no other name in the snapshot either. That
	// name then belongs to a copy of their file, such as a restore makes, and the two must stay apart.
	stored := b.in.theirs.ref(theirs.Ino).Ino
	if n := b.byIno.Get(stored); theirs.IsLinked() && !b.decided.matched[stored] && (n == nil || n.Source == nil) {
		ours := b.in.ours.fileIfExists(stored)
		if SameState(ours, theirs) && sameFile(ours, theirs) && ours.Nlink > 0 && (ours.IsLinked() || !b.in.rollback) {
			return b.edit(ours)
		}
	}
	if n := b.inPlace.Get(theirs.Ino); b.isFree(n) {
		return n
	}
	return b.newInode()
}

// isFree reports whether n has lost all its names, and is reserved neither as a counterpart nor for a move.
func (b *patchBuilder) isFree(n *Inode) bool {
	return n != nil && len(n.Links) == 0 && !b.decided.matched[n.Ino] && !b.decided.moved[n.Ino]
}

// addWritten adds a file that neither side has. Missing directories get the mode and owner of their parent.
func (b *patchBuilder) addWritten(w writtenFile) {
	dir, path := b.edit(b.in.ours.root()), ""
	for name := range strings.SplitSeq(w.path[1:], "/") {
		n := b.lookup(dir, name)
		path += "/" + name
		switch last := path == w.path; {
		case n != nil && n.Result().IsDir() == last:
			b.in.store.fail(errs.E("", errs.Exist, fmt.Sprintf("the merge cannot write %q, because %q is in the way", w.path, name), nil).
				WithHint("rename or remove it"))
			return
		case last:
			if n != nil {
				b.relink(dir, n, name, path, -1)
			}
			b.create(dir, name, path, *w.file)
		case n == nil:
			var made File
			made.Mode, made.UID, made.GID = dir.Result().Mode, dir.Result().UID, dir.Result().GID
			n = b.create(dir, name, path, made)
		}
		dir = n
	}
}

// lookup returns the inode that a name has in the result so far, or nil.
func (b *patchBuilder) lookup(dir *Inode, name string) *Inode {
	if e := dir.edited[name]; e != nil {
		return e.New
	}
	if f := b.in.ours.find(dir.Old, name); f != nil {
		return b.edit(f)
	}
	return nil
}

// create adds a new inode with the state f.
func (b *patchBuilder) create(dir *Inode, name, path string, f File) *Inode {
	b.in.store.fail(rules.CheckName(name))
	n := b.newInode()
	f.Ino, f.Atime, f.Mtime, f.Ctime, f.Btime = n.Ino, b.now, b.now, b.now, b.now
	n.Source, dir.Touched = &f, b.now
	b.relink(dir, n, name, path, +1)
	return n
}
