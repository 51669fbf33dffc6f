package planner

import (
	"fmt"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/fileunit"
	"agentdrive/metaserver/internal/gitmerge"
)

// This file finds the unit to which a name belongs. units.go merges units, and exclude.go leaves them out.

func (s side) isRepository(dir *File) bool { return gitmerge.IsRepository(s.has(dir)) }

// isWhole reports whether a directory of s is a git directory, or has the files of a store.
func (in *input) isWhole(s side, dir *File) bool {
	return s.isRepository(dir) || fileunit.FindStore(in.union(sideDir{s, dir})) != nil
}

// child returns the files of a name in a directory, on the three sides.
func (in *input) child(dir versions, name string) versions {
	return versions{in.base.find(dir.base, name), in.ours.find(dir.ours, name), in.theirs.find(dir.theirs, name)}
}

// sideDir is a directory on one side.
type sideDir struct {
	side side
	dir  *File
}

// dirUnion presents the versions of a directory as one fileunit.Dir, which has the names of all versions.
type dirUnion struct {
	contents *Contents
	versions []sideDir
}

func (in *input) union(versions ...sideDir) dirUnion { return dirUnion{in.options.Contents, versions} }

func (in *input) allSides(dir versions) dirUnion {
	return in.union(sideDir{in.theirs, dir.theirs}, sideDir{in.ours, dir.ours}, sideDir{in.base, dir.base})
}

func (u dirUnion) has(name string, match func(*File) bool) bool {
	return slices.ContainsFunc(u.versions, func(v sideDir) bool { return match(v.side.find(v.dir, name)) })
}

func (u dirUnion) exists(name string) bool {
	return u.has(name, func(f *File) bool { return f != nil })
}

func (u dirUnion) IsFile(name string) bool { return u.has(name, (*File).isRegular) }

func (u dirUnion) IsDir(name string) bool { return u.has(name, (*File).isDir) }

func (u dirUnion) Names() (names []string) {
	for _, v := range u.versions {
		names = append(names, v.side.list(v.dir)...)
	}
	return sortedNames(names)
}

func (u dirUnion) Headers(name string) (headers []string) {
	for _, v := range u.versions {
		if header, ok := u.contents.header(v.side, v.side.find(v.dir, name)); ok {
			headers = append(headers, header)
		}
	}
	return headers
}

func (u dirUnion) isRepository() bool {
	return slices.ContainsFunc(u.versions, func(v sideDir) bool { return v.side.isRepository(v.dir) })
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

// dirUnits finds the units in one directory.
type dirUnits struct {
	rules     unitRules
	path      string
	dir       dirUnion
	store     *fileunit.Store // or nil
	storeUnit fileunit.Unit   // listed at the first use
}

func (r unitRules) unitsIn(path string, dir dirUnion) *dirUnits {
	return &dirUnits{rules: r, path: path, dir: dir, store: fileunit.FindStore(dir)}
}

func (d *dirUnits) isInStore(name string) bool { return d.store.Owns(d.dir, name) }

// of returns the unit of a name, or nil, and the reason to give in a conflict. The caller must not
// change the unit. If a listed unit contains a database, it also gets the database's journals.
func (d *dirUnits) of(name string) (unit fileunit.Unit, reason string) {
	if d.isInStore(name) {
		if d.storeUnit == nil {
			d.storeUnit = d.store.Unit(d.dir)
		}
		return d.storeUnit, "it is a database"
	}
	database := fileunit.Database(d.dir, name)
	if database != nil {
		name = database[0].Name
	}
	listed := fileunit.Find(d.rules, d.path, name)
	if listed == nil {
		return database, "it is a database"
	}
	for _, m := range listed {
		if database := fileunit.Database(d.dir, m.Name); database != nil {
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
		units := rules.unitsIn(dirPath, in.union(sideDir{s, dir}))
		if s.isRepository(dir) || units.isInStore(name) {
			return true
		}
		if unit, _ := units.of(name); unit != nil {
			return true
		}
		dir, dirPath = s.find(dir, name), dirPath+"/"+name
	}
	return false
}

// namesFor returns the names in the directory of path that an operation on that path must take together: the
// unit that the path stands for, or only its own name. It fails the operation if the path is another part
// of a unit. Both sides show the databases, and now has the rules of listed units.
func namesFor(in *input, now, other side, path string) (names []string) {
	var rules unitRules
	a, b, at := now.root(), other.root(), ""
	for name := range strings.SplitSeq(path[1:], "/") {
		rules.read(in, now, at, a)
		unit, _ := rules.unitsIn(at, in.union(sideDir{now, a}, sideDir{other, b})).of(name)
		hasRole := func(role fileunit.Role) bool { return slices.Contains(unit, fileunit.Member{Name: name, Role: role}) }
		names = []string{name}
		switch {
		case unit == nil, hasRole(fileunit.Scratch) && name != unit[0].Name:
		case at+"/"+name != path, hasRole(fileunit.Part):
			whole := at + "/" + unit[0].Name
			in.store.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q cannot be taken alone, because it belongs to %q", path, whole), nil).
				WithHint(fmt.Sprintf("give the path %q, which stands for all files that belong together", whole)))
		default:
			for _, m := range unit {
				names = append(names, m.Name)
			}
		}
		a, b, at = now.find(a, name), other.find(b, name), at+"/"+name
	}
	return sortedNames(names)
}
