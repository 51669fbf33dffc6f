package snapshot

import (
	"os"
	"path/filepath"
	"testing"
)

func TestNewFilesRemovesOnlyAbandonedDirectories(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	create := func() Files {
		f, err := NewFiles()
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	running, killed := create(), create()
	defer running.Close()
	killed.lock.Close()
	released := filepath.Join(os.TempDir(), dirPrefix+"1") // older releases take no lock
	if err := os.Mkdir(released, 0o700); err != nil {
		t.Fatal(err)
	}
	defer create().Close()
	for dir, want := range map[string]bool{running.Dir: true, released: true, killed.Dir: false} {
		if _, err := os.Stat(dir); (err == nil) != want {
			t.Errorf("%s: %v, want it kept: %v", dir, err, want)
		}
	}
}
