package planner

import (
	"bytes"
	"strings"

	"agentdrive/metaserver/internal/gitmerge"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/textmerge"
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
	align := func(gitPath, worktree string) {
		a.alignCheckout(path, versions{d.old, newPathCache(a.in.ours).resolve(path), d.new}, gitPath, worktree)
	}
	if gitPath, worktree := linkedRepository(a.in, path, d.new); gitPath != "" {
		align(gitPath, worktree)
	}
	for _, child := range d.children {
		switch {
		case !child.old.isDir() || !child.new.isDir():
		case child.name == ".git":
			align(path+"/.git", "")
		default:
			a.visit(path+"/"+child.name, child)
		}
	}
}

// alignCheckout aligns the working files in the directory top, whose git directory is at gitPath.
func (a *baseAligner) alignCheckout(topPath string, top versions, gitPath, worktree string) {
	in := a.in
	git := versions{newPathCache(in.base).resolve(gitPath), newPathCache(in.ours).resolve(gitPath), newPathCache(in.theirs).resolve(gitPath)}
	if !in.base.isRepository(git.base) || !in.ours.isRepository(git.ours) || !in.theirs.isRepository(git.theirs) {
		return
	}
	m := gitmerge.Merge{Base: newGitDir(in, in.base, git.base), Ours: newGitDir(in, in.ours, git.ours), Theirs: newGitDir(in, in.theirs, git.theirs)}
	align := func(path string, at Place, old *File, number meta.Ino) {
		a.set(at, old, number)
		a.files = append(a.files, alignedFile{topPath + "/" + path, gitPath})
	}
	for _, c := range m.SharedChanges(worktree) {
		at, v := a.find(top, c.Path, c.New.Mode != 0)
		if at.Dir == 0 {
			continue
		}
		if number := a.afterChange(c, v); number != v.base.number() {
			align(c.Path, at, v.base, number)
		}
	}
	if worktree != "" { // OutsideCheckout describes only the main checkout
		return
	}
	for _, path := range m.OutsideCheckout() {
		path = strings.TrimSuffix(path, "/")
		if at, v := a.find(top, path, false); v.base != nil && v.theirs == nil {
			align(path, at, v.base, 0)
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

// unknownContent stands for a file of the base that cannot be worked out. It differs from both
// sides and is no text, so the path is a conflict.
const unknownContent = "\x00the content at the shared commit is unknown"

// afterChange returns the number of the file that the base would have if it had pulled too, or 0 for no file.
// Usually a side has that very file.
func (a *baseAligner) afterChange(c gitmerge.SharedChange, v versions) meta.Ino {
	in, working := a.in, newWorkingPath(a.in, c, v)
	unedited := working.isCheckout(in.base, v.base, c.Old)
	switch {
	case unedited && c.New.Mode == 0:
		return 0
	case v.base.isDir(), v.base == nil && !unedited, len(working.files) == 0, working.files[0].inBase:
		return v.base.number() // the base or both sides have removed the file
	}
	executable := c.New.Mode&0o100 != 0
	if c.Old.Mode == c.New.Mode {
		executable = v.base.isExecutable()
	}
	like := working.files[0]
	if !v.ours.IsLinked() && !v.theirs.IsLinked() && working.isConvertedAlike() {
		if f, found := working.find(c.New); found && !f.inBase && (unedited || working.isCheckout(in.base, v.base, c.New)) {
			return a.addFile(f, executable, nil)
		}
		data, ok := working.content(c.New)
		if ok && !unedited {
			data, ok = a.withEdits(working, c.Old, v.base, data)
		}
		if a.madeBytes += len(data); ok && like.IsRegular() && a.madeBytes <= maxWrittenBytes {
			return a.addFile(like, executable, append([]byte{}, data...))
		}
	}
	if in.options.Contents.equalState(in.ours, v.ours, in.theirs, v.theirs) {
		return v.base.number()
	}
	return a.addFile(like, executable, []byte(unknownContent))
}

// withEdits adds the base's uncommitted edits to the pulled text, because a side may have dropped them since.
func (a *baseAligner) withEdits(working workingPath, old gitmerge.CommittedFile, base *File, pulled []byte) (data []byte, ok bool) {
	edited, ok := a.in.options.Contents.bytes(a.in.base, base)
	if !ok || bytes.Equal(edited, pulled) {
		return pulled, ok
	}
	committed, ok := working.content(old)
	if !ok || !textmerge.IsText(committed) || !textmerge.IsText(edited) || !textmerge.IsText(pulled) {
		return nil, false
	}
	merged := textmerge.Merge(committed, edited, pulled)
	return merged.Ours(), merged.IsClean()
}

// addFile gives a side's file a number in the base. Unless data is nil, the base has a regular file with that content.
func (a *baseAligner) addFile(f workingFile, executable bool, data []byte) meta.Ino {
	made := *f.File
	made.Ino, made.Original, made.Nlink = a.in.base.adopt(f.side, f.File), f.id().ino, 1
	if data != nil {
		made.Mode, made.Target = meta.ModeRegular|made.Mode&meta.ModePerm, ""
		made.setData(data)
	}
	if made.IsRegular() && made.isExecutable() != executable {
		made.Mode ^= made.Mode & 0o444 >> 2
	}
	if data != nil || made.Mode != f.Mode {
		a.in.base.overlay.files[made.Ino] = &made
	}
	return made.Ino
}
