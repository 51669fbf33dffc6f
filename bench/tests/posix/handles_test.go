package posix

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// A file handle opens its file in a kernel that does not have the inode, but not outside the mount's subtree.
func TestFileHandles(t *testing.T) {
	p := needMount(t)
	drive := p.drive(t)
	whole := p.mount(t, drive)
	handles := map[string]unix.FileHandle{}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	check(os.MkdirAll(whole+"/sub/a/b", 0o755))
	for _, name := range []string{"outside", "sub/a/b/file", "sub/removed", "sub/unlinked"} {
		check(os.WriteFile(filepath.Join(whole, name), []byte(name), 0o644))
	}
	for _, name := range []string{"outside", "sub", "sub/a/b", "sub/a/b/file", "sub/removed", "sub/unlinked"} {
		handle, _, err := unix.NameToHandleAt(unix.AT_FDCWD, filepath.Join(whole, name), 0)
		check(err)
		handles[name] = handle
	}
	held, err := os.Open(whole + "/sub/removed") // keeps it as an orphan
	check(err)
	defer held.Close()
	check(os.Remove(held.Name()))

	sub := p.mount(t, drive, "--path", "/sub") // its kernel knows none of them
	top, err := os.Open(sub)
	check(err)
	defer top.Close()
	open := func(name string) (path string, _ error) {
		fd, err := unix.OpenByHandleAt(int(top.Fd()), handles[name], unix.O_RDONLY|unix.O_CLOEXEC)
		if err == nil {
			t.Cleanup(func() { unix.Close(fd) })
		}
		return "/proc/self/fd/" + strconv.Itoa(fd), err
	}
	for _, name := range []string{"sub/a/b/file", "sub/unlinked"} {
		path, err := open(name)
		check(err)
		check(os.Remove(filepath.Join(whole, name)))
		if text, err := os.ReadFile(path); err != nil || string(text) != name {
			t.Errorf("%s, removed after its opening: %q, %v", name, text, err)
		}
	}
	path, err := open("sub/a/b")
	check(err)
	if got, err := os.Readlink(path); err != nil || got != sub+"/a/b" {
		t.Errorf("the directory is at %q, %v", got, err)
	}
	for _, name := range []string{"outside", "sub", "sub/removed"} {
		if _, err := open(name); !errors.Is(err, unix.ESTALE) {
			t.Errorf("%s: %v, want ESTALE", name, err)
		}
	}
}
