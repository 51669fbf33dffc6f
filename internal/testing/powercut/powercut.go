// Package powercut copies the directory of a running store, as a power cut would leave it.
package powercut

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"testing"
)

// Copy returns a new directory with the files of from, except Badger's lock and the logs of its memory
// tables, whose writes were never synced. The store may change its files in the background, but a power
// cut takes an instant. So Copy starts again until no file has changed during the copy.
func Copy(t testing.TB, from string) string {
	t.Helper()
	for {
		to := t.TempDir()
		same, err := copyOnce(from, to)
		if same {
			return to
		}
		if _, gone := os.Stat(from); gone != nil || err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Fatal(err)
		}
	}
}

func copyOnce(from, to string) (same bool, _ error) {
	before, err := list(from)
	if err != nil {
		return false, err
	}
	for name, state := range before {
		if err := copyEntry(filepath.Join(from, name), filepath.Join(to, name), state.isDir); err != nil {
			return false, err
		}
	}
	after, err := list(from)
	return err == nil && maps.Equal(before, after), err
}

func copyEntry(from, to string, isDir bool) error {
	if isDir {
		return os.MkdirAll(to, 0o755)
	}
	content, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	return os.WriteFile(to, content, 0o644)
}

type fileState struct {
	isDir       bool
	size, mtime int64
}

func list(dir string) (map[string]fileState, error) {
	files := map[string]fileState{}
	return files, fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(name) == ".mem" || d.Name() == "LOCK" {
			return err
		}
		info, err := d.Info()
		if err == nil {
			files[name] = fileState{d.IsDir(), info.Size(), info.ModTime().UnixNano()}
		}
		return err
	})
}
