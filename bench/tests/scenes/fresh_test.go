package scenes

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// onFreshMount runs work on a new mount of the subtree /work and limits its waits.
func (s *scene) onFreshMount(step string, limit uint64, work func(dir string) error) {
	s.Helper()
	dir := s.Mount("demo", "fresh", "--path", "/work")
	if n := s.waited(dir, step, func() error { return work(dir) }); n > limit {
		s.Errorf("%s waited for %d replies, at most %d are allowed", step, n, limit)
	}
	s.Do("umount", dir)
}

func TestFreshMountFlatDirectory(t *testing.T) {
	const files, limit = 3000, 60
	s := play(t, 1)
	each := func(do func(path string) error) func(dir string) error {
		return func(dir string) error {
			for i := range files {
				if err := do(fmt.Sprintf("%s/f%d", dir, i)); err != nil {
					return err
				}
			}
			return nil
		}
	}
	statAll := each(func(path string) error { _, err := os.Lstat(path); return err })
	s.Do("umount", s.b) // with one session the servers regard the directory as idle at once
	s.mustAll("create", func() error {
		if err := os.Mkdir(s.a+"/work", 0o755); err != nil {
			return err
		}
		return each(func(path string) error { return os.WriteFile(path, []byte(filepath.Base(path)), 0o644) })(s.a + "/work")
	})
	s.awaitUpgrade()
	s.Do("sync", s.a)
	s.onFreshMount("stat while the writer holds its leases", limit, statAll)
	s.Do("umount", s.a)
	s.onFreshMount("stat", limit, statAll)
	s.onFreshMount("read", limit, each(func(path string) error { return shows(path, filepath.Base(path)) }))
	s.onFreshMount("rename", limit, each(func(path string) error { return os.Rename(path, path+".new") }))
	s.onFreshMount("unlink", limit, each(func(path string) error { return os.Remove(path + ".new") }))
	if list, err := names(s.Mount("demo", "b") + "/work"); err != nil || list != "" {
		t.Errorf("left over: %s, %v", brief(list), err)
	}
}

// walkFresh searches and removes a copy of a local tree, each on a fresh mount.
func walkFresh(t *testing.T, source string, limit uint64) {
	s := play(t, 1, "cp", "grep", "rm", "sort")
	search := func(dir string) (string, error) { return output(dir, "sh", "-c", "grep -rc e . | sort") }
	want, err := search(source)
	if err != nil {
		t.Fatal(err)
	}
	s.mustAll("copy", func() error {
		return command(s.a, "sh", "-c", `mkdir work && cp -rL "$0" work/tree`, source)
	})
	s.awaitUpgrade()
	s.mustAll("second copy", func() error { return command(s.a, "cp", "-rL", source, "work/own") })
	s.Do("drive", "snapshot", "demo") // the mount loses its write leases
	if n := s.waited(s.a, "rm -rf after a snapshot", func() error { return command(s.a, "rm", "-rf", "work/own") }); n > limit {
		t.Errorf("removing own files after a snapshot waited for %d replies, at most %d are allowed", n, limit)
	}
	s.Do("umount", s.a)
	s.onFreshMount("grep -r", limit, func(dir string) error {
		got, err := search(dir + "/tree")
		if err == nil && got != want {
			err = fmt.Errorf("found %s, want %s", brief(got), brief(want))
		}
		return err
	})
	s.onFreshMount("rm -rf", limit, func(dir string) error { return command(dir, "rm", "-rf", "tree") })
	if list, err := names(s.b + "/work"); err != nil || list != "" {
		t.Errorf("left over: %s, %v", brief(list), err)
	}
}

// The tree has a tenth of the files and directories of Go's sources.
func TestFreshMountTree(t *testing.T) {
	const files, dirs = 1150, 132
	source := t.TempDir()
	paths := []string{source}
	for i := 1; i < dirs; i++ {
		paths = append(paths, fmt.Sprintf("%s/d%d", paths[(i-1)/4], i))
	}
	for i := range files {
		if err := write(fmt.Sprintf("%s/f%d", paths[i%dirs], i), strings.Repeat(content(i), 1+i%5)); err != nil {
			t.Fatal(err)
		}
	}
	walkFresh(t, source, 150)
}
