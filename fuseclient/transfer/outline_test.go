package transfer

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"
)

// settledOutline repeats the outline until no file is too new to be trusted.
func settledOutline(t *testing.T, job *Job) Outline {
	for earlier := (Outline{}); ; time.Sleep(clockTick) {
		outline, err := job.Outline(t.Context())
		if err != nil {
			t.Fatal(err)
		} else if maps.Equal(outline, earlier) {
			return outline
		}
		earlier = outline
	}
}

func TestOutline(t *testing.T) {
	for _, c := range []struct {
		name, unchanged string
		change          func() error
	}{
		{"nothing", ". a a/b c", func() error { return nil }},
		{"an ignored file", ". a a/b c", func() error { return os.WriteFile("a/b/x.log", []byte("longer"), 0o644) }},
		{"the same size and time", "c", func() error {
			return errors.Join(os.WriteFile("a/b/f", []byte("new"), 0o644), os.Chtimes("a/b/f", time.Unix(1, 0), time.Unix(1, 0)))
		}},
		{"a mode", "a a/b", func() error { return os.Chmod("c", 0o700) }},
		{"a removal", "a a/b", func() error { return os.Remove("c/f") }},
		{"the patterns", "c", func() error { return os.WriteFile(".gitignore", nil, 0o644) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			old := &fstest.MapFile{Data: []byte("old")}
			err := os.CopyFS(".", fstest.MapFS{"a/b/f": old, "a/b/x.log": old, "c/f": old, ".gitignore": {Data: []byte("*.log")}})
			if err := errors.Join(err, os.Chtimes("a/b/f", time.Unix(1, 0), time.Unix(1, 0))); err != nil {
				t.Fatal(err)
			}
			job := &Job{From: Local{}, Sources: []string{"."}, Gitignore: true}
			before := settledOutline(t, job)
			if err := c.change(); err != nil {
				t.Fatal(err)
			}
			if got := strings.Join(slices.Sorted(maps.Keys(settledOutline(t, job).Common(before))), " "); got != c.unchanged {
				t.Errorf("unchanged: %q, want %q", got, c.unchanged)
			}
		})
	}
}

func TestUnchangedDirectoriesAreNotEntered(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	file := &fstest.MapFile{Data: []byte("text")}
	if err := errors.Join(os.CopyFS(from, fstest.MapFS{"a/f": file, "b/f": file, "c/f": file}), os.Mkdir(filepath.Join(to, "a"), 0o755)); err != nil {
		t.Fatal(err)
	}
	job := &Job{From: Local{}, To: Local{}, Sources: []string{from}, Dst: to, Recursive: true, Unchanged: Outline{"a": {}, "b": {}}}
	if err := job.Run(t.Context()); err != nil {
		t.Fatal(err)
	}
	if copied, _ := filepath.Glob(to + "/*/f"); !slices.Equal(copied, []string{to + "/b/f", to + "/c/f"}) {
		t.Errorf("copied %v, want b, which the destination lacks, and c", copied)
	}
}

func describeLocal(t *testing.T, root string) (lines []string) {
	err := fs.WalkDir(os.DirFS(root), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err == nil && name != "." {
			text, _ := os.ReadFile(filepath.Join(root, name)) // empty for a directory
			lines = append(lines, fmt.Sprint(name, info.Mode(), text))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return lines
}

// TestCopyByOutlineMirrorsRandomChanges does not wait between a change and the outline, so times repeat.
func TestCopyByOutlineMirrorsRandomChanges(t *testing.T) {
	from, to, random := t.TempDir(), t.TempDir(), rand.New(rand.NewPCG(1, 2))
	name := func() string {
		parts := []string{from}
		for range 1 + random.IntN(3) {
			parts = append(parts, string(rune('a'+random.IntN(3))))
		}
		return filepath.Join(parts...)
	}
	changes := []func() error{
		func() error { return os.MkdirAll(name(), 0o755) },
		func() error {
			file := name()
			return errors.Join(os.WriteFile(file, []byte{byte(random.Int())}, 0o644), os.Chtimes(file, time.Unix(1, 0), time.Unix(1, 0)))
		},
		func() error { return os.Rename(name(), name()) },
		func() error { return os.Remove(name()) },
		func() error { return os.Chmod(name(), 0o700|fs.FileMode(random.IntN(0o100))) },
	}
	var earlier Outline
	for round := range 60 {
		for changes[random.IntN(len(changes))]() != nil { // many do not fit the tree
		}
		job := &Job{From: Local{}, To: Local{}, Sources: []string{from + "/"}, Dst: to, Recursive: true, Delete: true}
		job.OnError = func(name string, err error) { t.Error(name, err) }
		outline, err := job.Outline(t.Context())
		job.Unchanged, earlier = outline.Common(earlier), outline
		if err := errors.Join(err, job.Run(t.Context())); err != nil {
			t.Fatal(err)
		}
		if got, want := describeLocal(t, to), describeLocal(t, from); !slices.Equal(got, want) {
			t.Fatalf("round %d: got %v, want %v", round, got, want)
		}
	}
}
