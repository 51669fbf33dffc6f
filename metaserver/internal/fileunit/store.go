package fileunit

import (
	"regexp"
	"slices"
	"strings"

	"agentdrive/internal/lazyregexp"
)

// Store is a kind of database that keeps a changing set of files in one directory. The directory
// may have other files too: Chroma, for example, is often opened in the root of a project.
type Store struct {
	// marker is looked up first, so that ordinary directories need not be listed.
	marker string
	// witness matches another name that must exist.
	witness func() *regexp.Regexp
	// magic is in the header of the marker or the witness. It is "" if neither has a fixed content.
	magic string
	// own matches the names of the database. The name of a directory ends with a slash.
	own func() *regexp.Regexp
}

func names(alternatives string) func() *regexp.Regexp {
	return lazyregexp.New("^(" + alternatives + ")$")
}

const (
	uuid = `[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`
	// schemas matches the directories that users name, with CREATE DATABASE.
	schemas = `[^.].*/`
)

var lsmFiles = names(`CURRENT|LOCK|LOG(\.old.*)?|IDENTITY|MANIFEST(-.*)?|OPTIONS-.*|marker\..*|KEYREGISTRY|DISCARD|` +
	`\d+\.(log|ldb|sst|blob|vlog|mem)|.*\.dbtmp`)

var stores = []Store{
	{"CURRENT", names(`MANIFEST-\d+`), "MANIFEST-", lsmFiles},            // LevelDB, RocksDB
	{"LOCK", names(`marker\.manifest\.\d+\.MANIFEST-\d+`), "", lsmFiles}, // Pebble
	{"KEYREGISTRY", names(`MANIFEST`), "Bdgr", lsmFiles},                 // Badger
	{ // PostgreSQL, PGlite
		"PG_VERSION", names(`global`), "",
		names(`PG_VERSION|base/|global/|pg_[a-z_]+/?|postmaster\.(pid|opts)|backup_label.*|tablespace_map.*|(standby|recovery)\.signal`),
	},
	{ // MySQL, MariaDB
		"ibdata1", names(`mysql.*`), "\x00",
		names(`ib(data|tmp|_).*|undo_?\d+|aria_log.*|#.*|.*\.(ibd|ibu|index|info|\d{6})|auto\.cnf|(tc|ddl_recovery)\.log|mysql.*|` + schemas),
	},
	{ // MongoDB
		"WiredTiger", names(`WiredTiger\.turtle`), "WiredTiger",
		names(`WiredTiger.*|.*\.wt|mongod\.lock|storage\.bson|` + schemas),
	},
	{"appendonly.aof.manifest", names(`.*\.aof`), "file ", names(`appendonly\.aof\..*`)}, // Redis
	{ // Lucene
		"write.lock", names(`segments_.*`), "\x3f\xd7\x6c\x17",
		names(`write\.lock|(pending_)?segments[_.].*|_[0-9a-z]+(_.*)?\..*`),
	},
	{ // Tantivy
		".managed.json", names(`meta\.json`), `"segments"`,
		names(`\.managed\.json|meta\.json|\.tantivy-.*\.lock|[0-9a-f]{32}\..*`),
	},
	{ // Derby
		"service.properties", names(`seg0`), "derby.",
		names(`service\.properties|seg0/|log/|tmp/|jar/|db(ex)?\.lck|verifyKey\.dat`),
	},
	{"_versions", names(`_transactions`), "", names(`_[a-z][a-z_]*/|_latest\.manifest|data/|tree/`)},          // Lance
	{"chroma.sqlite3", names(uuid), sqliteMagic, names(`chroma\.sqlite3(-wal|-journal|-shm)?|` + uuid + `/`)}, // Chroma
}

// IsMarker reports whether a store is recognized by a name.
func IsMarker(name string) bool {
	return slices.ContainsFunc(stores, func(s Store) bool { return s.marker == name })
}

// FindStore returns the store that keeps its files in dir, or nil.
func FindStore(dir Dir) *Store {
	for i, s := range stores {
		confirms := func(name string) bool {
			return s.witness().MatchString(name) && (s.magic == "" || hasMagic(dir, Unit{{Name: s.marker}, {Name: name}}, HeaderSize, s.magic))
		}
		if (dir.IsFile(s.marker) || dir.IsDir(s.marker)) && slices.ContainsFunc(dir.Names(), confirms) {
			return &stores[i]
		}
	}
	return nil
}

// Owns reports whether a name in dir belongs to the store, which may be nil.
func (s *Store) Owns(dir Dir, name string) bool {
	return s != nil && (name == s.marker || s.own().MatchString(name) || s.own().MatchString(name+"/") && dir.IsDir(name))
}

// Unit returns the store's files in dir. The first is the file by which the store is recognized.
func (s *Store) Unit(dir Dir) Unit {
	unit := Unit{{s.marker, Data}}
	if roleInStore(s.marker) == Scratch {
		unit[0].Role = Scratch
	}
	for _, name := range dir.Names() {
		if name != s.marker && s.Owns(dir, name) {
			unit = append(unit, Member{name, roleInStore(name)})
		}
	}
	return unit
}

func roleInStore(name string) Role {
	switch {
	case slices.Contains([]string{"LOCK", "LOG", "postmaster.pid", "postmaster.opts", "write.lock", "chroma.sqlite3-shm"}, name), strings.HasPrefix(name, "LOG.old"):
		return Scratch
	case strings.HasPrefix(name, "chroma.sqlite3-"):
		return Journal
	}
	return Part
}
