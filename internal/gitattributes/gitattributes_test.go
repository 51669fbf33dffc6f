package gitattributes

import "testing"

const sample = "\ufeff[attr]generated -diff -merge\r\n# *.go -merge\nCHANGES merge=union\r\n*.lock\t-merge\n*.png binary\n*.pb generated\n" +
	"\"a b\" merge=union\nvendor -merge\ndocs/** merge=ours\n*.txt eol=lf\n"

func TestDriver(t *testing.T) {
	rules := Rules{}.With("", sample).With("/sub", "*.lock merge\n/top !merge merge=union\n")
	for path, want := range map[string]Driver{
		"/a.go": Text, "/CHANGES": Union, "/d/CHANGES": Union, "/a.lock": Binary, "/a.png": Binary, "/a.pb": Binary, "/a b": Union,
		"/vendor/a": Text, "/docs/d/a.txt": "ours", "/sub/a.lock": Text, "/sub/top": Union, "/sub/d/top": Text,
	} {
		if got := rules.Driver(path); got != want {
			t.Errorf("%s has the driver %q, want %q", path, got, want)
		}
	}
}

func FuzzWith(f *testing.F) {
	f.Add(sample)
	f.Fuzz(func(t *testing.T, text string) {
		if (Rules{}).With("", text).Driver("/a") == "" {
			t.Error("a path has no driver")
		}
	})
}
