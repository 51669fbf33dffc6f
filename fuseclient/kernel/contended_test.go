package kernel

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/metaserver/meta"
)

func TestOpenDirectoryIsInUse(t *testing.T) {
	fs := newMemFS()
	m := mount(t, fs, nil)
	sub := filepath.Join(m.Dir(), "sub")
	must(t, os.Mkdir(sub, 0o755))
	var st unix.Stat_t
	must(t, unix.Stat(sub, &st))
	inUse := func() bool { return len(m.conn.Writers([]meta.Ino{meta.Ino(st.Ino)})) > 0 }
	dir, err := os.Open(sub)
	must(t, err)
	if !inUse() {
		t.Error("an open directory is not reported")
	}
	must(t, dir.Close())
	until(t, "the closed directory is unused", func() bool { return !inUse() })
	unmount(t, m, fs)
}

func TestInheritedHandlesKeepNoListing(t *testing.T) {
	page := &meta.DirResult{Entries: []meta.DirEntry{{Name: "a", Cookie: 7}, {Name: "b", Cookie: 8}}}
	for handle, want := range map[uint64]bool{0: false, 2: true} {
		var c contendedDirs
		c.keepRest(handle, page, 1)
		if kept := c.takeRest(handle, 7) != nil; kept != want {
			t.Errorf("handle %d: kept %v, want %v", handle, kept, want)
		}
	}
}

func TestIsPathCall(t *testing.T) {
	const args = "0xffffff9c 0x55d0 0x0 0x0 0x0 0x0"
	for text, want := range map[string]bool{
		fmt.Sprintln(unix.SYS_OPENAT, args, "0x7ffc 0x7f10"): true,
		fmt.Sprintln(unix.SYS_STATX, args, "0x7ffc 0x7f10"):  false,
		fmt.Sprintln(unix.SYS_OPENAT, args, "0x0 0x0"):       false,
		"-1 0x7ffc 0x7f10\n":                                 false,
		"":                                                   false,
	} {
		if _, got := parsePathCall(text); got != want {
			t.Errorf("%q: got %v", text, got)
		}
	}
}

func TestBlockedOpenChecksAccessOnly(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "fifo")
	must(t, unix.Mkfifo(fifo, 0o600))
	thread, opened := make(chan int, 1), make(chan error)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread <- unix.Gettid()
		file, err := os.Open(fifo)
		file.Close()
		opened <- err
	}()
	var c contendedDirs
	opener := caller(<-thread)
	until(t, "the open is recognized", func() bool {
		call, ok := c.pathCall(opener)
		path, _ := call.createdPath()
		return ok && opener.readPath(path) == fifo
	})
	must(t, os.WriteFile(fifo, nil, 0))
	must(t, <-opened)
}
