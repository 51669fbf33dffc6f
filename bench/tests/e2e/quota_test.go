package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

// A drive's quota as programs see it: in statfs, and as EDQUOT from create, write,
// fsync or close. A deletion frees quota again.
func TestQuota(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	a := c.Mount("demo", "a")
	const limit = 1 << 20
	c.Do("drive", "set", "demo", "--max-bytes", "1M", "--max-files", "6")
	var st syscall.Statfs_t
	if err := syscall.Statfs(a, &st); err != nil {
		t.Fatal(err)
	}
	if total := st.Blocks * uint64(st.Bsize); total != limit || st.Files != 6 || st.Ffree >= 6 {
		t.Errorf("statfs: %d bytes, want %d; %d files, %d free, want 6", total, limit, st.Files, st.Ffree)
	}
	for i := range 5 {
		if err := os.Mkdir(fmt.Sprintf("%s/%d", a, i), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Mkdir(a+"/6", 0o755); !errors.Is(err, syscall.EDQUOT) {
		t.Errorf("the seventh file: %v", err)
	}
	if err := os.Remove(a + "/4"); err != nil {
		t.Fatal(err)
	}
	f, err := os.Create(a + "/f")
	if err != nil {
		t.Fatal(err)
	}
	if err := writeAll(f, limit*3/4); err != nil {
		t.Fatal(err)
	}
	g, err := os.Create(a + "/0/g")
	if !errors.Is(err, syscall.EDQUOT) {
		t.Errorf("another file: %v, %v", g, err)
	}
	c.Do("drive", "set", "demo", "--max-files", "none")
	if g, err = os.Create(a + "/0/g"); err != nil {
		t.Fatal(err)
	}
	if err := writeAll(g, limit*3/4); !errors.Is(err, syscall.EDQUOT) {
		t.Errorf("more bytes than the drive may have: %v", err)
	}
	if f, err = os.OpenFile(a+"/f", os.O_WRONLY, 0); err != nil {
		t.Fatal(err)
	}
	if err := writeAll(f, limit*3/4); err != nil { // over what is there
		t.Errorf("an overwrite: %v", err)
	}
	var d cluster.Drive
	if err := json.Unmarshal([]byte(c.Do("drive", "get", "demo", "--json")), &d); err != nil || d.Bytes > limit || d.Bytes < limit*3/4 {
		t.Errorf("drive get: %+v, %v", d, err)
	}
	if err := os.Remove(a + "/f"); err != nil {
		t.Fatal(err)
	}
	if g, err = os.Create(filepath.Join(a, "0", "g")); err != nil {
		t.Fatal(err)
	}
	if err := writeAll(g, limit*3/4); err != nil {
		t.Errorf("after the deletion: %v", err)
	}
}

// Two mounts fill a drive to the last file. Each works locally with credit, and
// together they reach the limit but never exceed it.
func TestQuotaOfTwoMounts(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	const files = 600 // the root among them
	dirs := []string{c.Mount("demo", "a"), c.Mount("demo", "b")}
	c.Do("drive", "set", "demo", "--max-files", fmt.Sprint(files))
	made := make([]int, len(dirs))
	var all sync.WaitGroup
	for i, dir := range dirs {
		all.Go(func() {
			dir = filepath.Join(dir, fmt.Sprint(i))
			if err := os.Mkdir(dir, 0o755); err != nil {
				t.Error(err)
				return
			}
			for made[i] = 1; ; made[i]++ {
				switch err := os.WriteFile(fmt.Sprintf("%s/%d", dir, made[i]), []byte("x"), 0o644); {
				case errors.Is(err, syscall.EDQUOT):
					return
				case err != nil || made[i] > files:
					t.Errorf("file %d of mount %d: %v", made[i], i, err)
					return
				}
			}
		})
	}
	all.Wait()
	if made[0]+made[1] != files-1 {
		t.Errorf("%v files were made, %d fit", made, files-1)
	}
	var d cluster.Drive
	if err := json.Unmarshal([]byte(c.Do("drive", "get", "demo", "--json")), &d); err != nil || d.Files != files {
		t.Errorf("drive get: %+v, %v", d, err)
	}
}

// A file that another mount has just deleted frees its quota, unless it is still open.
func TestQuotaAfterDeleteElsewhere(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	a, b := c.Mount("demo", "a"), c.Mount("demo", "b")
	c.Do("drive", "set", "demo", "--max-bytes", "10M")
	put := func(path string) error {
		f, err := os.Create(path)
		if err != nil {
			return err
		}
		return writeAll(f, 6<<20)
	}
	// In a new directory the delete is buffered. In one that both mounts change it is
	// synchronous, and the writer's kernel is not told of it.
	for round := range 8 {
		dir := ""
		if round < 4 {
			dir = fmt.Sprint("/", round)
			noError(t, os.Mkdir(b+dir, 0o755))
		}
		writer := []string{a, b}[round%2]
		noError(t, put(writer+dir+"/first"))
		noError(t, os.Remove(b+dir+"/first"))
		if err := put(a + "/second"); err != nil {
			t.Fatalf("round %d: %v", round, err)
		}
		noError(t, os.Remove(b+"/second"))
	}

	noError(t, put(a+"/open"))
	open := openFor(t, b+"/open", os.O_RDONLY)
	noError(t, os.Remove(a+"/open"))
	if err := put(a + "/second"); !errors.Is(err, syscall.EDQUOT) {
		t.Errorf("beside a deleted file that is open: %v", err)
	}
	noError(t, open.Close())
	if err := put(a + "/second"); err != nil {
		t.Errorf("after it was closed: %v", err)
	}

	c.Do("drive", "set", "demo", "--max-files", "7") // the root, four directories, second, and one more
	for round := range 4 {
		write(t, fmt.Sprint(a, "/file", round), "")
		noError(t, os.Remove(fmt.Sprint(b, "/file", round)))
	}
}

// writeAll writes n bytes and closes; the first error of write, fsync, close.
func writeAll(f *os.File, n int) error {
	_, err := f.Write(make([]byte, n))
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}
