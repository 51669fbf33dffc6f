package meta

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"agentdrive/internal/errs"
)

// MergeOptions says what a merge takes, and how. All but WholeFiles need ClusterV4.
type MergeOptions struct {
	// WholeFiles looks into no file and follows no rename: a path that both sides changed is a conflict.
	WholeFiles bool `json:",omitempty"`
	// Update merges the parent into the fork. Ours is then the fork, and theirs the parent.
	Update bool `json:",omitempty"`
	// Markers, with Update, writes both versions of conflicting lines into the fork.
	Markers bool `json:",omitempty"`

	// Ours and Theirs decide the conflicts at and below paths, before Markers and MergeCall.Prefer.
	Ours, Theirs []RawPath `json:",omitempty"`
	// StrategyOption is git's -X. That side wins the conflicting lines of a text, and the other side's
	// other edits stay. It also wins a binary file that both have changed, but no conflict with a removal.
	// It applies after Ours and Theirs, and before MergeCall.Prefer. It needs ClusterV5.
	StrategyOption MergeSide `json:",omitempty"`

	Path      RawPath  `json:",omitempty"` // merge only this file or directory
	Exclude   []string `json:",omitempty"` // patterns as in a .gitignore at the root
	Gitignore bool     `json:",omitempty"` // also leave out what their .gitignore files name
	// ExcludeGitPrograms also leaves out the changes that can make git run a program. It needs ClusterV7.
	ExcludeGitPrograms bool `json:",omitempty"`

	// FastForward makes the parent exactly the fork, as a rollback would, but for what is left out.
	// It fails with errs.Exist if anything else has changed the parent. It needs ClusterV7.
	FastForward bool `json:",omitempty"`
}

// MergeMarkers is the Conflict.Resolution of a file that got conflict markers.
const MergeMarkers MergeSide = "markers"

const maxMergePatterns = 1000

// Paths returns all paths that the options name.
func (o *MergeOptions) Paths() []RawPath {
	paths := slices.Concat(o.Ours, o.Theirs)
	if o.Path != "" {
		paths = append(paths, o.Path)
	}
	return paths
}

// NeedsV4 reports whether older clusters lack one of the options.
func (o *MergeOptions) NeedsV4() bool {
	return o.Update || o.Markers || o.Gitignore || len(o.Exclude)+len(o.Paths()) > 0
}

// Normalize makes the paths absolute and clean, and refuses options that contradict each other.
func (o *MergeOptions) Normalize() error {
	invalid := func(text, hint string) error { return errs.E("", errs.Invalid, text, nil).WithHint(hint) }
	o.StrategyOption = MergeSide(strings.ToLower(strings.TrimSpace(string(o.StrategyOption))))
	switch {
	case o.StrategyOption != "" && o.StrategyOption != MergeOurs && o.StrategyOption != MergeTheirs:
		return invalid(fmt.Sprintf("%.40q is not a strategy option", o.StrategyOption), `use "ours" or "theirs"`)
	case o.StrategyOption != "" && (o.Markers || o.WholeFiles):
		return invalid("a strategy option decides conflicting lines, so it goes neither with conflict markers nor with whole files", "choose one")
	case len(o.Exclude)+len(o.Paths()) > maxMergePatterns:
		return invalid(fmt.Sprintf("a merge or diff takes at most %d paths and patterns", maxMergePatterns), "name their directories")
	case slices.Contains(o.Paths(), ""):
		return invalid("the path for a side is empty", "name a file or directory")
	case o.Markers && (!o.Update || o.WholeFiles):
		return invalid("conflict markers need an update that merges by lines", "update the fork, without the option for whole files")
	case o.FastForward && (o.Update || o.WholeFiles || o.StrategyOption != "" || len(o.Ours)+len(o.Theirs) > 0):
		return invalid("a fast-forward is no update, and has no conflicts to decide", "give only a path and exclusions")
	case o.Update && o.Path != "":
		return invalid("an update cannot be limited to a path", "leave out the path, or exclude others by pattern")
	}
	for _, list := range [][]RawPath{o.Ours, o.Theirs} {
		for i := range list {
			list[i] = list[i].absolute()
		}
	}
	if o.Path != "" {
		o.Path = o.Path.absolute()
	}
	for _, p := range o.Ours {
		if slices.Contains(o.Theirs, p) {
			return invalid(fmt.Sprintf("%q is given for both sides", p), "choose one")
		}
	}
	return nil
}

// RawPaths converts a list for MergeOptions.
func RawPaths(list []string) (paths []RawPath) {
	for _, p := range list {
		paths = append(paths, RawPath(p))
	}
	return paths
}

// PathStrings is the reverse of RawPaths.
func PathStrings(paths []RawPath) (list []string) {
	for _, p := range paths {
		list = append(list, string(p))
	}
	return list
}

func (p RawPath) absolute() RawPath { return RawPath(path.Clean("/" + string(p))) }

// Stopped reports whether conflicts stop the merge. prefer is that of the call.
func (r *MergeReply) Stopped(prefer MergeSide) bool {
	return !r.Applied && prefer == "" && r.ConflictCount > r.Resolved
}

// HasContentConflict reports whether an unresolved conflict is between two contents of a file, which a StrategyOption can decide.
func (r *MergeReply) HasContentConflict() bool {
	return slices.ContainsFunc(r.Conflicts, func(c Conflict) bool {
		return c.Resolution == "" && c.Reason == "" && c.Ours != DiffRemoved && c.Theirs != DiffRemoved && (c.Ours != DiffRenamed || c.Theirs != DiffRenamed)
	})
}

// DescribeGitPrograms returns a warning about changes that can make git run a program, or "" if there are none.
// subject starts the sentence.
func DescribeGitPrograms(paths []RawPath, subject string) string {
	const most = 20
	var names []string
	for _, p := range paths[:min(len(paths), most)] {
		names = append(names, fmt.Sprintf("%.300q", p))
	}
	if len(paths) == 0 {
		return ""
	} else if len(paths) > most {
		names = append(names, "and more")
	}
	return subject + " can make git run a program, as a hook does: " + strings.Join(names, ", ")
}
