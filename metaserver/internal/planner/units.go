package planner

import (
	"fmt"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/fileunit"
	"agentdrive/metaserver/internal/gitmerge"
)

// A unit is a set of files that are valid only together, so a merge takes all of them from one
// side. Package fileunit recognizes units by name.
//
// For example, ours has written to app.db, and theirs has only added app.db-wal. No path was
// changed by both sides, but their journal would corrupt our database. As a unit, both sides have
// changed it, which is a conflict at /app.db.

func (s side) isRepository(dir *File) bool { return gitmerge.IsRepository(s.has(dir)) }

// isStore reports whether dir is the data directory of a database, which is one unit.
func (s side) isStore(dir *File) bool {
	return fileunit.IsStore(s.has(dir), func() []string { return s.list(dir) })
}

// isWhole reports whether the files in dir must not be merged, undone or left out one by one.
func (s side) isWhole(dir *File) bool { return s.isRepository(dir) || s.isStore(dir) }

// child returns the files of a name in a directory, on the three sides.
func (in *input) child(dir versions, name string) versions {
	return versions{in.base.find(dir.base, name), in.ours.find(dir.ours, name), in.theirs.find(dir.theirs, name)}
}

// unitRules has the units that users have listed, from the directories that a walk has entered so far.
type unitRules []fileunit.Rule

// read adds the rules of the fileunit.RulesFile in a directory of s, if there is such a file.
func (r *unitRules) read(in *input, s side, dirPath string, dir *File) {
	f := s.find(dir, fileunit.RulesFile)
	if !f.isRegular() {
		return
	}
	data, ok := in.options.Contents.bytes(s, f)
	rules, err := fileunit.ParseRules(dirPath, data)
	if !ok || f.Size > fileunit.MaxRulesSize {
		err = fmt.Errorf("it has more than %d bytes, or cannot be read", fileunit.MaxRulesSize)
	}
	if err != nil {
		owner := fmt.Sprintf("drive %q", in.options.Fork)
		if s.Point == in.ours.Point {
			owner = "the drive that is merged into"
		}
		in.store.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q in %s: %v", dirPath+"/"+fileunit.RulesFile, owner, err), nil).WithHint("correct or remove the file"))
	}
	*r = append(*r, rules...)
}

// unitOf returns the unit of a name in a directory, or nil, and the reason to give in a conflict.
// isFile tells which names in that directory are regular files. If a listed unit contains a
// database, it also gets the database's journals.
func (r unitRules) unitOf(dirPath, name string, isFile func(string) bool) (unit fileunit.Unit, reason string) {
	database := fileunit.Database(name, isFile)
	if database != nil {
		name = database[0].Name
	}
	listed := fileunit.Find(r, dirPath, name)
	if listed == nil {
		return database, "it is a database"
	}
	for _, m := range listed {
		if database := fileunit.Database(m.Name, isFile); database != nil {
			unit = append(unit, database...)
		} else {
			unit = append(unit, m)
		}
	}
	return unit, fileunit.RulesFile + " makes it a unit"
}

// isInUnit reports whether a path of s is part of a unit or of a git directory.
func isInUnit(in *input, s side, path string) bool {
	var rules unitRules
	dir, dirPath := s.root(), ""
	for name := range strings.SplitSeq(path[1:], "/") {
		if s.Point != in.base.Point { // nobody could correct an invalid rule in the base
			rules.read(in, s, dirPath, dir)
		}
		unit, _ := rules.unitOf(dirPath, name, func(name string) bool { return s.find(dir, name).isRegular() })
		if unit != nil || s.isWhole(dir) {
			return true
		}
		dir, dirPath = s.find(dir, name), dirPath+"/"+name
	}
	return false
}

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
	case in.ours.isStore(dir.ours) || in.theirs.isStore(dir.theirs):
		var unit fileunit.Unit
		for _, name := range sortedNames(slices.Concat(in.ours.list(dir.ours), in.theirs.list(dir.theirs), in.base.list(dir.base))) {
			unit = append(unit, fileunit.Member{Name: name, Role: fileunit.RoleInStore(name)})
		}
		u.mergeUnit(c, unit, c.path, dir, "it is the data directory of a database")
		return nil
	}
	u.rules.read(in, in.ours, c.path, dir.ours)
	u.rules.read(in, in.theirs, c.path, dir.theirs)
	isFile := func(name string) bool {
		return in.theirs.find(dir.theirs, name).isRegular() || in.ours.find(dir.ours, name).isRegular()
	}
	merged := map[string]bool{}
	for _, child := range c.children {
		if unit, reason := u.rules.unitOf(c.path, child.name, isFile); unit != nil && !merged[child.name] {
			unit = slices.DeleteFunc(unit, func(m fileunit.Member) bool {
				skip := merged[m.Name] || in.child(dir, m.Name) == versions{}
				merged[m.Name] = true
				return skip
			})
			if len(unit) > 0 {
				u.mergeUnit(c, unit, c.path+"/"+unit[0].Name, in.child(dir, unit[0].Name), reason)
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(c.children), func(child *pathDiff) bool { return merged[child.name] })
}

// mergeUnit takes all members of a unit in the directory dir from one side.
// It reports a conflict at path, which has the files at.
func (u *unitMerger) mergeUnit(dir change, unit fileunit.Unit, path string, at versions, reason string) {
	in := u.in
	base, ours, theirs := unitVersion{in.base, dir.old}, unitVersion{in.ours, dir.ours}, unitVersion{in.theirs, dir.new}
	take := false
	// The first round compares stamps, which decides most units without reading a file.
	for _, contents := range []*Contents{nil, in.options.Contents} {
		if !unitsDiffer(unit, contents, base, theirs) || !unitsDiffer(unit, contents, ours, theirs) {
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

// unitVersion is the directory of a unit on one side.
type unitVersion struct {
	side side
	dir  *File
}

// member returns the file of a member. An empty journal counts as missing, because merely opening a database can create it.
func (v unitVersion) member(m fileunit.Member) *File {
	f := v.side.find(v.dir, m.Name)
	if m.Role == fileunit.Journal && f.isRegular() && f.Size == 0 {
		return nil
	}
	return f
}

// unitsDiffer compares two versions of a unit, without its scratch files. It compares only stamps if contents is nil.
func unitsDiffer(unit fileunit.Unit, contents *Contents, a, b unitVersion) bool {
	return slices.ContainsFunc(unit, func(m fileunit.Member) bool {
		return m.Role != fileunit.Scratch && compareFiles(a.side, b.side, "", a.member(m), b.member(m)).any(func(d *pathDiff) bool {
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
