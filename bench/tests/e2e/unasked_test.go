package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/bench/cluster"
)

// Some calls use a size or a path that the kernel has, and never ask the mount.
func TestUnaskedCalls(t *testing.T) {
	cluster.Need(t, "git")
	c := start(t, 1)
	a, b := c.Mount("demo", "a"), c.Mount("demo", "b")
	for _, tt := range []struct {
		name string
		run  func(t *testing.T, c *cluster.Cluster, a, b string)
	}{
		{"size after fsync", sizeAfterFsync},
		{"size without fsync", sizeWithoutFsync},
		{"size after a rollback and a merge", sizeAfterMerge},
		{"working directory after rename", workDirAfterRename},
		{"working directory beside changes", workDirBesideChanges},
		{"git after rename", gitAfterRename},
		{"after a restart of the servers", unaskedAfterRestart},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := strings.ReplaceAll(tt.name, " ", "-")
			noError(t, os.Mkdir(filepath.Join(a, dir), 0o755))
			tt.run(t, c, filepath.Join(a, dir), filepath.Join(b, dir))
		})
	}
}

func openFor(t *testing.T, path string, flags int) *os.File {
	t.Helper()
	f, err := os.OpenFile(path, flags, 0o644)
	noError(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

// drain counts the bytes that a call delivers from the beginning of a file.
func drain(call func(off *int64) (int, error)) (int64, error) {
	for off := int64(0); ; {
		if n, err := call(&off); n <= 0 {
			return off, err
		}
	}
}

// sizeCalls measure a file. out is another file of the same mount.
var sizeCalls = map[string]func(fd, out int) (int64, error){
	"sendfile": func(fd, out int) (int64, error) {
		return drain(func(off *int64) (int, error) { return unix.Sendfile(out, fd, off, 1<<20) })
	},
	"copy_file_range": func(fd, out int) (int64, error) {
		return drain(func(off *int64) (int, error) { return unix.CopyFileRange(fd, off, out, nil, 1<<20, 0) })
	},
	"splice": func(fd, _ int) (int64, error) {
		var pipe [2]int
		if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
			return 0, err
		}
		defer unix.Close(pipe[0])
		defer unix.Close(pipe[1])
		return drain(func(off *int64) (int, error) {
			n, err := unix.Splice(fd, off, pipe[1], nil, 1<<20, 0)
			return int(n), err
		})
	},
	"FIONREAD": func(fd, _ int) (int64, error) {
		n, err := unix.IoctlGetUint32(fd, unix.TIOCINQ)
		return int64(n), err
	},
	"SEEK_END":  func(fd, _ int) (int64, error) { return unix.Seek(fd, 0, unix.SEEK_END) },
	"SEEK_HOLE": func(fd, _ int) (int64, error) { return unix.Seek(fd, 0, unix.SEEK_HOLE) },
	"mmap":      func(fd, _ int) (int64, error) { return mappedText(fd) },
}

// mappedText counts the bytes of a mapping before the first zero or SIGBUS.
func mappedText(fd int) (n int64, err error) {
	m, err := unix.Mmap(fd, 0, 1<<20, unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return 0, err
	}
	defer unix.Munmap(m)
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() { _ = recover() }()
	for m[n] != 0 {
		n++
	}
	return n, nil
}

func sizeAfterFsync(t *testing.T, _ *cluster.Cluster, a, b string) {
	out := int(openFor(t, b+"/out", os.O_CREATE|os.O_WRONLY).Fd())
	for name, measure := range sizeCalls {
		for _, mode := range []int{os.O_RDONLY, os.O_RDWR} {
			file := fmt.Sprint("/", name, mode)
			w := openFor(t, a+file, os.O_CREATE|os.O_WRONLY|os.O_APPEND)
			r := int(openFor(t, b+file, mode).Fd())
			// So many rounds take the writer's lease away for good, so its last changes are synchronous.
			var size int64
			for _, want := range []int64{100, 200, 9000, 50, 4096, 20000, 8192, 8193} {
				var err error
				if want > size {
					_, err = w.WriteString(strings.Repeat("x", int(want-size)))
				} else {
					err = w.Truncate(want)
				}
				noError(t, errors.Join(err, w.Sync()))
				if got, err := measure(r, out); got != want || err != nil {
					t.Errorf("%s, access mode %d, from %d to %d bytes: got %d, %v", name, mode, size, want, got, err)
				}
				size = want
			}
		}
	}
}

func sizeWithoutFsync(t *testing.T, c *cluster.Cluster, a, b string) {
	w := openFor(t, a+"/log", os.O_CREATE|os.O_WRONLY|os.O_APPEND)
	r := int(openFor(t, b+"/log", os.O_RDONLY).Fd())
	_, err := w.WriteString("line\n")
	noError(t, err)
	awaitSize(t, c, r, 5)
}

// A rollback and a merge change a file in place, also while a program has it open for reading.
func sizeAfterMerge(t *testing.T, c *cluster.Cluster, a, b string) {
	fill := func(dir string, size int) {
		for name := range sizeCalls {
			write(t, dir+"/"+name, strings.Repeat("x", size))
		}
	}
	out := int(openFor(t, b+"/out", os.O_CREATE|os.O_WRONLY).Fd())
	fill(a, 9000)
	c.Do("drive", "snapshot", "demo", "long")
	fill(a, 10)
	c.Do("drive", "snapshot", "demo", "short")
	fill(a, 100)
	readers := map[string]int{}
	for name := range sizeCalls {
		readers[name] = int(openFor(t, b+"/"+name, os.O_RDONLY).Fd())
	}
	check := func(after string, want int64) {
		for name, measure := range sizeCalls {
			_, err := unix.Seek(readers[name], 0, unix.SEEK_SET)
			noError(t, err)
			if got, err := measure(readers[name], out); got != want || err != nil {
				t.Errorf("%s after %s: got %d bytes, want %d; %v", name, after, got, want, err)
			}
		}
	}
	check("the open", 100)
	c.Do("drive", "rollback", "demo", "--at", "long", "--force") // out is open for writing
	check("a rollback", 9000)
	c.Do("drive", "fork", "demo", "fork")
	fill(c.Mount("fork", "fork")+"/"+filepath.Base(a), 50)
	c.Do("drive", "merge", "fork")
	check("a merge", 50)
	c.Do("drive", "rollback", "demo", "--at", "short", "--force")
	check("a second rollback", 10)
}

func awaitSize(t *testing.T, c *cluster.Cluster, fd int, want int64) {
	c.Eventually(fmt.Sprint("the kernel's size is ", want), func() bool {
		got, err := sizeCalls["FIONREAD"](fd, 0)
		noError(t, err)
		return got == want
	})
}

// workIn starts a process in dir. cwd tells what getcwd would, with " (deleted)" for ENOENT.
func workIn(t *testing.T, dir string) (link string, cwd func() string) {
	cmd := exec.Command("sleep", "1000")
	cmd.Dir = dir
	noError(t, cmd.Start())
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	link = fmt.Sprintf("/proc/%d/cwd", cmd.Process.Pid)
	return link, func() string {
		path, err := os.Readlink(link)
		noError(t, err)
		return path
	}
}

func awaitWorkDir(c *cluster.Cluster, cwd func() string, want string) {
	c.Eventually("the working directory is "+want, func() bool { return cwd() == want })
}

func workDirAfterRename(t *testing.T, c *cluster.Cluster, a, b string) {
	noError(t, os.MkdirAll(a+"/old/src/lib", 0o755))
	_, top := workIn(t, b+"/old")
	_, deep := workIn(t, b+"/old/src/lib")
	follow := func(path string) {
		awaitWorkDir(c, top, b+path)
		awaitWorkDir(c, deep, b+path+"/src/lib")
	}
	noError(t, os.Rename(a+"/old", a+"/new"))
	follow("/new")

	noError(t, os.MkdirAll(a+"/never/seen", 0o755))
	noError(t, os.Rename(a+"/new", a+"/never/seen/new"))
	follow("/never/seen/new")

	noError(t, os.Mkdir(a+"/other", 0o755))
	noError(t, unix.Renameat2(unix.AT_FDCWD, a+"/other", unix.AT_FDCWD, a+"/never", unix.RENAME_EXCHANGE))
	follow("/other/seen/new")

	// A child becomes the parent of its parent.
	noError(t, os.Rename(a+"/other/seen/new/src/lib", a+"/lib"))
	noError(t, os.Rename(a+"/other/seen/new", a+"/lib/new"))
	awaitWorkDir(c, top, b+"/lib/new")
	awaitWorkDir(c, deep, b+"/lib")

	noError(t, os.RemoveAll(a+"/lib/new"))
	awaitWorkDir(c, top, b+"/lib/new (deleted)")
}

// Changes that leave a directory where it is must not take its path away.
func workDirBesideChanges(t *testing.T, _ *cluster.Cluster, a, b string) {
	noError(t, os.MkdirAll(a+"/work/full", 0o755))
	_, cwd := workIn(t, b+"/work")
	check := func(after string) {
		if got := cwd(); got != b+"/work" {
			t.Errorf("after %s the working directory is %s", after, got)
		}
	}
	lookAround := func() {
		_, err := os.Stat(b + "/work")
		noError(t, err)
		if _, err := os.Stat(b + "/absent"); !errors.Is(err, os.ErrNotExist) {
			t.Fatal(err)
		}
	}
	// A change of a directory that has been idle for 2 s recalls all its names. Idle time
	// is the input here, and cannot be observed from outside.
	time.Sleep(2500 * time.Millisecond)
	lookAround()
	time.Sleep(1200 * time.Millisecond)
	noError(t, writeAll(openFor(t, a+"/file", os.O_CREATE|os.O_WRONLY), 1))
	check("a create beside it")
	lookAround()
	if err := syscall.Rmdir(a + "/work"); !errors.Is(err, syscall.ENOTEMPTY) {
		t.Fatal(err)
	}
	check("a failed rmdir")
}

func gitAfterRename(t *testing.T, c *cluster.Cluster, a, b string) {
	must(t, a, "git", "clone", "-q", repository(t, 3), "old/repo")
	link, cwd := workIn(t, b+"/old/repo")
	must(t, link, "git", "status")
	noError(t, os.Rename(a+"/old", a+"/new"))
	awaitWorkDir(c, cwd, b+"/new/repo")
	must(t, link, "git", "-c", "user.name=n", "-c", "user.email=n@example.com", "commit", "--allow-empty", "-m", "moved")
}

func unaskedAfterRestart(t *testing.T, c *cluster.Cluster, a, b string) {
	noError(t, os.Mkdir(a+"/old", 0o755))
	w := openFor(t, a+"/log", os.O_CREATE|os.O_WRONLY)
	r := int(openFor(t, b+"/log", os.O_RDONLY).Fd())
	_, cwd := workIn(t, b+"/old")
	noError(t, writeAll(openFor(t, a+"/log", os.O_WRONLY), 1)) // takes b's lease
	c.Kill(c.Leader())()
	_, err := w.WriteString("longer")
	noError(t, errors.Join(err, os.Rename(a+"/old", a+"/new")))
	awaitSize(t, c, r, 6)
	awaitWorkDir(c, cwd, b+"/new")
}
