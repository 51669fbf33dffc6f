package planner

import (
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// Merge is a request to bring the changes between Base and Theirs into Ours.
// A Point without a pin is the live drive. Ours is always such a Point.
type Merge struct {
	Base         Base
	Ours, Theirs layers.Point
	Rollback     bool  // Base is Ours, so the result is exactly Theirs
	Undo         *Undo // if set, the planner builds its own base and theirs
	Options      Options
}

// Base is the common ancestor of a merge.
type Base struct {
	layers.Point
	// LeftOut has the names that the last merge or update excluded. For these names the
	// base is still an earlier version (see filter.go).
	LeftOut []record.LeftOutName
	// Crossed is set if the base is a state of the target, which the source received when the
	// two last merged in the opposite direction. See input.isCrossed.
	Crossed bool
	// Origin is the version from which the source was forked. Only LeftOut and Crossed need it.
	Origin layers.Point
	// Pushes may have brought changes of the target into the source since, oldest first (see pushbase.go).
	Pushes []Push
	// SpentPushes is from the mark of the last update.
	SpentPushes layers.Pin
}

// Options is what the caller of a merge chooses and provides.
type Options struct {
	meta.MergeOptions
	Prefer       meta.MergeSide // wins the conflicts for which no path names a side
	Fork, Target string         // the names of theirs and ours, for messages and conflict markers
	Contents     *Contents      // without it, no file's bytes can be read
}

// Plan is a decided merge. It is valid as long as the view behind its Family is.
type Plan struct {
	// Summary has the counts and the conflicts. The counts omit unresolved conflicts.
	Summary meta.MergeReply
	// GitLocks are our lock files in the git repositories that the merge changes. RemovedGitLocks
	// are the lock files that theirs has removed, and which the merge removes too.
	GitLocks, RemovedGitLocks []meta.ReplacedFile
	// Mark makes theirs the base of the next merge. It is nil after an undo, a fast-forward,
	// and a merge that is limited to a path.
	Mark *record.MergeMark

	in        *input
	changes   changes
	decisions *decisions
}

// input is what every stage reads. The stages do not change it, except that
// alignBase and leaveOut change the overlays of base and theirs.
type input struct {
	store              *store
	base, ours, theirs side
	options            Options
	ancestry           Base
	rollback           bool
	undo               *Undo // also for a restore
	caches             *cacheFinder
	// hidden has the paths that leaveOut has hidden.
	hidden map[string]bool
	// excludedFromRemoval has the paths that an undo leaves out inside the directories that it removes.
	excludedFromRemoval map[string]bool
	// undoneRenames has the files that an undo renames back. The replay fills it.
	undoneRenames map[fileID]bool
}

// mergesContents reports whether the merge looks inside files and follows renames.
// Otherwise each path gets the whole file of one side.
func (in *input) mergesContents() bool { return !in.options.WholeFiles && !in.rollback }

// namesPrograms is true for a merge, an update and a fast-forward. The other operations only bring back what the drive has had.
func (in *input) namesPrograms() bool {
	return in.undo == nil && !in.rollback || in.options.FastForward
}

// isPartial reports whether the merge is limited to a path.
func (in *input) isPartial() bool { return in.options.Path != "" && in.options.Path != "/" }

// writesMark reports whether theirs becomes the base of the next merge.
func (in *input) writesMark() bool {
	return !in.isPartial() && in.undo == nil && !in.options.FastForward
}

// isCrossed reports whether a file of the base comes from the target's layer, so that theirs
// holds only a copy of it. For example, the parent creates /f, an update copies /f into the fork,
// and the fork is then merged. The fork's /f has another number and other times than the base's,
// although nobody has changed it.
func (in *input) isCrossed(base *File) bool {
	if base == nil || base.Ino < firstEarlier {
		return in.ancestry.Crossed
	}
	at := in.base.ref(base.Ino).Point
	return at.Layer == in.ours.Layer && at != in.ancestry.Origin
}

// Plan decides the merge, and changes nothing. Conflicts are no error: the summary lists them.
func (m Merge) Plan(family Family) (*Plan, error) {
	st := &store{family: family}
	if m.Undo != nil {
		return planUndo(m.Undo, st.side(m.Ours), m.Options)
	}
	if m.Options.FastForward {
		var err error
		if m, err = m.asRollback(family); err != nil {
			return nil, err
		}
	}
	in := &input{
		store: st, base: m.Base.side(st), ours: st.side(m.Ours), theirs: st.side(m.Theirs),
		options: m.Options, ancestry: m.Base, rollback: m.Rollback,
	}
	if m.Rollback { // the base is ours, so each file is read and kept only once
		in.base.overlay.numbering = in.ours.overlay.numbering
	}
	in.caches = newCacheFinder(in)
	return planSides(in, newConflictLog(&in.options))
}

// ForgetTarget has the next Patch read ours again. The caller must know that the decisions still hold.
// They hold if only the sizes, link counts and times of directories differ from what Merge.Plan has read.
func (p *Plan) ForgetTarget() {
	for _, s := range []side{p.in.base, p.in.ours, p.in.theirs} { // the sides of an undo may have our files too
		s.overlay.stored.ClearIf(func(number meta.Ino) bool { return s.ref(number).Point == p.in.ours.Point })
	}
	p.changes.ours = &ourChanges{in: p.in}
}

// planSides runs the stages up to the decisions. earlier has the conflicts that the replay of an
// undo has found; the plan's own conflicts follow them.
func planSides(in *input, earlier *conflictLog) (*Plan, error) {
	checkOptions(in)
	changes := compareSides(in)
	renames := pairRenames(in, changes)
	decisions, conflicts := decide(in, changes.theirs, renames, earlier)
	keepRewritten(in, decisions)
	if in.options.ExcludeGitPrograms && len(decisions.programs) > 0 { // for example, theirs has won a conflict with its whole repository
		in.store.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q can make git run a program, but cannot be left out alone", decisions.programs[0]), nil).
			WithHint("exclude its whole repository, or review the change and merge it"))
	}
	decisions.summary.OnlyIgnored = in.undo == nil && !in.options.Gitignore && in.caches.onlyIgnored(conflicts.listed)
	if in.store.failed() {
		return nil, in.store.err
	}
	p := &Plan{
		Summary: decisions.summary, GitLocks: decisions.gitLocks, RemovedGitLocks: decisions.removedGitLocks,
		in: in, changes: changes, decisions: decisions,
	}
	p.Summary.Conflicts, p.Summary.ConflictCount, p.Summary.Resolved = conflicts.listed, conflicts.count, conflicts.resolved
	p.Summary.LeftOut = changes.leftOut.count
	p.Summary.GitPrograms, p.Summary.LeftOutGitPrograms = listedPaths(decisions.programs), listedPaths(changes.leftOut.programs)
	if in.writesMark() {
		p.Mark = &record.MergeMark{Point: in.theirs.Point, LeftOut: changes.leftOut.names, SpentPushes: changes.spentPushes}
	}
	return p, nil
}

// side returns the base as a merge sees it, with the earlier files at the names that were left out.
func (b Base) side(st *store) side {
	s := st.side(b.Point)
	for _, n := range b.LeftOut {
		s.overlay.set(s.overlay.number(n.Dir), n.Name, s.overlay.number(n.Was))
	}
	return s
}

// Find returns the version that stores a path of the base, and the file's attributes in that version.
// The path is "" for the root, and otherwise like "/a/b". The attributes are nil if there is no such file.
func (b Base) Find(family Family, path string) (layers.Point, *meta.Attr, error) {
	base := b.side(&store{family: family})
	f := newPathCache(base).resolve(path)
	if f == nil || base.store.failed() {
		return b.Point, nil, base.store.err
	}
	ref, attr := base.ref(f.Ino), f.Attr
	attr.Ino = ref.Ino
	return ref.Point, &attr, nil
}
