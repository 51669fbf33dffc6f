package planner

import (
	"cmp"
	"fmt"
	"path"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/gitmerge"
	"agentdrive/metaserver/meta"
)

// Package gitmerge merges a git directory by the meaning of its files. This file gives gitmerge the
// three versions of such a directory, and turns the edits that gitmerge returns into decisions.

// mergeRepository merges a directory that is a git directory both in ours and in theirs, and then its submodules.
func (u *unitMerger) mergeRepository(dirPath string, dir versions) {
	in, out := u.in, u.out
	base, ours, theirs := newGitDir(in, in.base, dir.base), newGitDir(in, in.ours, dir.ours), newGitDir(in, in.theirs, dir.theirs)
	m := gitmerge.Merge{
		Base: base, Ours: ours, Theirs: theirs, Name: in.options.Fork, OurName: in.options.Target,
		Crossed: in.undo == nil && in.isCrossed(dir.base), Undo: in.undo != nil, MaxWrite: maxMergedFile,
		Restore: in.undo != nil && in.undo.From != nil, KeepReplaced: in.undo != nil && in.undo.IsRestore,
	}
	if top, isCheckout := strings.CutSuffix(dirPath, "/.git"); isCheckout {
		files := newPathCache(in.theirs)
		m.Exists = func(p string) bool { return files.resolve(top+"/"+p) != nil }
		m.IsIgnored = func(p string) bool { return in.caches.isIgnored(top+"/"+p, false) }
	}
	result, conflict := m.Combine()
	lockFile := func(p string) meta.ReplacedFile {
		return meta.ReplacedFile{Ino: ours.file(p).number(), Path: meta.RawPath(dirPath + "/" + p)}
	}
	for _, p := range result.Locks {
		out.gitLocks = append(out.gitLocks, lockFile(p))
	}
	for _, p := range result.RemovedLocks {
		out.removedGitLocks = append(out.removedGitLocks, lockFile(p))
	}
	if conflict != "" {
		result = m.Choose(u.conflicts.theirsWins(dirPath, dir, "it is a git repository, and "+conflict))
	} else if in.undo == nil {
		u.relinkWorktrees(ours, theirs)
	}
	if result.Refusal != "" {
		in.store.fail(errs.E("", errs.Invalid, fmt.Sprintf("replacing the git repository %q would lose its commits, because %s", cmp.Or(dirPath, "/"), result.Refusal), nil).
			WithHint("choose paths beside the repository, or rename the repository first"))
	}
	for _, e := range result.Edits {
		parent, name := path.Split(e.Path)
		parent = strings.TrimSuffix(parent, "/")
		switch parentPath := strings.TrimSuffix(dirPath+"/"+parent, "/"); {
		case e.Data != nil:
			u.writeFile(dirPath+"/"+e.Path, e.Data, cmp.Or(ours.file(e.Path), ours.file("HEAD")))
		case e.Remove:
			u.takeWhole(parentPath, ours.file(parent), name, nil)
		default:
			u.takeWhole(parentPath, ours.file(parent), name, theirs.file(e.Path))
		}
	}
	for _, k := range result.Kept[:min(len(result.Kept), meta.MaxListedConflicts-len(out.summary.KeptRefs))] {
		out.summary.KeptRefs = append(out.summary.KeptRefs, meta.KeptRef{Repository: []byte(cmp.Or(dirPath, "/")), Ref: k.Ref, As: k.As})
	}
	for _, p := range result.Submodules {
		u.mergeRepository(dirPath+"/"+p, versions{base.file(p), ours.file(p), theirs.file(p)})
	}
}

// writeFile decides that path becomes a new regular file with data, and with the permissions and owner of like.
func (u *unitMerger) writeFile(path string, data []byte, like *File) {
	if u.in.store.failed() {
		return
	}
	file := new(File)
	file.Attr = meta.Attr{Mode: meta.ModeRegular | like.Mode&0o777, UID: like.UID, GID: like.GID}
	if file = u.combiner.withData(file, data); file == nil {
		u.in.store.fail(errs.E("", errs.TooBig, fmt.Sprintf("the merged %q is too large: a merge writes %d bytes to a file, and %d in all", path, maxMergedFile, maxWrittenBytes), nil).
			WithHint("merge with --whole-files"))
		return
	}
	if newPathCache(u.in.ours).resolve(path) == nil {
		u.out.summary.Added++
	} else {
		u.out.summary.Modified++
	}
	u.out.notePrograms(u.in, path, &pathDiff{new: file})
	u.out.written = append(u.out.written, writtenFile{path, file})
	u.in.store.fail(u.out.budget.spend())
}

// mergeDirectoryAttributes takes their changes of modes and owners for the directories below d
// that both sides have. gitmerge decides only files. dir is our directory at the path of d.
func (u *unitMerger) mergeDirectoryAttributes(d *pathDiff, dir *File) {
	for _, child := range d.children {
		if !child.new.isDir() {
			continue
		}
		ours := u.in.ours.find(dir, child.name)
		if !ours.isDir() {
			continue
		}
		if child.changesState() && SameState(ours, child.old) {
			u.out.updateDirectory(ours, child.new)
		}
		u.mergeDirectoryAttributes(child, ours)
	}
}

// gitDir is the git directory of one side, as a gitmerge.Dir. Paths are relative to that directory.
type gitDir struct {
	side     side
	files    *pathCache
	contents *Contents
}

func newGitDir(in *input, s side, dir *File) gitDir {
	files := newPathCache(s)
	files.files[""] = dir
	return gitDir{s, files, in.options.Contents}
}

func (d gitDir) file(p string) *File { return d.files.resolve(strings.TrimSuffix("/"+p, "/")) }

func (d gitDir) List(p string) []string { return d.side.list(d.file(p)) }

func (d gitDir) Stat(p string) gitmerge.File {
	f := d.file(p)
	if f == nil {
		return gitmerge.File{}
	}
	s := gitmerge.File{Type: gitmerge.Special, Access: fmt.Sprint(f.Mode, f.UID, f.GID, f.AllXattrs), Size: f.Size, Seconds: f.Mtime / 1e9, ID: fmt.Sprint(f.id())}
	switch s.Stamp = fmt.Sprint(s.Access, f.Target, f.Rdev); {
	case f.IsDir():
		s.Type = gitmerge.Directory
	case f.IsRegular():
		s.Type, s.Stamp = gitmerge.Regular, fmt.Sprint(s.Access, f.contentID())
	}
	return s
}

// ReadAt reads a small file whole, so that Contents remembers it. Of a large file, such as a pack, it reads only the range.
func (d gitDir) ReadAt(p string, offset, n uint64) []byte {
	f, c := d.file(p), d.contents
	if data, ok := c.bytes(d.side, f); ok {
		return data[offset : offset+n]
	}
	if c == nil || d.side.store.failed() || c.read+n > maxReadBytes {
		return nil
	}
	data := make([]byte, n)
	c.readAt(d.side, f, offset, data)
	return data
}
