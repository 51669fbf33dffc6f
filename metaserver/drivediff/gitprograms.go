package drivediff

import (
	"cmp"
	"context"
	"path"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// GitPrograms returns the first paths whose changes can make git run a program, whatever the diff's path and patterns leave out.
// all has every change of the diff, or is nil; it saves a second diff if there is no filter.
//
// GitPrograms searches the whole tree below Call.Root. If the caller may not read that tree, or the tree has too many changes,
// it searches the largest possible directory above Call.Path. authorize, which may be nil, refuses such a directory.
func (d Diff) GitPrograms(ctx context.Context, all []meta.PathChange, authorize func(dir string) error) (paths []string, err error) {
	root, selected := path.Clean("/"+string(d.Call.Root)), path.Clean("/"+string(cmp.Or(d.Call.Path, d.Call.Root)))
	if all != nil && selected == root && d.Call.Exclude == "" && !d.Call.Gitignore {
		return programsIn(all, root), nil
	}
	dirs := []string{selected}
	for len(dirs[0]) > len(root) {
		dirs = slices.Insert(dirs, 0, path.Dir(dirs[0]))
	}
	d.Call.Exclude, d.Call.Gitignore, d.Call.FoldRoot, d.Call.Cursor, d.Call.OnlyGitPrograms = "", false, "", "", true
	for _, dir := range dirs {
		if dir != selected && authorize != nil && authorize(dir) != nil {
			continue
		}
		d.Call.Path = meta.RawPath(dir)
		if dir == root {
			d.Call.Path = d.Call.Root // which may be empty, and then stands for all that an account may read
		}
		var page meta.DiffReply
		if page, err = d.Page(ctx); err == nil {
			return programsIn(page.Changes, root), nil
		} else if kind := errs.KindOf(err); kind != errs.Access && kind != errs.TooBig {
			break
		}
	}
	return nil, err
}

// programsIn omits the changes of an author that others have moved out of root.
func programsIn(changes []meta.PathChange, root string) (paths []string) {
	for _, c := range changes {
		if c.GitProgram && strings.HasPrefix(string(c.Path), strings.TrimSuffix(root, "/")+"/") && len(paths) < meta.MaxListedConflicts {
			paths = append(paths, string(c.Path))
		}
	}
	return paths
}

// WarnOfGitPrograms returns the warning for the result of GitPrograms, or "".
func WarnOfGitPrograms(paths []string) string {
	return meta.DescribeGitPrograms(meta.RawPaths(paths), "whatever the filter shows, these changes")
}
