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

func TestDatabase(t *testing.T) {
	files := strings.Fields("a.db a.db-wal b b-journal c.duckdb c.duckdb.wal data.mdb lock.mdb alone.db travel-journal Gemfile Gemfile.lock h.mv.db h.trace.db")
	for name, want := range map[string]string{
		"a.db": "a.db", "a.db-wal": "a.db", "a.db-shm": "a.db", "b-journal": "b", "c.duckdb.wal": "c.duckdb", "lock.mdb": "data.mdb", "h.trace.db": "h.mv.db",
		"alone.db": "", "travel-journal": "", "Gemfile": "", "Gemfile.lock": "",
	} {
		if got := first(Database(name, func(name string) bool { return slices.Contains(files, name) })); got != want {
			t.Errorf("%s belongs to %q, want %q", name, got, want)
		}
	}
}

func TestIsStore(t *testing.T) {
	for list, want := range map[string]bool{
		"CURRENT MANIFEST-000002 000003.log": true, "LOCK marker.manifest.000001.MANIFEST-000001": true, "MANIFEST KEYREGISTRY": true, "PG_VERSION global base": true,
		"CURRENT README": false, "MANIFEST setup.py": false, "PG_VERSION Dockerfile": false,
	} {
		names := strings.Fields(list)
		if got := IsStore(func(name string) bool { return slices.Contains(names, name) }, func() []string { return names }); got != want {
			t.Errorf("%s: %v", list, got)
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
