package planner

import (
	"cmp"
	"strings"

	"agentdrive/metaserver/internal/gitmerge"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// Git changes working files in two ways that are nobody's work. alignBase puts those changes into the base,
// so that the later stages do not take them for edits:
//
//   - Both sides have pulled the same commits. The base gets the files of the last such commit (gitmerge/shared.go).
//   - Theirs has made its checkout sparse. The base loses the files that theirs has left out (gitmerge/sparse.go).

// alignment is what alignBase has changed. If original is not empty, the caller must compare the sides again.
type alignment struct {
	original    map[Place]meta.Ino // the number that each changed place had in the base before, which may be 0
	files       []alignedFile
	spentPushes layers.Pin // see record.MergeMark
}

// alignedFile is the path of a working file, and that of its git directory.
type alignedFile struct{ path, repository string }

// baseAligner changes the overlay of the base. It runs before anything else changes the overlays of ours or theirs.
type baseAligner struct {
	alignment
	in        *input
	madeBytes int // of the files whose content comes from git's objects
}

func alignBase(in *input, theirs *pathDiff) *alignment {
	a := &baseAligner{in: in, alignment: alignment{original: map[Place]meta.Ino{}, spentPushes: in.ancestry.SpentPushes}}
	if len(in.ancestry.Pushes) > 0 && theirs != nil {
		a.alignPushes(theirs)
	}
	if in.mergesContents() && in.undo == nil && theirs != nil {
		a.visit("", theirs)
	}
	return &a.alignment
}

// visit looks for changed repositories at and below a directory that the base and theirs both have.
func (a *baseAligner) visit(path string, d *pathDiff) {
	for _, child := range d.children {
		switch {
		case !child.old.isDir() || !child.new.isDir():
		case child.name == ".git":
			a.alignCheckout(path, versions{d.old, newPathCache(a.in.ours).resolve(path), d.new})
		default:
			a.visit(path+"/"+child.name, child)
		}
	}
}

// alignCheckout aligns the working files in the directory top.
func (a *baseAligner) alignCheckout(topPath string, top versions) {
	in, git := a.in, a.in.child(top, ".git")
	if !in.base.isRepository(git.base) || !in.ours.isRepository(git.ours) || !in.theirs.isRepository(git.theirs) {
		return
	}
	m := gitmerge.Merge{Base: newGitDir(in, in.base, git.base), Ours: newGitDir(in, in.ours, git.ours), Theirs: newGitDir(in, in.theirs, git.theirs)}
	align := func(path string, at Place, old *File, number meta.Ino) {
		a.set(at, old, number)
		a.files = append(a.files, alignedFile{topPath + "/" + path, topPath + "/.git"})
	}
	for _, c := range m.SharedChanges() {
		// A file of the base with an uncommitted edit stays, because a side may have dropped that edit since.
		at, v := a.find(top, c.Path, c.New.Mode != 0)
		if at.Dir == 0 || !a.isCommitted(in.base, v.base, c.Old) {
			continue
		}
		if c.New.Mode == 0 {
			align(c.Path, at, v.base, 0)
		} else if number := a.committedFile(c.New, v); number != 0 {
			align(c.Path, at, v.base, number)
		}
	}
	for _, path := range m.OutsideCheckout() {
		path = strings.TrimSuffix(path, "/")
		if at, v := a.find(top, path, false); v.base != nil && v.theirs == nil {
			align(path, at, v.base, 0)
		}
	}
}

// isCommitted reports whether f, which may be nil, is a file as a commit has it.
func (a *baseAligner) isCommitted(s side, f *File, c gitmerge.CommittedFile) bool {
	switch {
	case f == nil:
		return c.Mode == 0
	case f.Mode&meta.ModeType != c.Mode&meta.ModeType:
		return false
	case f.Target != "":
		return c.Matches([]byte(f.Target))
	}
	data, ok := a.in.options.Contents.bytes(s, f)
	return ok && f.Mode&0o100 == c.Mode&0o100 && c.Matches(data)
}

// find returns the place of a path in the base, or the zero Place, and the files at that path.
// With makeParents, the base gets the missing directories that another side has.
func (a *baseAligner) find(dir versions, path string, makeParents bool) (at Place, v versions) {
	in := a.in
	for name := range strings.SplitSeq(path, "/") {
		if dir.base == nil && makeParents && (dir.theirs.isDir() || dir.ours.isDir()) {
			from, f := in.theirs, dir.theirs
			if !f.isDir() {
				from, f = in.ours, dir.ours
			}
			dir.base = in.base.file(in.base.adoptEmpty(from, f))
			a.set(at, nil, dir.base.Ino)
		}
		if !dir.base.isDir() || name == ".git" {
			return Place{}, versions{}
		}
		at, dir = Place{dir.base.Ino, name}, in.child(dir, name)
	}
	return at, dir
}

func (a *baseAligner) set(at Place, old *File, number meta.Ino) {
	if _, known := a.original[at]; !known {
		a.original[at] = old.number()
	}
	a.in.base.overlay.set(at.Dir, at.Name, number)
}

// committedFile returns the number in the base of a file with the state of c, or 0 if it cannot make one.
// Usually a side has that very file. If both have changed it since, the content comes from git's objects.
func (a *baseAligner) committedFile(c gitmerge.CommittedFile, v versions) meta.Ino {
	in := a.in
	if v.ours.IsLinked() || v.theirs.IsLinked() {
		return 0
	}
	from, like := in.theirs, cmp.Or(v.theirs, v.ours)
	if v.theirs == nil {
		from = in.ours
	}
	switch {
	case a.isCommitted(in.theirs, v.theirs, c):
		return in.base.adopt(in.theirs, v.theirs)
	case a.isCommitted(in.ours, v.ours, c):
		return in.base.adopt(in.ours, v.ours)
	case !like.isRegular() || c.Mode&meta.ModeType != meta.ModeRegular:
		return 0
	}
	data := c.Content()
	if a.madeBytes += len(data); data == nil || a.madeBytes > maxWrittenBytes {
		return 0
	}
	made := *like
	made.Ino, made.Original = in.base.adopt(from, like), like.id().ino
	made.setData(data)
	if made.Mode&0o100 != c.Mode&0o100 {
		made.Mode ^= made.Mode & 0o444 >> 2
	}
	in.base.overlay.files[made.Ino] = &made
	return made.Ino
}
