// Package fileunit recognizes files that are valid only together, such as a database and its journal.
// A merge must take all files of such a unit from one side: a database with the journal of its
// other version is corrupt. The package knows three kinds of units:
//
//   - a database of a few files, such as app.db with app.db-wal and app.db-shm (Database),
//   - the files in the data directory of a database, such as PostgreSQL (Store),
//   - units that users list in a file (rules.go).
//
// Names only suggest a database, and the first bytes of its files confirm it. For example, the
// scripts deploy and deploy-lock are named like a database of LMDB, but are no unit.
package fileunit

import (
	"slices"
	"strings"
)

// Unit is a group of names in one directory. Not all of the names need to exist.
type Unit []Member

// Member is a file of a unit, or a directory with all that is in it.
type Member struct {
	Name string
	Role Role
}

// Role says when a member holds data.
type Role int

// The roles of members.
const (
	Data    Role = iota // always holds data, and its name stands for the whole unit
	Part                // always holds data
	Journal             // holds data unless it is empty
	Scratch             // never holds data: merely opening the database writes it, so a change does not count
)

// HeaderSize is the number of bytes by which a file is recognized.
const HeaderSize = 2048

// Dir is a directory with the entries that any side of a merge has.
type Dir interface {
	Names() []string
	IsFile(name string) bool
	IsDir(name string) bool
	// Headers returns the first HeaderSize bytes of each readable version of a regular file.
	Headers(name string) []string
}

// database is a kind of database that has a fixed set of files.
type database struct {
	// The first pattern is the main file, and * stands for the same text in all patterns.
	patterns Unit
	// One of these is in the first magicSize bytes of one of the files.
	magics []string
}

const (
	magicSize   = 32
	sqliteMagic = "SQLite format 3\x00"
	lmdbMagic   = "\xde\xc0\xef\xbe"
)

var databases = []database{
	{ // SQLCipher encrypts the header of the main file, but not those of the other files
		Unit{{"*", Data}, {"*-wal", Journal}, {"*-journal", Journal}, {"*-shm", Scratch}, {"*-tshm", Scratch}},
		[]string{sqliteMagic, "\x37\x7f\x06\x82", "\x37\x7f\x06\x83", "\xd9\xd5\x05\xf9\x20\xa1\x63\xd7", "\x18\xe2\x2d\x00"},
	},
	{Unit{{"*", Data}, {"*.wal", Journal}}, []string{"DUCK"}},
	{Unit{{"*", Data}, {"*-lock", Scratch}}, []string{lmdbMagic}},
	{Unit{{"data.mdb", Data}, {"lock.mdb", Scratch}}, []string{lmdbMagic}},
	{Unit{{"mdbx.dat", Data}, {"mdbx.lck", Scratch}}, []string{"\x11\x4c\xef\xbd\x9d\x65\x59"}},
	{Unit{{"*.mv.db", Data}, {"*.lock.db", Scratch}, {"*.trace.db", Scratch}}, []string{"H:2,", "H2encrypt"}},
	{Unit{{"*.realm", Data}, {"*.realm.lock", Scratch}, {"*.realm.note", Scratch}, {"*.realm.management", Scratch}}, []string{"T-DB"}},
}

// with returns the unit in which name matches the pattern number i, or nil if name does not match.
// For example, "app.db-wal" matches "*-wal", which gives app.db, app.db-wal, app.db-journal and so on.
func (patterns Unit) with(name string, i int) Unit {
	prefix, suffix, hasStem := strings.Cut(patterns[i].Name, "*")
	stem, starts := strings.CutPrefix(name, prefix)
	stem, ends := strings.CutSuffix(stem, suffix)
	if !starts || !ends || hasStem == (stem == "") {
		return nil
	}
	unit := slices.Clone(patterns)
	for i := range unit {
		unit[i].Name = strings.Replace(unit[i].Name, "*", stem, 1)
	}
	return unit
}

// Database returns the database to which a name in dir belongs, or nil. A database counts only if its
// main file and at least one other member exist, so no ordinary file is read.
func Database(dir Dir, name string) Unit {
	isFile := func(m Member) bool { return dir.IsFile(m.Name) }
	for _, db := range databases {
		for i := range slices.Backward(db.patterns) {
			unit := db.patterns.with(name, i)
			if unit != nil && slices.ContainsFunc(unit[1:], isFile) && isFile(unit[0]) && hasMagic(dir, unit, magicSize, db.magics...) {
				return unit
			}
		}
	}
	return nil
}

// hasMagic reports whether one of the files has one of the magics in its first size bytes. If no file
// can be read, it reports true: a needless conflict does less harm than a corrupt database.
func hasMagic(dir Dir, files Unit, size int, magics ...string) bool {
	readable := false
	for _, m := range files {
		for _, header := range dir.Headers(m.Name) {
			readable, header = true, header[:min(len(header), size)]
			if slices.ContainsFunc(magics, func(magic string) bool { return strings.Contains(header, magic) }) {
				return true
			}
		}
	}
	return !readable
}
