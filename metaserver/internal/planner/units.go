package planner

import (
	"slices"

	"agentdrive/metaserver/internal/fileunit"
)

// A unit is a set of files that are valid only together, so a merge takes all of them from one
// side. Package fileunit recognizes units.
//
// For example, ours has written to app.db, and theirs has only added app.db-wal. No path was
// changed by both sides, but their journal would corrupt our database. As a unit, both sides have
// changed it, which is a conflict at /app.db.

// unitMerger decides the units and git repositories of one attempt.
type unitMerger struct {
	in        *input
	combiner  *combiner
	conflicts *conflictLog
	out       *decisions
	rules     unitRules
}

// mergeUnits decides the children of the directory c that belong to a unit or a repository.
// It returns the other children, which the caller merges one by one.
func (u *unitMerger) mergeUnits(c change) []*pathDiff {
	in, dir := u.in, c.versions()
	switch {
	case !in.mergesContents() || len(c.children) == 0:
		return c.children
	case in.ours.isRepository(dir.ours) && in.theirs.isRepository(dir.theirs):
		u.mergeRepository(c.path, dir)
		u.mergeDirectoryAttributes(c.pathDiff, dir.ours)
		return nil
	}
	u.rules.read(in, in.ours, c.path, dir.ours)
	u.rules.read(in, in.theirs, c.path, dir.theirs)
	units, merged := u.rules.unitsIn(c.path, in.allSides(dir)), map[string]bool{}
	for _, child := range c.children {
		if merged[child.name] {
			continue
		}
		unit, reason := units.of(child.name)
		unit = slices.DeleteFunc(slices.Clone(unit), func(m fileunit.Member) bool {
			skip := merged[m.Name] || !units.dir.exists(m.Name) || m.Role == fileunit.Scratch && in.hidden[c.path+"/"+m.Name]
			merged[m.Name] = true
			return skip
		})
		switch {
		case len(unit) == 0:
		case units.isInStore(child.name) && !slices.ContainsFunc(c.children, func(d *pathDiff) bool { return !units.isInStore(d.name) }):
			u.mergeUnit(c, unit, c.path, dir, "it is the data directory of a database")
		default:
			u.mergeUnit(c, unit, c.path+"/"+unit[0].Name, in.child(dir, unit[0].Name), reason)
		}
	}
	return slices.DeleteFunc(slices.Clone(c.children), func(child *pathDiff) bool { return merged[child.name] })
}

// mergeUnit takes all members of a unit in the directory dir from one side.
// It reports a conflict at path, which has the files at.
func (u *unitMerger) mergeUnit(dir change, unit fileunit.Unit, path string, at versions, reason string) {
	in := u.in
	base, ours, theirs := sideDir{in.base, dir.old}, sideDir{in.ours, dir.ours}, sideDir{in.theirs, dir.new}
	take := false
	// The first round compares stamps, which decides most units without reading a file.
	for _, contents := range []*Contents{nil, in.options.Contents} {
		if !unitsDiffer(unit, contents, base, theirs) || !unitsDiffer(unit, contents, ours, theirs) {
			u.skipUnit(dir, unit)
			return
		}
		if take = !unitsDiffer(unit, contents, base, ours); take {
			break
		}
	}
	if take || u.conflicts.theirContentWins(path, at, reason) {
		for _, m := range unit {
			u.takeWhole(dir.path, dir.ours, m.Name, in.theirs.find(dir.new, m.Name))
		}
	}
}

// skipUnit names their changes to the members without data, in a unit that stays as ours has it.
func (u *unitMerger) skipUnit(dir change, unit fileunit.Unit) {
	for _, m := range unit {
		f := u.in.child(dir.versions(), m.Name)
		if withData(m, f.theirs) == nil && !SameState(f.base, f.theirs) && !SameState(f.ours, f.theirs) {
			u.out.skip(dir.path + "/" + m.Name)
		}
	}
}

// withData returns the file f of a member, or nil if f holds no data.
// An empty journal counts as missing, because merely opening a database can create it.
func withData(m fileunit.Member, f *File) *File {
	if m.Role == fileunit.Scratch || m.Role == fileunit.Journal && f.isRegular() && f.Size == 0 {
		return nil
	}
	return f
}

// unitsDiffer compares the data in two versions of a unit. It compares only stamps if contents is nil.
func unitsDiffer(unit fileunit.Unit, contents *Contents, a, b sideDir) bool {
	return slices.ContainsFunc(unit, func(m fileunit.Member) bool {
		inA, inB := withData(m, a.side.find(a.dir, m.Name)), withData(m, b.side.find(b.dir, m.Name))
		return compareFiles(a.side, b.side, "", inA, inB).any(func(d *pathDiff) bool {
			return !contents.equalState(a.side, d.old, b.side, d.new)
		})
	})
}

// takeWhole makes a name in our directory dir exactly their file or directory, whatever the base has.
// If theirs is nil, it removes the name. Directories that both sides have keep our inodes.
func (u *unitMerger) takeWhole(dirPath string, dir *File, name string, theirs *File) {
	in := u.in
	ours, path := in.ours.find(dir, name), dirPath+"/"+name
	if ours.isDir() && theirs.isDir() {
		if !SameState(ours, theirs) {
			u.out.updateDirectory(ours, theirs)
		}
		for _, name := range sortedNames(append(in.ours.list(ours), in.theirs.list(theirs)...)) {
			u.takeWhole(path, ours, name, in.theirs.find(theirs, name))
		}
	} else if !SameState(ours, theirs) {
		if d := compareFiles(in.ours, in.theirs, name, ours, theirs); d != nil {
			u.out.replace(in, change{d, path, dir, ours})
		}
	}
}
