package planner

import (
	"maps"

	"agentdrive/metaserver/internal/textmerge"
	"agentdrive/metaserver/meta"
)

// Stage 3 walks down their changes, and decides for each path what ours gets. The first rule
// that applies decides:
//
//  1. The path belongs to a git repository or another unit, which is decided as a whole (units.go, git.go).
//  2. A rename has brought the file here or taken it away, so the change follows the file (follow.go).
//  3. The path is a cache with conflicting changes, so ours stays (caches.go).
//  4. Both sides have a directory, so its children are decided one by one.
//  5. One side has removed a directory, to which the other may have added files (removeddirs.go).
//  6. Both sides have changed a file, and the changes can be combined (combine.go).
//  7. Otherwise the path gets the file of the side that has changed it, or it is a conflict (conflicts.go).
//
// A second pass then reunites the names of files with hard links (links.go), and a third finds the files
// that theirs has rewritten with the same bytes (rewritten.go).
// The results are collected in decisions.go.

// maxAttempts is how often the merge is decided with fewer and fewer renames, before it follows none.
const maxAttempts = 4

// decider is one attempt to decide a merge.
type decider struct {
	in        *input
	follower  *follower
	units     *unitMerger
	combiner  *combiner
	conflicts *conflictLog
	out       *decisions
}

// change is one of their changes, at the place in ours where it is merged. In the pathDiff,
// old is the file of the base, and new is their file.
type change struct {
	*pathDiff
	path      string
	dir, ours *File // our directory, and our file in it, which may be nil
}

func (c change) versions() versions { return versions{c.old, c.ours, c.new} }

// decide is stage 3. Only a whole attempt shows whether a rename can be followed, so decide
// repeats the walk without the renames that did not work out. It returns the conflicts of the
// last attempt, after those in earlier.
func decide(in *input, theirs *pathDiff, r renames, earlier *conflictLog) (*decisions, *conflictLog) {
	if theirs == nil {
		return newDecisions(), earlier
	}
	byUs, byThem := maps.Clone(r.byUs), maps.Clone(r.byThem)
	for attempt := 1; ; attempt++ {
		d := &decider{in: in, conflicts: earlier.branch(), out: newDecisions()}
		d.combiner = &combiner{in: in, conflicts: d.conflicts, target: in.ours}
		d.units = &unitMerger{in: in, combiner: d.combiner, conflicts: d.conflicts, out: d.out}
		d.follower = &follower{all: r, byUs: byUs, byThem: byThem, visits: map[meta.Ino]int{}}
		d.startFollowing()
		d.mergeDirectory(change{pathDiff: theirs, ours: in.ours.root()})
		if in.rollback || in.store.failed() {
			return d.out, d.conflicts
		}
		if !d.follower.dropTangled(d.out) {
			d.follower.checkExclusions(in, d.out)
			matchLinks(in, theirs, d.conflicts, d.out)
			in.store.fail(d.conflicts.splitErr)
			return d.out, d.conflicts
		}
		if attempt == maxAttempts {
			byUs, byThem = nil, nil
		}
	}
}

// mergeDirectory merges a path that is a directory in ours and in theirs. Our directory keeps
// its inode, so that mounts of it and processes inside it continue to work.
func (d *decider) mergeDirectory(c change) {
	modified := c.changesState() && !SameState(c.ours, c.new) && (SameState(c.ours, c.old) || d.conflict(c))
	if modified {
		d.out.updateDirectory(c.ours, c.new)
	} else if d.in.rollback { // which also restores times, without counting them
		d.out.attributes = append(d.out.attributes, AttributeUpdate{c.ours, c.new})
	}
	for _, child := range d.units.mergeUnits(c) {
		d.mergeEntry(c.path+"/"+child.name, child, c.ours)
	}
}

// mergeEntry merges their change of one name into our directory dir.
func (d *decider) mergeEntry(path string, diff *pathDiff, dir *File) {
	c := change{diff, path, dir, d.in.ours.find(dir, diff.name)}
	if !d.in.store.failed() && !d.followRename(c) {
		d.mergePath(c)
	}
}

