package buildstep

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

func TestSelection(t *testing.T) {
	for want, s := range map[string]Selection{
		"1/a/b/y.go 1/a/x.go":            {Sources: []string{"a"}, Exclude: []string{"**/*.md"}},
		"1/a/b/y.go 1/a/b/z.md":          {Sources: []string{"../a/"}, Exclude: []string{"*", "!b"}},
		"1/y.go":                         {Sources: []string{"a/b/*"}, Exclude: []string{"*.md"}},
		"1/in/a/b/y.go 1/in/a/x.go":      {Sources: []string{"**/*.go"}, Parents: true},
		"1/a/b/y.go 1/a/b/z.md 2/a/x.go": {Sources: []string{"a/./b", "./a/./x.go", "none*/./x"}, Parents: true},
		"1/x.go executable":              {Sources: []string{"a/x.go"}, Chmod: "u+x"},
		"file does not exist":            {Sources: []string{"a/none"}, Parents: true},
	} {
		s.Root = filepath.Join(t.TempDir(), "in")
		out := t.TempDir()
		var got []string
		err := errors.Join(os.CopyFS(s.Root, fstest.MapFS{"a/x.go": {}, "a/b/y.go": {}, "a/b/z.md": {}}), s.link(out),
			fs.WalkDir(os.DirFS(out), ".", func(name string, e fs.DirEntry, err error) error {
				if err != nil || e.IsDir() {
					return err
				}
				info, err := e.Info()
				got = append(got, strings.TrimLeft(name, "0"))
				if err == nil && info.Mode()&0o100 != 0 {
					got = append(got, "executable")
				}
				return err
			}))
		if errors.Is(err, fs.ErrNotExist) {
			got, err = []string{fmt.Sprint(fs.ErrNotExist)}, nil
		}
		if strings.Join(got, " ") != want || err != nil {
			t.Errorf("%+v: got %q, %v", s, got, err)
		}
	}
}

func TestRunReportsHowTheCommandEnded(t *testing.T) {
	t.Setenv("CODE", "")
	for script, want := range map[string]int{"true": 0, "exit $CODE": 7, "kill -9 $$": 137} {
		if got := Main("run", []string{"CODE=7", "--", "sh", "-c", script}); got != want {
			t.Errorf("%s: exit code %d, want %d", script, got, want)
		}
	}
}
