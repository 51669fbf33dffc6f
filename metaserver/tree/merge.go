package tree

import (
	"cmp"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/meta"
)

// This file and revert.go are the entry points to package planner, which decides merges, undos
// and diffs. The planner reads drives through version.go, and patch.go writes its result as records.

// Merge is a three-way merge by path. It brings the changes from Base to Theirs into Ours,
// which must be a live drive. If Base is Ours, the merge is a rollback to Theirs.
type Merge struct {
	Base, Ours, Theirs Space
	Prefer             meta.MergeSide // wins conflicts; without a side, a conflict stops the merge
	Options            *MergeOptions  // nil merges whole files
	Revert             *Revert        // makes the merge an undo or a restore, which ignores Base and Theirs
}

// MergeOptions is what the caller of a merge chooses and provides.
type MergeOptions struct {
	meta.MergeOptions
	Prefer   meta.MergeSide // overrides Merge.Prefer
	Fork     string         // the name of Theirs, for messages and conflict markers
	Target   string         // the name of Ours
	Contents *MergeContents // without it, no file's bytes can be read
	Last     *LastPlan      // may be nil
	Pushes   []Space        // for an update: the snapshots that pushes have taken of Ours, oldest first
	// PushedPaths has the planner.Push.Paths of each of those snapshots.
	PushedPaths map[Space]map[string]bool

	// The planner ignores the remaining fields, which are for package state.

	Author, Via string           // what the history of Ours records for the merge's changes
	Revert      *meta.RevertCall // the call from which Merge.Revert is made
	// CheckGitLocks, if it is set, gets MergePlan.GitLocks and RemovedGitLocks, and can refuse the
	// merge. It runs before conflicts are reported, because a git command in progress may have caused them.
	CheckGitLocks func(kept, removed []meta.ReplacedFile) error
}

// BlockReader gives a merge the data that is on chunk servers or in the cold tier.
type BlockReader = planner.BlockReader

// MergeContents reads files for a merge, and remembers what it has read, so that a second plan of
// the same merge reads only what was written since. It serves one family, and one plan at a time.
type MergeContents = planner.Contents

// NewMergeContents returns a MergeContents that has read nothing yet.
func NewMergeContents(blocks BlockReader) *MergeContents { return planner.NewContents(blocks) }

// MergePlan is what a Merge will do to Ours. It is valid as long as the view from which it was planned is.
type MergePlan struct {
	// Summary has the counts and the conflicts. The counts omit unresolved conflicts.
	Summary meta.MergeReply
	// OnChanges, if it is set, gets the names that Patch changes, before Patch emits the first record.
	OnChanges func([]NameChange) error
	// GitLocks are our lock files in the git repositories that the merge changes.
	GitLocks []meta.ReplacedFile
	// RemovedGitLocks are the lock files that Theirs has removed, and which the merge removes too. They are not in GitLocks.
	RemovedGitLocks []meta.ReplacedFile

	merge  Merge
	family *family
	plan   *planner.Plan
}

// Plan decides the merge, and changes nothing.
func (m Merge) Plan(v kv.View) (*MergePlan, error) {
	base, err := m.base(v)
	if err != nil {
		return nil, err
	}
	o, family := cmp.Or(m.Options, &MergeOptions{MergeOptions: meta.MergeOptions{WholeFiles: true}}), newFamily(v)
	if base.Pushes, err = m.pushes(v, o); err != nil {
		return nil, err
	}
	if again := o.Last.reuse(v, m, base); again != nil {
		return again, nil
	} else if o.Last != nil {
		family.reads = newPlanReads(m.Ours.point())
	}
	plan, err := planner.Merge{
		Base: base, Ours: m.Ours.point(), Theirs: m.Theirs.point(), Rollback: m.isRollback(), Undo: m.Revert.undo(),
		Options: planner.Options{MergeOptions: o.MergeOptions, Prefer: cmp.Or(o.Prefer, m.Prefer), Fork: o.Fork, Target: o.Target, Contents: o.Contents},
	}.Plan(family)
	if err != nil {
		return nil, err
	}
	planned := m.planned(family, plan)
	o.Last.keep(planned, base)
	return planned, nil
}

func (m Merge) planned(family *family, plan *planner.Plan) *MergePlan {
	return &MergePlan{Summary: plan.Summary, GitLocks: plan.GitLocks, RemovedGitLocks: plan.RemovedGitLocks, merge: m, family: family, plan: plan}
}

func (m Merge) isRollback() bool { return m.Base == m.Ours && m.Revert == nil }

// BaseFile returns the version that stores a path of the base, and the file's attributes there.
// That version is not Base if an earlier merge has left the path out.
func (m Merge) BaseFile(v kv.View, path string) (Space, meta.Attr, error) {
	base, baseErr := m.base(v)
	names, err := walk(path)
	if err := cmp.Or(baseErr, err); err != nil {
		return m.Base, meta.Attr{}, err
	}
	at, attr, err := base.Find(newFamily(v), strings.Join(append([]string{""}, names...), "/"))
	if attr == nil {
		return m.Base, meta.Attr{}, cmp.Or[error](err, errs.E("", errs.NotExist, "the base of the next merge has no such file", nil))
	} else if at == m.Base.point() {
		return m.Base, *attr, nil
	}
	return Space{Layer: at.Layer, Pin: at.Pin}, *attr, nil
}