// mergePath applies the rules 3 to 7.
func (d *decider) mergePath(c change) {
	switch {
	case d.keepsCache(c):
	case c.ours.isDir() && c.new.isDir():
		d.mergeDirectory(c)
	case d.in.rollback && differsOnlyInTimes(c.ours, c.new): // as each file does that an undo has brought back
		d.out.attributes = append(d.out.attributes, AttributeUpdate{c.ours, c.new})
	case d.mergeRemovedDirectory(c), d.stopsAtMarkers(c), d.mergeBothChanged(c):
	case d.takesTheirs(c):
		d.out.replace(d.in, c)
	}
}

// conflict records a conflict, and reports whether theirs wins it.
func (d *decider) conflict(c change) bool { return d.conflicts.theirsWins(c.path, c.versions(), "") }

// stopsAtMarkers records a conflict if their file still has the conflict markers that an update
// wrote into it, so that a forgotten conflict does not reach the parent. It reports whether ours stays.
func (d *decider) stopsAtMarkers(c change) bool {
	o := &d.in.options
	if !d.in.ancestry.Crossed || o.Update || !d.in.mergesContents() || !c.old.isRegular() || !c.changesState() {
		return false
	}
	text, _ := o.Contents.bytes(d.in.theirs, c.new)
	return textmerge.HasMarkers(text, o.Fork, o.Target) &&
		!d.conflicts.theirsWins(c.path, c.versions(), "the fork's file still has conflict markers")
}

// mergeBothChanged combines the changes of a path that both sides have changed, and that is a
// directory on neither side. It reports false if that is not the case, or if the changes conflict.
func (d *decider) mergeBothChanged(c change) (done bool) {
	if !d.in.mergesContents() || c.ours.isDir() || c.new.isDir() || !c.changesState() || SameState(c.ours, c.old) || SameState(c.ours, c.new) {
		return false
	}
	result, ok := d.combiner.combineOrResolve(c.path, c.versions())
	switch {
	case !ok, result == c.ours:
	case result == c.new:
		d.out.replace(d.in, c)
	default:
		d.out.rewrite(d.in, c, result)
	}
	return ok
}

// takesTheirs reports whether the path gets their file, with all that is below it. It records a
// conflict if that would overwrite a change of ours.
func (d *decider) takesTheirs(c change) bool {
	// Ours has made the name a hard link to another file. That is a change, even if the files look the same.
	relinked := c.ours.IsLinked() && !sameFile(c.ours, c.old) && !sameFile(c.ours, c.new)
	switch {
	case d.in.rollback:
		return true
	case c.ours == nil && c.old.isDir() && c.new.isDir() && d.follower.all.byUs[c.old.Ino] != nil && c.any((*pathDiff).changesState):
		// Ours has renamed the directory, and their changes could not follow. The next case would drop their removals silently.
		return d.conflict(c)
	case !c.changesState() && !c.any((*pathDiff).addsOrModifies):
		// Theirs has changed only times or links, or has removed files from a directory that ours no longer has.
		onlyCopied := d.in.isCrossed(c.old) && !c.old.IsLinked() && !c.new.IsLinked()
		// A file that an undo renames back must give up this name, even to a file that looks the same.
		movesBack := c.old != nil && d.in.undoneRenames[c.old.id()]
		return SameState(c.ours, c.old) && !relinked && (!onlyCopied || movesBack)
	case SameState(c.ours, c.new):
		// Both sides made the same change. Their file is needed only if it is a hard link to another file.
		return c.new.IsLinked() && !sameFile(c.ours, c.new) && (!relinked || d.conflict(c))
	case !SameState(c.ours, c.old), relinked:
		return d.conflict(c)
	}
	// Ours has not changed the path itself. But if it is a directory, ours may have added to it.
	below := compareFiles(d.in.base, d.in.ours, c.name, c.old, c.ours)
	return !below.any((*pathDiff).addsOrModifies) || d.conflict(c)
}
