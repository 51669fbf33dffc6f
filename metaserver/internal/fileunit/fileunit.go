// Package fileunit knows, by their names, which files belong together, such as a database and its
// journal. A merge must take all files of such a unit from one side.
package fileunit

import (
	"path"
	"slices"
	"strings"
)

// Unit is a group of names in one directory. Not all need to exist.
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
	Data    Role = iota
	Journal      // holds none if it is empty
	Scratch      // holds none: opening the database writes it
)

// databases are the units of single files. The first is the database, and * is the same text in all.
var databases = []Unit{
	{ // SQLite, DuckDB, and LMDB without a directory
		{"*", Data}, {"*-wal", Journal}, {"*-journal", Journal}, {"*-shm", Scratch}, {"*.wal", Journal}, {"*-lock", Scratch},
	},
	{{"data.mdb", Data}, {"lock.mdb", Scratch}},
	{{"mdbx.dat", Data}, {"mdbx.lck", Scratch}},
	{{"*.mv.db", Data}, {"*.lock.db", Scratch}, {"*.trace.db", Scratch}}, // H2
	{{"*.realm", Data}, {"*.realm.lock", Scratch}, {"*.realm.note", Scratch}, {"*.realm.management", Scratch}},
}

// with returns the unit in which a name matches member i of the patterns.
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

// Database returns the database to which a file belongs, if that has more than one file.
// isFile looks for a regular file in the same directory, on any side.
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

// stores has the marker files of data directories: a name, and a pattern for another.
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

// IsStore reports whether a directory is the data directory of a store.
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
