package e2e

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

// With a token for appending, what exists is neither changed nor lost, by nobody
// and in no race; the rest works.
func TestAppendOnly(t *testing.T) {
	cluster.Need(t)
	c := start(t, 3)
	all := c.Mount("demo", "all")
	write(t, all+"/logs/dir/old", "old\n")
	if err := syscall.Setxattr(all+"/logs/dir/old", "user.x", []byte("y"), 0); err != nil {
		t.Fatal(err)
	}
	token := c.Root + "/token"
	write(t, token, c.Do("token", "create", "demo", "--path", "/logs", "--append-only"))
	a, b := c.Mount("demo", "a", "--token-file", token), c.Mount("demo", "b", "--token-file", token)
	for _, m := range c.Status().Mounts {
		if want := map[string]string{all: "rw", a: "append", b: "append"}[m.Dir]; m.Mode != want {
			t.Errorf("status tells of %+v, want mode %s", m, want)
		}
	}
	t.Run("refused", func(t *testing.T) { changes(t, a+"/dir") })
	if got := read(t, all+"/logs/dir/old"); got != "old\n" {
		t.Errorf("after changes that were refused: %q", got)
	}
	t.Run("added", func(t *testing.T) { additions(t, a, all+"/logs") })
	if err := os.Mkdir(a+"/both", 0o755); err != nil {
		t.Fatal(err)
	}
	t.Run("two mounts", func(t *testing.T) { appendBoth(t, a+"/both", b+"/both") })
	t.Run("two mounts without O_APPEND", func(t *testing.T) { race(t, c, a+"/race", b+"/race") })
}

// changes tries everything that is not adding on a directory with the file old.
func changes(t *testing.T, dir string) {
	old := dir + "/old"
	f, err := os.OpenFile(old, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	_, overwrite := f.WriteAt([]byte("O"), 0)
	_, across := f.WriteAt([]byte("\nmore"), 3)
	for name, err := range map[string]error{
		"overwrite":        overwrite,
		"write across":     across,
		"open to truncate": os.WriteFile(old, []byte("x"), 0o644),
		"ftruncate":        f.Truncate(2),
		"truncate":         os.Truncate(old, 0),
		"unlink":           syscall.Unlink(old),
		"rmdir":            syscall.Rmdir(dir),
		"rename":           syscall.Rename(old, dir+"/new"),
		"rename over":      errors.Join(os.WriteFile(dir+"/newer", nil, 0o644), syscall.Rename(dir+"/newer", old)),
		"link":             os.Link(old, dir+"/new"),
		"chmod":            os.Chmod(old, 0o600),
		"chown":            os.Chown(old, 1, 1),
		"set times":        syscall.UtimesNano(old, make([]syscall.Timespec, 2)),
		"set xattr":        syscall.Setxattr(old, "user.x", []byte("z"), 0),
		"remove xattr":     syscall.Removexattr(old, "user.x"),
	} {
		if !errors.Is(err, syscall.EPERM) {
			t.Errorf("%s: %v, want EPERM", name, err)
		}
	}
	// What is changed in a mapping would be refused when nobody listens any more.
	if _, err := syscall.Mmap(int(f.Fd()), 0, 4, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED); !errors.Is(err, syscall.ENODEV) {
		t.Errorf("a shared mapping for writing: %v, want ENODEV", err)
	}
}

// additions adds at one mount and looks at another.
func additions(t *testing.T, dir, seen string) {
	source := t.TempDir() + "/source"
	big := strings.Repeat("0123456789\n", 500_000)
	write(t, source, big)
	must(t, dir, "sh", "-c", "mkdir -p new/sub && ln -s ../dir/old new/link && : > new/empty && echo first > new/empty && cp "+
		source+" new/big && cat "+source+" >> new/big && echo more >> dir/old && touch dir/old")
	for name, want := range map[string]string{"new/big": big + big, "new/empty": "first\n", "new/link": "old\nmore\n"} {
		for _, at := range []string{dir, seen} {
			if got := read(t, at+"/"+name); got != want {
				t.Errorf("%s/%s: %d bytes, want %d", at, name, len(got), len(want))
			}
		}
	}
	// Others still may change everything, and are seen.
	write(t, seen+"/new/empty", "changed")
	if got := read(t, dir+"/new/empty"); got != "changed" {
		t.Errorf("after a change elsewhere: %q", got)
	}
}

// race has two mounts write records at what each takes for the end of a file, while
// the leader dies. Who is late is refused and looks again: no record takes the place
// of another, and none is there twice.
func race(t *testing.T, c *cluster.Cluster, names ...string) {
	enough := make(chan struct{})
	stop := sync.OnceFunc(func() { close(enough) })
	defer stop()
	var wg sync.WaitGroup
	wrote, failed := make([]int, len(names)), make([]error, len(names))
	for who, name := range names {
		wg.Go(func() { wrote[who], failed[who] = writeAtEnd(name, who, enough) })
	}
	more := func(what string) {
		t.Helper()
		var from int64
		if fi, err := os.Stat(names[0]); err == nil {
			from = fi.Size()
		}
		c.Eventually(what, func() bool {
			fi, err := os.Stat(names[0])
			return err == nil && fi.Size() > from+1000
		})
	}
	more("records")
	c.Kill(c.Leader())
	more("records after the leader's death")
	stop()
	wg.Wait()
	next := make([]int, len(names))
	for line := range strings.Lines(read(t, names[1])) {
		var who, i int
		if _, err := fmt.Sscanf(line, "%d %d\n", &who, &i); err != nil || i != next[who] {
			t.Fatalf("record %q, expected number %d: %v", line, next[who], err)
		}
		next[who]++
	}
	if err := errors.Join(failed...); err != nil || !slices.Equal(next, wrote) {
		t.Errorf("%v records are there, %v were written, %v", next, wrote, err)
	}
}

// writeAtEnd writes numbered records until it is enough, and returns how many.
func writeAtEnd(name string, who int, enough <-chan struct{}) (n int, err error) {
	f, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	for {
		select {
		case <-enough:
			return n, nil
		default:
		}
		fi, err := f.Stat()
		if err == nil {
			_, err = f.WriteAt(fmt.Appendf(nil, "%d %d\n", who, n), fi.Size())
		}
		switch {
		case err == nil:
			n++
		case !errors.Is(err, syscall.EPERM):
			return n, err
		}
	}
}
