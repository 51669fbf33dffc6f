package fileunit

import (
	"slices"
	"strings"
	"testing"
)

func first(u Unit) string {
	if u == nil {
		return ""
	}
	return u[0].Name
}

// testDir has the content of each file. The name of a directory ends with a slash.
type testDir map[string]string

func (d testDir) Names() (names []string) {
	for name := range d {
		names = append(names, strings.TrimSuffix(name, "/"))
	}
	slices.Sort(names)
	return names
}

func (d testDir) IsFile(name string) bool { return d.Headers(name) != nil }

func (d testDir) IsDir(name string) bool { return d.IsFile(name + "/") }

func (d testDir) Headers(name string) []string {
	if content, ok := d[name]; ok {
		return []string{content}
	}
	return nil
}

func TestDatabase(t *testing.T) {
	dir := testDir{
		"a.db": sqliteMagic, "a.db-wal": "", "a.db-lock": "", "encrypted": "?", "encrypted-wal": "\x37\x7f\x06\x82", "alone.db": sqliteMagic,
		"c.duckdb": "checksumDUCK", "c.duckdb.wal": "", "data.mdb": strings.Repeat("\x00", 16) + lmdbMagic, "lock.mdb": "", "h.mv.db": "H:2,", "h.trace.db": "",
		"travel": "Rome", "travel-journal": "Day 1", "deploy": "\x7fELF\x00", "deploy-lock": "\x7fELF\x00",
	}
	for name, want := range map[string]string{
		"a.db": "a.db", "a.db-wal": "a.db", "a.db-shm": "a.db", "encrypted": "encrypted", "c.duckdb.wal": "c.duckdb", "lock.mdb": "data.mdb", "h.trace.db": "h.mv.db",
		"alone.db": "", "a.db-lock": "", "travel-journal": "", "deploy": "", "deploy-lock": "",
	} {
		if got := first(Database(dir, name)); got != want {
			t.Errorf("%s belongs to %q, want %q", name, got, want)
		}
	}
}

func TestStore(t *testing.T) {
	for _, c := range []struct {
		dir  testDir
		want string
	}{
		{testDir{"CURRENT": "MANIFEST-2\n", "MANIFEST-2": "", "3.log": "", "app.log": ""}, "CURRENT 3.log MANIFEST-2"},
		{testDir{"LOCK": "", "marker.manifest.1.MANIFEST-1": "", ".env": ""}, "LOCK marker.manifest.1.MANIFEST-1"},
		{testDir{"MANIFEST": "Bdgr", "KEYREGISTRY": "", "1.vlog": ""}, "KEYREGISTRY 1.vlog MANIFEST"},
		{testDir{"PG_VERSION": "15\n", "global/": "", "base/": "", "pg_wal/": "", "server.key": ""}, "PG_VERSION base global pg_wal"},
		{testDir{"ibdata1": "\x00", "mysql/": "", "shop/": "", "dump.sql": "", ".git/": ""}, "ibdata1 mysql shop"},
		{testDir{"CURRENT": "version 2", "MANIFEST-2": "a.txt"}, ""},
		{testDir{"MANIFEST": "", "setup.py": ""}, ""},
		{testDir{"PG_VERSION": "15\n", "Dockerfile": ""}, ""},
		{testDir{"chroma.sqlite3": sqliteMagic, "how-to-use-this-app.md": ""}, ""},
	} {
		var members []string
		if store := FindStore(c.dir); store != nil {
			for _, m := range store.Unit(c.dir) {
				members = append(members, m.Name)
			}
		}
		if got := strings.Join(members, " "); got != c.want {
			t.Errorf("the store in %q has %q, want %q", c.dir.Names(), got, c.want)
		}
	}
}

const sampleRules = "\ufeff*.shp *.dbf # maps\r\n\r\n/data/index/\r\n\"my model\" weights\r\n*.db *.idx.db"

func TestRules(t *testing.T) {
	rules, err := ParseRules("/p", []byte(sampleRules))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range [][3]string{
		{"/p", "a.dbf", "a.shp"}, {"/p/x/y", "b.shp", "b.shp"}, {"/pq", "a.dbf", ""}, {"", "a.dbf", ""}, {"/p", "maps", ""},
		{"/p/data", "index", "index"}, {"/p/data/x", "index", ""}, {"/p", "weights", "my model"}, {"/p", "a.idx.db", "a.db"},
	} {
		if got := first(Find(rules, c[0], c[1])); got != c[2] {
			t.Errorf("%s/%s belongs to %q, want %q", c[0], c[1], got, c[2])
		}
	}
	for text, want := range map[string]string{
		"a\n**/b": "line 2: **/b is not supported", "a/b c/d": "different directories", "../a": "not below", "*.a b": "only one of", `"a b`: "quotation mark", "a\x00": "UTF-8",
	} {
		if _, err := ParseRules("", []byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

func FuzzRules(f *testing.F) {
	f.Add(sampleRules, "a.dbf")
	f.Fuzz(func(t *testing.T, text, name string) {
		rules, _ := ParseRules("", []byte(text))
		if unit := Find(rules, "", name); unit != nil && !slices.Contains(unit, Member{Name: name}) {
			t.Errorf("%q is not in its unit %v", name, unit)
		}
	})
}
