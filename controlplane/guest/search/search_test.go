package search

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"agentdrive/controlplane/guest/children"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

// fixture makes a tree with names and contents that are easily got wrong.
func fixture(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for name, content := range map[string]string{
		"README.md":            "# Title\nagentic tools\nthe end\n",
		"src/main.go":          "package main\n\nfunc main() {\n\tprintln(\"Agentic\")\n}\n",
		"src/deep/util.go":     "one\ntwo agentic agentic\nthree\nfour agentic\nfive\nsix\n",
		"src/[odd]/x.go":       "agentic\r\n",
		"node_modules/p/i.js":  "agentic\n",
		"build/out.txt":        "agentic\n",
		"z.build":              "agentic\n",
		".env":                 "KEY=agentic\n",
		".git/config":          "agentic\n",
		"binary":               "agentic\x00\n",
		"latin1.txt":           "caf\xe9 agentic\n",
		"noend.txt":            "first\nlast agentic",
		"quotes \"and\" a.txt": "regex agent.c (not) [this]\n",
		"long.txt":             strings.Repeat("x", maxLine) + " agentic\nshort agentic\n",
		"empty":                "",
		".gitignore":           "src\n",
	} {
		p := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(p), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(p, []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink("README.md", filepath.Join(dir, "link.md")); err != nil {
		t.Fatal(err)
	}
	return dir
}

// engines are all implementations: each must pass the same tests.
func engines(t *testing.T) map[string]Engine {
	t.Helper()
	program, err := exec.LookPath("rg")
	need.Check(t, "a program", err)
	return map[string]Engine{"walker": Walker{}, "ripgrep": Ripgrep{program, children.New()}}
}

func TestContent(t *testing.T) {
	dir := fixture(t)
	for name, engine := range engines(t) {
		for _, tt := range []struct {
			name string
			q    Query
			want []string // path:line:column
		}{
			{"everywhere", Query{Text: "agentic", CaseSensitive: true, Scope: Scope{ExcludeDirs: DefaultExcludes}}, []string{
				".env:1:5", "README.md:2:1", "latin1.txt:1:6", "long.txt:2:7", "noend.txt:2:6",
				"src/[odd]/x.go:1:1", "src/deep/util.go:2:5", "src/deep/util.go:4:6", "z.build:1:1"}},
			{"any case", Query{Text: "AGENTIC", Scope: Scope{Patterns: []string{"*.go"}}}, []string{
				"src/[odd]/x.go:1:1", "src/deep/util.go:2:5", "src/deep/util.go:4:6", "src/main.go:4:11"}},
			{"limit", Query{Text: "agentic", Limit: 2}, []string{".env:1:5", ".git/config:1:1"}},
			{"path pattern", Query{Text: "agentic", Scope: Scope{Patterns: []string{"src/*/*.go"}, ExcludeDirs: []string{"[odd]"}}}, []string{
				"src/deep/util.go:2:5", "src/deep/util.go:4:6"}},
			{"braces", Query{Text: "agentic", Scope: Scope{Patterns: []string{"*.{md,js}"}}}, []string{"README.md:2:1", "node_modules/p/i.js:1:1"}},
			{"hidden left out", Query{Text: "agentic", Limit: 1, Scope: Scope{SkipHidden: true}}, []string{"README.md:2:1"}},
			{"no regular expression", Query{Text: "agent.c (not) ["}, []string{"quotes \"and\" a.txt:1:7"}},
			{"looks like a flag", Query{Text: "--files"}, nil},
			{"nothing", Query{Text: "no such text"}, nil},
		} {
			t.Run(name+"/"+tt.name, func(t *testing.T) {
				tt.q.Dir = dir
				hits, err := engine.Content(t.Context(), tt.q)
				if err != nil {
					t.Fatal(err)
				}
				var got []string
				for _, h := range hits {
					got = append(got, fmt.Sprintf("%s:%d:%d", h.Path, h.Line, h.Column))
				}
				if !reflect.DeepEqual(got, tt.want) {
					t.Errorf("got  %q\nwant %q", got, tt.want)
				}
			})
		}
	}
}

func TestContentContext(t *testing.T) {
	dir := fixture(t)
	q := Query{Scope: Scope{Dir: dir, Patterns: []string{"util.go"}}, Text: "agentic", Context: 1, Limit: 2}
	want := []Hit{
		{"src/deep/util.go", 2, 5, "two agentic agentic", "one\ntwo agentic agentic\nthree"},
		{"src/deep/util.go", 4, 6, "four agentic", "three\nfour agentic\nfive"},
	}
	for name, engine := range engines(t) {
		got, err := engine.Content(t.Context(), q)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v", name, got, err)
		}
	}
	q.Context, q.Limit = 3, 1
	for name, engine := range engines(t) {
		got, err := engine.Content(t.Context(), q)
		if err != nil || len(got) != 1 || got[0].Context != "one\ntwo agentic agentic\nthree\nfour agentic\nfive" {
			t.Errorf("%s: got %+v, %v", name, got, err)
		}
	}
}

// Many long lines must not fill the memory.
func TestHitsAreBounded(t *testing.T) {
	c := &collector{}
	text := strings.Repeat("x", maxLine)
	for n := 1; !c.add("f", line{number: n, column: 1, text: text}); n++ {
		if n > 2*maxText/maxLine {
			t.Fatalf("%d lines of %d bytes are kept", n, maxLine)
		}
	}
}

func TestContentRefuses(t *testing.T) {
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for name, engine := range engines(t) {
		for _, tt := range []struct {
			ctx  context.Context
			q    Query
			want errs.Kind
		}{
			{t.Context(), Query{}, errs.Invalid},
			{t.Context(), Query{Text: "a\nb"}, errs.Invalid},
			{t.Context(), Query{Text: "a", Scope: Scope{Patterns: []string{"[a"}}}, errs.Invalid},
			{canceled, Query{Text: "a"}, errs.Canceled},
		} {
			tt.q.Dir = t.TempDir()
			if _, err := engine.Content(tt.ctx, tt.q); !errs.Is(err, tt.want) {
				t.Errorf("%s: %+v: got %v, want %v", name, tt.q, err, tt.want)
			}
		}
	}
}

func TestFind(t *testing.T) {
	dir := fixture(t)
	for _, tt := range []struct {
		name  string
		scope Scope
		kind  string
		limit int
		want  []string
	}{
		{"by name", Scope{Patterns: []string{"*.go"}}, File, 0, []string{"src/[odd]/x.go", "src/deep/util.go", "src/main.go"}},
		{"several", Scope{Patterns: []string{"*.md", "*.build"}}, File, 0, []string{"README.md", "link.md", "z.build"}},
		{"by path", Scope{Patterns: []string{"src/**/*.go"}}, File, 2, []string{"src/[odd]/x.go", "src/deep/util.go"}},
		{"directories", Scope{SkipHidden: true, ExcludeDirs: DefaultExcludes}, Directory, 0, []string{"src", "src/[odd]", "src/deep"}},
		{"hidden", Scope{Patterns: []string{".e*"}}, File, 0, []string{".env"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.scope.Dir = dir
			matches, err := Find(t.Context(), tt.scope, tt.kind, tt.limit)
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, m := range matches {
				got = append(got, m.Path)
			}
			if !reflect.DeepEqual(got, tt.want) {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

// The kernel's own files at the root must not be walked into.
func TestRootLeavesSystemOut(t *testing.T) {
	s := Scope{Dir: "/"}
	for _, dir := range []string{"proc", "sys", "dev"} {
		if !s.excluded(dir) || s.excluded("home/"+dir) {
			t.Errorf("/%s is walked, or another directory of this name is not", dir)
		}
	}
}

func TestFuzzy(t *testing.T) {
	dir := fixture(t)
	got, err := Fuzzy(t.Context(), Scope{Dir: dir}, "mango", 1)
	if err != nil || len(got) != 1 || got[0].Path != "src/main.go" || got[0].Type != File {
		t.Errorf("got %+v, %v", got, err)
	}
	all, err := Fuzzy(t.Context(), Scope{Dir: dir}, "", 3)
	if err != nil || len(all) != 3 {
		t.Errorf("an empty query: got %+v, %v", all, err)
	}
}

// A ripgrep that does not run, for want of a library say, must not look like a
// search without hits.
func TestRipgrepBreaksOff(t *testing.T) {
	hits, err := Ripgrep{"/bin/true", children.New()}.Content(t.Context(), Query{Scope: Scope{Dir: t.TempDir()}, Text: "x"})
	if err == nil {
		t.Errorf("no error, hits %v", hits)
	}
}
