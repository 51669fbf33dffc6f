// Package fileunit recognizes files that are valid only together, such as a database and its journal.
// A merge must take all files of such a unit from one side: a database with the journal of its
// other version is corrupt. The package looks only at names, and knows three kinds of units:
//
//   - a database of a few files, such as app.db with app.db-wal and app.db-shm (Database),
//   - the data directory of a database, such as that of PostgreSQL (IsStore),
//   - units that users list in a file (rules.go).
package fileunit

import (
	"path"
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
	Data    Role = iota // always holds data
	Journal             // holds data unless it is empty
	Scratch             // never holds data: merely opening the database writes it, so a change does not count
)

// databases has the patterns of databases that are not a whole directory. The first member is the
// main file, and * stands for the same text in all members. More specific patterns come later.
var databases = []Unit{
	{ // SQLite, DuckDB, and LMDB without a directory
		{"*", Data}, {"*-wal", Journal}, {"*-journal", Journal}, {"*-shm", Scratch}, {"*.wal", Journal}, {"*-lock", Scratch},
	},
	{{"data.mdb", Data}, {"lock.mdb", Scratch}},
	{{"mdbx.dat", Data}, {"mdbx.lck", Scratch}},
	{{"*.mv.db", Data}, {"*.lock.db", Scratch}, {"*.trace.db", Scratch}}, // H2
	{{"*.realm", Data}, {"*.realm.lock", Scratch}, {"*.realm.note", Scratch}, {"*.realm.management", Scratch}},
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

// Database returns the database to which a name belongs, or nil. A database counts only if its main
// file and at least one other member exist, because any name matches the pattern "*". isFile
// reports whether a name is a regular file in the same directory, on any side of the merge.
func Database(name string, isFile func(name string) bool) Unit {
	for _, patterns := range slices.Backward(databases) {
		for i := range slices.Backward(patterns) {
			unit := patterns.with(name, i)
			if unit != nil && slices.ContainsFunc(unit[1:], func(m Member) bool { return isFile(m.Name) }) && isFile(unit[0].Name) {
				return unit
			}
		}
	}
	return nil
}

// stores has the two files by which each kind of data directory is recognized: an exact name, and a
// pattern. The exact name is looked up first, so that ordinary directories need not be listed.
var stores = [][2]string{
	{"CURRENT", "MANIFEST-*"},            // LevelDB, RocksDB
	{"LOCK", "marker.manifest.*"},        // Pebble
	{"KEYREGISTRY", "MANIFEST"},          // Badger
	{"PG_VERSION", "global"},             // PostgreSQL, PGlite
	{"ibdata1", "mysql*"},                // MySQL, MariaDB
	{"WiredTiger", "WiredTiger.turtle"},  // MongoDB
	{"appendonly.aof.manifest", "*.aof"}, // Redis
	{"write.lock", "segments_*"},         // Lucene
	{".managed.json", "meta.json"},       // Tantivy
	{"service.properties", "seg0"},       // Derby
	{"_versions", "_transactions"},       // Lance
	{"chroma.sqlite3", "*-*-*-*-*"},      // Chroma
}

// IsStore reports whether a directory is the data directory of a database. has looks up one of its names, and list returns all.
func IsStore(has func(name string) bool, list func() []string) bool {
	return slices.ContainsFunc(stores, func(markers [2]string) bool {
		return has(markers[0]) && slices.ContainsFunc(list(), func(name string) bool {
			ok, _ := path.Match(markers[1], name)
			return ok
		})
	})
}

// RoleInStore returns the role of an entry of a data directory.
func RoleInStore(name string) Role {
	if slices.Contains([]string{"LOCK", "LOG", "postmaster.pid", "postmaster.opts", "write.lock"}, name) || strings.HasPrefix(name, "LOG.old") {
		return Scratch
	}
	return Data
}
