package planner

import (
	"fmt"
	"maps"
	"path"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// This file lets changes follow the renames that stage 2 has paired.
//
// If ours has renamed a file, their change is merged at our new path. If theirs has renamed a
// file, a move has two ends, which the walk meets in any order: at the old path our file departs
// and is merged with theirs, and at the new path it arrives instead of their file.
//
// A rename is tangled if the rest of the merge interferes with it. For example, theirs has renamed
// /a to /c, while ours has edited /a and created its own /c. The conflict at /c keeps our /c, so
// the move never arrives, and our edited /a would vanish. The attempt is then discarded. The next
// attempt does not follow that rename, so the rules for paths report conflicts at /a and /c.

// follower has the renames that one attempt follows, and what became of them.
type follower struct {
	all          renames
	byUs, byThem map[meta.Ino]*departure // the renames in all that no earlier attempt has found tangled
	redirected   []*departure            // our renames that their changes have followed
	visits       map[meta.Ino]int        // how often each of our files was merged
}

// movedFile takes our file, with all that is below it, to the name that theirs has given it.
type movedFile struct {
	ours    *File // nil until the walk has met the old path
	result  *File // the new state, or nil if our file stays as it is
	arrived bool  // the merge takes the new path
}

// startFollowing announces the moves, and records the disputes as conflicts. Whichever side wins
// a dispute, the rules for paths decide the two new paths.
func (d *decider) startFollowing() {
	for _, r := range d.follower.byThem {
		d.out.moves[r.to.new.Ino] = new(movedFile)
	}
	for _, x := range d.follower.all.disputes {
		d.conflicts.add(meta.Conflict{Path: []byte(x.path), Ours: x.ours, Theirs: x.theirs, Resolution: d.conflicts.resolution(x.path)})
	}
}

// followRename merges a path if a rename has brought a file there or taken a file away, and reports whether it did.
func (d *decider) followRename(c change) (done bool) {
	f := d.follower
	if c.ours != nil && len(f.byUs) > 0 {
		f.visits[c.ours.Ino]++
	}
	if c.old == nil {
		base := f.all.byBoth[c.new.Ino]
		if base == nil || c.ours == nil {
			return false
		}
		if c.pathDiff = compareFiles(d.in.base, d.in.theirs, c.name, base, c.new); c.pathDiff != nil {
			d.mergePath(c)
		}
		return true
	}
	if r := d.ourRename(c.pathDiff); r != nil && c.ours == nil {
		f.redirected = append(f.redirected, r)
		there := *c.pathDiff
		there.name = r.to.name
		d.mergeEntry(r.to.path, &there, r.to.parent.new)
		return true
	}
	if r := f.theirRename(c.old, c.ours); r != nil && c.new == nil {
		d.out.replacements = append(d.out.replacements, replacement{c.dir, c.name, c.path, c.versions()})
		d.out.take(c.path, &pathDiff{old: c.ours})
		d.out.summary.Removed++
		d.mergeMoved(r, c.ours)
		return true
	}
	return false
}

// ourRename returns the rename that their change of a file of the base can follow, or nil.
func (d *decider) ourRename(theirs *pathDiff) *departure {
	r := d.follower.byUs[theirs.old.Ino]
	if r == nil || theirs.new == nil || theirs.new.IsDir() != theirs.old.IsDir() || isInUnit(d.in, d.in.ours, r.to.path) {
		return nil
	}
	return r
}

// checkExclusions fails the merge if their changes have followed one of our renames to an excluded path.
// The filter has seen those changes only at the old path.
func (f *follower) checkExclusions(in *input, out *decisions) {
	if len(in.options.Exclude) == 0 || len(f.redirected) == 0 {
		return
	}
	x, byNewPath := newExcluder(in, "/"), map[string]*departure{}
	for _, r := range f.redirected {
		byNewPath[r.to.path] = r
	}
	for _, changed := range out.replacements {
		for above := changed.path; len(above) > 1; above = path.Dir(above) {
			if r := byNewPath[above]; r != nil && !SameState(changed.ours, changed.theirs) && x.leavesOut(changed.path) {
				old := r.from.path + changed.path[len(r.to.path):]
				in.store.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q is excluded, but would get the change of %q, from which it was renamed", changed.path, old), nil).
					WithHint(fmt.Sprintf("exclude %q too", old)))
			}
		}
	}
}

// theirRename returns the rename that our version of a file of the base can follow, or nil.
func (f *follower) theirRename(base, ours *File) *departure {
	if ours == nil || ours.IsLinked() || ours.id().kind != base.id().kind {
		return nil
	}
	return f.byThem[base.Ino]
}

// mergeMoved merges our file with the file that theirs has renamed. Conflicts have the new path.
func (d *decider) mergeMoved(r *departure, ours *File) {
	v := versions{r.from.old, ours, r.to.new}
	m := d.out.moves[v.theirs.Ino]
	m.ours, d.out.moved[ours.Ino] = ours, true
	if ours.IsDir() {
		if diff := compareFiles(d.in.base, d.in.theirs, r.to.name, v.base, v.theirs); diff != nil {
			d.mergeDirectory(change{pathDiff: diff, path: r.to.path, ours: ours})
		}
		return
	}
	result, ok := d.combiner.combineOrResolve(r.to.path, v)
	if !ok && d.conflicts.theirsWins(r.to.path, v, "") {
		result = v.theirs
	}
	if result != ours {
		m.result = result
	}
}

// arrive notes the moves that end inside d, a difference that the merge takes. It returns d without the files
// below either end of a move, because they stay in our moved directory.
func (out *decisions) arrive(d *pathDiff) *pathDiff {
	if d == nil || len(out.moves) == 0 {
		return d
	}
	rest := &pathDiff{name: d.name, old: d.old, new: d.new}
	if m := out.moves[d.new.number()]; m != nil && d.old == nil {
		m.arrived = true
		return rest
	} else if d.new == nil && out.moved[d.old.Ino] {
		return rest
	}
	for _, child := range d.children {
		rest.children = append(rest.children, out.arrive(child))
	}
	return rest
}

// dropTangled deletes the tangled renames from byUs and byThem, and reports whether there were any.
//
// Their rename is tangled if one end of the move is missing. Our rename is tangled if another
// change has also reached our file, or has replaced a directory above its new path.
func (f *follower) dropTangled(out *decisions) bool {
	before := len(f.byUs) + len(f.byThem)
	maps.DeleteFunc(f.byThem, func(_ meta.Ino, r *departure) bool {
		m := out.moves[r.to.new.Ino]
		return m.ours == nil || !m.arrived
	})
	replaced := map[meta.Ino]int{}
	for _, x := range out.replacements {
		if x.ours != nil && len(f.redirected) > 0 {
			replaced[x.ours.Ino]++
		}
	}
	for _, r := range f.redirected {
		tangled := f.visits[r.to.new.Ino] > 1 || replaced[r.to.new.Ino] > 1
		for above := r.to.parent; above != nil; above = above.parent {
			tangled = tangled || replaced[above.new.Ino] > 0
		}
		if tangled {
			delete(f.byUs, r.from.old.Ino)
		}
	}
	return len(f.byUs)+len(f.byThem) < before
}
