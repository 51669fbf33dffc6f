package tree

import (
	"path"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/meta"
)

// Diff lists the differences at and below a path between two spaces of one family. Its cost
// depends on the changes between them, not on their size.
func Diff(v kv.View, from, to Space, below string) ([]meta.PathChange, error) {
	return DiffWith(v, from, to, &meta.DiffCall{Path: meta.RawPath(below)}, nil)
}

// DiffWith is Diff with the Path and the filters of q. contents reads the .gitignore files.
func DiffWith(v kv.View, from, to Space, q *meta.DiffCall, contents *MergeContents) ([]meta.PathChange, error) {
	return diff(v, planner.Base{Point: from.point()}, to, q, contents)
}

// Diff is DiffWith from the base of the merge, so it also lists the changes that earlier merges have left out.
func (m Merge) Diff(v kv.View, to Space, q *meta.DiffCall, contents *MergeContents) ([]meta.PathChange, error) {
	base, err := m.base(v)
	if err != nil {
		return nil, err
	}
	return diff(v, base, to, q, contents)
}

// HasChanges reports whether the Diff to Theirs would list anything but a git index.
func (m Merge) HasChanges(v kv.View) (bool, error) {
	base, err := m.base(v)
	if err != nil {
		return false, err
	}
	return planner.Differs(newFamily(v), base, m.Theirs.point())
}

// Diff lists the changes that an undo would take back. Where others have changed the same lines
// in between, it lists only the selected changes after theirs. It ignores q.Path, by which the
// steps were selected already, because a rename may lead out of that path.
func (r *Revert) Diff(v kv.View, head Space, q *meta.DiffCall, contents *MergeContents) ([]meta.PathChange, error) {
	return r.undo().Diff(newFamily(v), head.point(), diffQuery(nil, q, contents))
}

func diff(v kv.View, from planner.Base, to Space, q *meta.DiffCall, contents *MergeContents) ([]meta.PathChange, error) {
	names, err := walk(path.Clean("/" + string(q.Path)))
	if err != nil {
		return nil, err
	}
	return planner.Diff(newFamily(v), from, to.point(), diffQuery(names, q, contents))
}

func diffQuery(names []string, q *meta.DiffCall, contents *MergeContents) planner.DiffQuery {
	filters := meta.MergeOptions{Exclude: q.Exclude.List(), Gitignore: q.Gitignore}
	query := planner.DiffQuery{Path: names, Root: path.Clean("/" + string(q.Root)), Options: planner.Options{MergeOptions: filters, Contents: contents}}
	query.WholeUnits, query.OnlyGitPrograms = q.WholeUnits, q.OnlyGitPrograms
	if q.FoldRoot != "" {
		query.Folding = &planner.Folding{Root: path.Clean("/" + string(q.FoldRoot)), Below: path.Clean("/" + string(q.Path))}
	}
	return query
}
