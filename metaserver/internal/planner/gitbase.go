package planner

import (
	"cmp"
	"strings"

	"agentdrive/metaserver/internal/gitmerge"
	"agentdrive/metaserver/meta"
)

// Git changes working files in two ways that are nobody's work. alignBase puts those changes into the base,
// so that the later stages do not take them for edits:
//
//   - Both sides have pulled the same commits. The base gets the files of the last such commit (gitmerge/shared.go).
//   - Theirs has made its checkout sparse. The base loses the files that theirs has left out (gitmerge/sparse.go).

// baseAligner changes the overlay of the base. It runs before anything else changes the overlays of ours or theirs.
type baseAligner struct {
	in *input
	// original has the number that each changed place had in the base before, which may be 0.
	original  map[Place]meta.Ino
	madeBytes int // of the files whose content comes from git's objects
}

// alignBase returns baseAligner.original. If that is not empty, the caller must compare the sides again.
func alignBase(in *input, theirs *pathDiff) map[Place]meta.Ino {
	a := &baseAligner{in: in, original: map[Place]meta.Ino{}}
	if in.mergesContents() && in.undo == nil && theirs != nil {
		a.visit("", theirs)
	}
	return a.original
}

// visit looks for changed repositories at and below a directory that the base and theirs both have.
func (a *baseAligner) visit(path string, d *pathDiff) {
	for _, child := range d.children {
		switch {
		case !child.old.isDir() || !child.new.isDir():
		case child.name == ".git":
			a.alignCheckout(versions{d.old, newPathCache(a.in.ours).resolve(path), d.new})
		default:
			a.visit(path+"/"+child.name, child)
		}
	}
}

// alignCheckout aligns the working files in the directory top.
func (a *baseAligner) alignCheckout(top versions) {
	in, git := a.in, a.in.child(top, ".git")
	if !in.base.isRepository(git.base) || !in.ours.isRepository(git.ours) || !in.theirs.isRepository(git.theirs) {
		return
	}
	m := gitmerge.Merge{Base: newGitDir(in, in.base, git.base), Ours: newGitDir(in, in.ours, git.ours), Theirs: newGitDir(in, in.theirs, git.theirs)}
	for _, c := range m.SharedChanges() {
		at, v := a.find(top, c.Path, c.Mode != 0)
		if at.Dir == 0 || v.base.isDir() {
			continue
		}
		if c.Mode == 0 {
			a.set(at, v.base, 0)
		} else if number := a.committedFile(c, v); number != 0 {
			a.set(at, v.base, number)
		}
	}
	for _, path := range m.OutsideCheckout() {
		if at, v := a.find(top, strings.TrimSuffix(path, "/"), false); v.base != nil && v.theirs == nil {
			a.set(at, v.base, 0)
		}
	}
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
func (a *baseAligner) committedFile(c gitmerge.SharedChange, v versions) meta.Ino {
	in := a.in
	if v.ours.IsLinked() || v.theirs.IsLinked() {
		return 0
	}
	isCommitted := func(s side, f *File) bool {
		if f == nil || f.Mode&meta.ModeType != c.Mode&meta.ModeType {
			return false
		}
		data, ok := in.options.Contents.bytes(s, f)
		return ok && f.Mode&0o100 == c.Mode&0o100 && c.Matches(data) || f.Target != "" && c.Matches([]byte(f.Target))
	}
	from, like := in.theirs, cmp.Or(v.theirs, v.ours)
	if v.theirs == nil {
		from = in.ours
	}
	switch {
	case isCommitted(in.theirs, v.theirs):
		return in.base.adopt(in.theirs, v.theirs)
	case isCommitted(in.ours, v.ours):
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
