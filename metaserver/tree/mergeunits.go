package tree

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/fileunit"
	"agentdrive/metaserver/internal/gitmerge"
	"agentdrive/metaserver/meta"
)

// unitMerger merges the files of one directory that belong together. It keeps its first error.
type unitMerger struct {
	*MergePlan
	path string
	dir  versions
	err  error
}

// versions is one path on the three sides.
type versions struct{ base, ours, theirs *comparedFile }

func (u *unitMerger) fail(err error) { u.err = cmp.Or(u.err, err) }

// mergeUnits merges those children of a directory that belong together, and returns the
// others, which are then merged one by one.
func (p *MergePlan) mergeUnits(path string, d *pathDiff, ours *comparedFile) ([]*pathDiff, error) {
	if !p.mergesContents() || len(d.children) == 0 {
		return d.children, nil
	}
	u := &unitMerger{MergePlan: p, path: path, dir: versions{d.old, ours, d.new}}
	switch {
	case gitmerge.IsRepository(u.has(p.ours, ours)) && gitmerge.IsRepository(u.has(p.theirs, d.new)):
		u.mergeRepository()
		u.mergeDirectoryAttributes(d, ours)
		return nil, u.err
	case u.isStore(p.ours, ours) || u.isStore(p.theirs, d.new):
		var unit fileunit.Unit
		names := append(u.names(p.ours, ours), u.names(p.theirs, d.new)...)
		names = append(names, u.names(p.base, d.old)...)
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			unit = append(unit, fileunit.Member{Name: name, Role: fileunit.RoleInStore(name)})
		}
		u.mergeUnit(unit, path, u.dir, "it is the data directory of a database")
		return nil, u.err
	}
	u.readRules(p.ours, ours)
	u.readRules(p.theirs, d.new)
	isFile := func(name string) bool {
		return u.find(p.theirs, d.new, name).isRegular() || u.find(p.ours, ours, name).isRegular()
	}
	merged := map[string]bool{}
	for _, child := range d.children {
		if unit, reason := u.unitOf(child.name, isFile); unit != nil && !merged[child.name] {
			unit = slices.DeleteFunc(unit, func(m fileunit.Member) bool {
				skip := merged[m.Name] || u.child(m.Name) == versions{}
				merged[m.Name] = true
				return skip
			})
			if len(unit) > 0 {
				u.mergeUnit(unit, path+"/"+unit[0].Name, u.child(unit[0].Name), reason)
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(d.children), func(c *pathDiff) bool { return merged[c.name] }), u.err
}

// isInUnit reports whether a path of a side is part of a unit or of a git directory. A merge follows
// no rename from or to such a path, which could pair a database with the other side's journal.
func (p *MergePlan) isInUnit(s side, path string) (bool, error) {
	u := &unitMerger{MergePlan: &MergePlan{base: p.base, ours: p.ours, options: p.options}}
	dir, err := s.file(meta.RootIno)
	u.fail(err)
	for name := range strings.SplitSeq(path[1:], "/") {
		if s.Space != p.base.Space { // an error in the base could not be corrected
			u.readRules(s, dir)
		}
		unit, _ := u.unitOf(name, func(name string) bool { return u.find(s, dir, name).isRegular() })
		if unit != nil || gitmerge.IsRepository(u.has(s, dir)) || u.isStore(s, dir) {
			return true, u.err
		}
		dir, u.path = u.find(s, dir, name), u.path+"/"+name
	}
	return false, u.err
}

// isRenameInUnit reports whether their departure t starts or ends in a unit.
func (p *MergePlan) isRenameInUnit(t *departure) (bool, error) {
	in, err := p.isInUnit(p.base, t.from.path)
	if in || err != nil || t.to == nil {
		return in, err
	}
	return p.isInUnit(p.theirs, t.to.path)
}

func (u *unitMerger) find(s side, dir *comparedFile, name string) *comparedFile {
	f, err := s.find(dir, name)
	u.fail(err)
	return f
}

func (u *unitMerger) has(s side, dir *comparedFile) func(string) bool {
	return func(name string) bool { return u.find(s, dir, name) != nil }
}

func (u *unitMerger) names(s side, dir *comparedFile) []string {
	names, err := s.list(dir)
	u.fail(err)
	return names
}

func (u *unitMerger) child(name string) versions {
	return versions{u.find(u.base, u.dir.base, name), u.find(u.ours, u.dir.ours, name), u.find(u.theirs, u.dir.theirs, name)}
}

func (u *unitMerger) isStore(s side, dir *comparedFile) bool {
	return fileunit.IsStore(u.has(s, dir), func() []string { return u.names(s, dir) })
}

func (u *unitMerger) readRules(s side, dir *comparedFile) {
	f := u.find(s, dir, fileunit.RulesFile)
	if !f.isRegular() {
		return
	}
	data, ok, err := u.options.Contents.bytes(s, f)
	u.fail(err)
	rules, err := fileunit.ParseRules(u.path, data)
	if !ok || f.Size > fileunit.MaxRulesSize {
		err = fmt.Errorf("it has more than %d bytes, or cannot be read", fileunit.MaxRulesSize)
	}
	if err != nil {
		owner := fmt.Sprintf("drive %q", u.options.Fork)
		if s.Space == u.ours.Space {
			owner = "the drive that is merged into"
		}
		u.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q in %s: %v", u.path+"/"+fileunit.RulesFile, owner, err), nil).WithHint("correct or remove the file"))
	}
	u.unitRules = append(u.unitRules, rules...)
}

// unitOf returns the unit of a child, or nil. One that a user lists includes the journals of its databases.
func (u *unitMerger) unitOf(name string, isFile func(string) bool) (unit fileunit.Unit, reason string) {
	database := fileunit.Database(name, isFile)
	if database != nil {
		name = database[0].Name
	}
	listed := fileunit.Find(u.unitRules, u.path, name)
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

// mergeUnit takes all members from one side. A conflict is reported for path, whose files are at.
func (u *unitMerger) mergeUnit(unit fileunit.Unit, path string, at versions, reason string) {
	// Stamps decide most cases, without reading a file.
	differ := func(c *MergeContents, a side, aDir *comparedFile, b side, bDir *comparedFile) bool {
		return slices.ContainsFunc(unit, func(m fileunit.Member) bool {
			return m.Role != fileunit.Scratch && u.differs(c, a, u.member(a, aDir, m), b, u.member(b, bDir, m))
		})
	}
	take := false
	for _, c := range []*MergeContents{nil, u.options.Contents} {
		if !differ(c, u.base, u.dir.base, u.theirs, u.dir.theirs) || !differ(c, u.ours, u.dir.ours, u.theirs, u.dir.theirs) {
			return
		}
		if take = !differ(c, u.base, u.dir.base, u.ours, u.dir.ours); take {
			break
		}
	}
	if take || u.conflictBecause(path, at, reason) {
		for _, m := range unit {
			u.takeWhole(u.path, u.dir.ours, m.Name, u.find(u.theirs, u.dir.theirs, m.Name))
		}
	}
}

// member returns nil for an empty journal.
func (u *unitMerger) member(s side, dir *comparedFile, m fileunit.Member) *comparedFile {
	f := u.find(s, dir, m.Name)
	if m.Role == fileunit.Journal && f.isRegular() && f.Size == 0 {
		return nil
	}
	return f
}

// differs compares two files or directories; by their bytes, unless c is nil.
func (u *unitMerger) differs(c *MergeContents, sa side, a *comparedFile, sb side, b *comparedFile) bool {
	d, err := (&comparison{old: sa, new: sb}).compare("", a, b)
	u.fail(err)
	return d.any(func(d *pathDiff) bool {
		equal, err := c.equal(sa, d.old, sb, d.new)
		u.fail(err)
		return !equal || d.old != nil && !sameAttributes(d.old, d.new)
	})
}

// conflictBecause is conflict, with a reason for the user.
func (u *unitMerger) conflictBecause(path string, at versions, reason string) bool {
	listed := len(u.Summary.Conflicts)
	theirsWins := u.conflict(path, &pathDiff{old: at.base, new: at.theirs}, at.ours)
	if len(u.Summary.Conflicts) > listed {
		u.Summary.Conflicts[listed].Reason = reason
	}
	return theirsWins
}

// takeWhole makes a name in our directory, which is at dirPath, exactly their file or directory.
func (u *unitMerger) takeWhole(dirPath string, dir *comparedFile, name string, theirs *comparedFile) {
	ours, path := u.find(u.ours, dir, name), dirPath+"/"+name
	if ours.isDir() && theirs.isDir() {
		if !sameState(ours, theirs) {
			u.Summary.Modified++
			u.directories = append(u.directories, directoryUpdate{ours, theirs})
		}
		names := append(u.names(u.ours, ours), u.names(u.theirs, theirs)...)
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			u.takeWhole(path, ours, name, u.find(u.theirs, theirs, name))
		}
	} else if !sameState(ours, theirs) && u.err == nil {
		d, err := (&comparison{old: u.ours, new: u.theirs}).compare(name, ours, theirs)
		u.fail(err)
		if err == nil {
			u.fail(u.replace(path, d, dir, ours))
		}
	}
}
