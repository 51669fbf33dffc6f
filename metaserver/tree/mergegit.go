package tree

import (
	"cmp"
	"fmt"
	"path"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/gitmerge"
	"agentdrive/metaserver/meta"
)

// gitDir is a git directory of one side, as a gitmerge.Dir.
type gitDir struct {
	u     *unitMerger
	files *pathCache // whose root is the git directory
}

func (u *unitMerger) gitDir(s side, dir *comparedFile) gitDir {
	files := newPathCache(s)
	files.files[""] = dir
	return gitDir{u, files}
}

func (d gitDir) file(p string) *comparedFile {
	f, err := d.files.resolve(strings.TrimSuffix("/"+p, "/"))
	d.u.fail(err)
	return f
}

func (d gitDir) List(p string) []string { return d.u.names(d.files.side, d.file(p)) }

func (d gitDir) Stat(p string) gitmerge.File {
	f := d.file(p)
	if f == nil {
		return gitmerge.File{}
	}
	s := gitmerge.File{Type: gitmerge.Special, Access: fmt.Sprint(f.Mode, f.UID, f.GID, f.xattrs), Size: f.Size, Seconds: f.Mtime / 1e9, ID: fmt.Sprint(f.id())}
	switch s.Stamp = fmt.Sprint(s.Access, f.Target, f.Rdev); {
	case f.IsDir():
		s.Type = gitmerge.Directory
	case f.IsRegular():
		s.Type, s.Stamp = gitmerge.Regular, fmt.Sprint(s.Access, f.contentID())
	}
	return s
}

func (d gitDir) ReadAt(p string, offset, n uint64) []byte {
	f, c := d.file(p), d.u.options.Contents
	data, ok, err := c.bytes(d.files.side, f)
	d.u.fail(err)
	if ok {
		return data[offset : offset+n]
	}
	if c == nil || d.u.err != nil || c.read+n > maxReadBytes {
		return nil
	}
	data = make([]byte, n)
	d.u.fail(c.readAt(d.files.side, f, offset, data))
	return data
}

// mergeRepository merges the directory, which is a git directory for us and for them.
func (u *unitMerger) mergeRepository() {
	base, ours, theirs := u.gitDir(u.base, u.dir.base), u.gitDir(u.ours, u.dir.ours), u.gitDir(u.theirs, u.dir.theirs)
	m := gitmerge.Merge{
		Base: base, Ours: ours, Theirs: theirs, Name: u.options.Fork, OurName: u.options.Target,
		Crossed: u.revert == nil && u.isCrossed(u.dir.base), Undo: u.revert != nil, Restore: u.revert != nil && u.revert.From != nil, MaxWrite: maxMergedFile,
	}
	result, conflict := m.Combine()
	lockFile := func(p string) meta.ReplacedFile {
		return meta.ReplacedFile{Ino: inoOf(ours.file(p)), Path: meta.RawPath(u.path + "/" + p)}
	}
	for _, p := range result.Locks {
		u.GitLocks = append(u.GitLocks, lockFile(p))
	}
	for _, p := range result.RemovedLocks {
		u.RemovedGitLocks = append(u.RemovedGitLocks, lockFile(p))
	}
	if conflict != "" {
		result = m.Choose(u.conflictBecause(u.path, u.dir, "it is a git repository, and "+conflict))
	}
	if result.Refusal != "" {
		u.fail(errs.E("", errs.Invalid, fmt.Sprintf("replacing the git repository %q would lose its commits, because %s", cmp.Or(u.path, "/"), result.Refusal), nil).
			WithHint("choose paths beside the repository, or rename the repository first"))
	}
	for _, e := range result.Edits {
		dir, name := path.Split(e.Path)
		dir = strings.TrimSuffix(dir, "/")
		switch dirPath := strings.TrimSuffix(u.path+"/"+dir, "/"); {
		case u.err != nil:
		case e.Data != nil:
			u.fail(u.writeFile(u.path+"/"+e.Path, e.Data, cmp.Or(ours.file(e.Path), ours.file("HEAD"))))
		case e.Remove:
			u.takeWhole(dirPath, ours.file(dir), name, nil)
		default:
			u.takeWhole(dirPath, ours.file(dir), name, theirs.file(e.Path))
		}
	}
	for _, k := range result.Kept[:min(len(result.Kept), meta.MaxListedConflicts-len(u.Summary.KeptRefs))] {
		u.Summary.KeptRefs = append(u.Summary.KeptRefs, meta.KeptRef{Repository: []byte(cmp.Or(u.path, "/")), Ref: k.Ref, As: k.As})
	}
	for _, p := range result.Submodules {
		sub := &unitMerger{MergePlan: u.MergePlan, path: u.path + "/" + p, dir: versions{base.file(p), ours.file(p), theirs.file(p)}}
		sub.mergeRepository()
		u.fail(sub.err)
	}
}

// mergeDirectoryAttributes takes their modes and owners for the directories below d that both sides have.
func (u *unitMerger) mergeDirectoryAttributes(d *pathDiff, dir *comparedFile) {
	for _, child := range d.children {
		if !child.new.isDir() {
			continue
		}
		ours := u.find(u.ours, dir, child.name)
		if !ours.isDir() {
			continue
		}
		if child.changesState() && sameState(ours, child.old) {
			u.Summary.Modified++
			u.directories = append(u.directories, directoryUpdate{ours, child.new})
		}
		u.mergeDirectoryAttributes(child, ours)
	}
}
