package transfer

import (
	"strings"
	"testing"

	"agentdrive/metaserver/meta"
)

func TestPatterns(t *testing.T) {
	const paths = "a a/ a/b a/b/ a/b/c x/a x/a/b ab a.log x/a.log {a,b} * a\\b"
	for pattern, want := range map[string]string{
		"a":           "a a/ x/a",
		"a/":          "a/",
		"/a":          "a a/",
		"a/b":         "a/b a/b/ x/a/b",
		"/a/*":        "a/b a/b/",
		"a/**":        "a/b a/b/ a/b/c x/a/b",
		"/a/***":      "a/ a/b a/b/ a/b/c",
		"**/a":        "a a/ x/a",
		"x**b":        "x/a/b",
		"*.log":       "a.log x/a.log",
		"/*.log":      "a.log",
		"a?":          "ab",
		"a[!.]":       "ab",
		"[b-c]":       "a/b a/b/ a/b/c x/a/b",
		"[[:punct:]]": "*",
		"{a,b}":       "{a,b}",
		`\*`:          "*",
		`a\b`:         `a\b`,
	} {
		p, err := ParsePatterns([]string{pattern})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for path := range strings.FieldsSeq(paths) {
			e := entry{mode: meta.ModeRegular}
			name, isDir := strings.CutSuffix(path, "/")
			if isDir {
				e.mode = meta.ModeDir
			}
			if p.match(name, e) {
				got = append(got, path)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s matches %q, want %q", pattern, got, want)
		}
	}
	for _, pattern := range []string{"", "/", "./a", "a//b", "a[", "[z-a]", "+ a", "!"} {
		if _, err := ParsePatterns([]string{pattern}); err == nil {
			t.Errorf("%q is accepted", pattern)
		}
	}
}
