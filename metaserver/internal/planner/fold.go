package planner

import (
	"cmp"
	"path"
	"strings"

	"agentdrive/internal/ignore"
	"agentdrive/metaserver/meta"
)

// A review should start with the sources, so a diff can fold .git and each directory that a
// .gitignore matches into one entry. Ignored files, such as .env, stay in the list. Folding only
// rewrites the finished list of a diff. No merge uses it.

// Folding says where a diff folds. Both paths are clean and absolute.
type Folding struct {
	Root  string // .gitignore files are read from this directory down
	Below string // only directories strictly below this path are folded
}

// folder finds the outermost folded directory above a path.
type folder struct {
	Folding
	files    *pathCache // of the new side
	contents *Contents
	dirs     map[string]foldedDir // by path; the root is ""
}

type foldedDir struct {
	rules ignore.Rules // apply to the names in the directory
	fold  string       // the folded directory that this one is or lies in, or ""
}

func (f *folder) dir(at string) foldedDir {
	d, known := f.dirs[at]
	if known {
		return d
	}
	if at != "" {
		parent, name := path.Split(at)
		d = f.dir(parent[:len(parent)-1])
		if d.fold == "" && at != f.Below && Within(at, f.Below) && (name == ".git" || d.rules.Match(at, true)) {
			d.fold = at
		}
	}
	if d.fold == "" && Within(at, f.Root) {
		text, _ := f.contents.bytes(f.files.side, f.files.resolve(at+"/.gitignore"))
		d.rules = d.rules.With(at, string(text))
	}
	f.dirs[at] = d
	return d
}

// foldOf returns the folded directory that has one side of a change, or "".
func (f *folder) foldOf(at string, file meta.FileInfo) string {
	if file.Mode&meta.ModeType != meta.ModeDir {
		at = path.Dir(at)
	}
	if at == "/" {
		return ""
	}
	return f.dir(at).fold
}

// ignores reports whether one side of a change is in a folded directory, or is an ignored file.
func (f *folder) ignores(at string, file meta.FileInfo) bool {
	isFile := file.Mode&meta.ModeType != meta.ModeDir
	return f.foldOf(at, file) != "" || isFile && f.dir(strings.TrimSuffix(path.Dir(at), "/")).rules.Match(at, false)
}

// fold replaces the changes in folded directories with one entry for each of these, after all other changes.
// A change stays if one of its sides is outside, such as a source file that was moved into node_modules.
// A change that can make git run a program stays too.
func (q DiffQuery) fold(from, to side, changes []meta.PathChange) (kept []meta.PathChange) {
	f := &folder{*q.Folding, newPathCache(to), q.Options.Contents, map[string]foldedDir{}}
	var order []string
	counts := map[string]uint64{}
	for _, c := range changes {
		newFold := f.foldOf(string(c.Path), cmp.Or(c.New, c.Old))
		if newFold == "" || c.GitProgram || f.foldOf(cmp.Or(string(c.OldPath), string(c.Path)), cmp.Or(c.Old, c.New)) == "" {
			c.Ignored = f.ignores(string(c.Path), cmp.Or(c.New, c.Old)) && f.ignores(cmp.Or(string(c.OldPath), string(c.Path)), cmp.Or(c.Old, c.New))
			kept = append(kept, c)
		} else if counts[newFold]++; counts[newFold] == 1 {
			order = append(order, newFold)
		}
	}
	oldFiles := newPathCache(from)
	for _, dir := range order {
		before, after := oldFiles.resolve(dir), f.files.resolve(dir)
		kept = append(kept, meta.PathChange{Kind: kindOf(before, after), Path: []byte(dir), Old: before.info(), New: after.info(), Folded: counts[dir]})
	}
	return kept
}
