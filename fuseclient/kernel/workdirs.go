package kernel

import (
	"errors"
	"maps"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// getcwd(2) reads the kernel's names and never asks. No FUSE message renames one, but the
// kernel moves a directory when a lookup finds it at another place. So after another mount
// has renamed a directory, this process looks up the new path of each working directory
// below it.

// moves are the renamed directories that have not been followed yet.
type moves struct {
	mu      sync.Mutex        // guards the fields; a leaf
	dirs    map[meta.Ino]bool // 0: any
	working bool              // a goroutine takes them
}

// add reports whether the caller must start that goroutine.
func (m *moves) add(dir meta.Ino) (start bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.dirs == nil {
		m.dirs = map[meta.Ino]bool{}
	}
	m.dirs[dir] = true
	start, m.working = !m.working, true
	return start
}

// take returns nil when the goroutine is to end.
func (m *moves) take() (dirs map[meta.Ino]bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	dirs, m.dirs = m.dirs, nil
	m.working = dirs != nil
	return dirs
}

// Moved implements Updater.
func (c *conn) Moved(dir meta.Ino) {
	if c.self.barred || !c.moves.add(dir) {
		return
	}
	c.note(func() {
		for dirs := c.moves.take(); dirs != nil; dirs = c.moves.take() {
			start := time.Now()
			found := workDirs(c.self.dev)
			searched := time.Since(start)
			for _, w := range found {
				c.follow(w, dirs)
			}
			select { // searching takes a tenth of a processor at most
			case <-time.After(10 * searched):
			case <-c.gone:
				return
			}
		}
	})
}

// workDir is a directory in one mount, and the processes that work there.
type workDir struct {
	ino   meta.Ino
	users []caller
}

// searching lets one of a daemon's mounts search /proc at a time.
var searching sync.Mutex

// workDirs lists the working directories on a device. It causes no request.
func workDirs(dev string) []*workDir {
	searching.Lock()
	defer searching.Unlock()
	found := map[[2]uint64]*workDir{}
	all, _ := os.ReadDir("/proc") // what it could read
	for _, e := range all {
		pid, err := strconv.ParseUint(e.Name(), 10, 32)
		if err != nil {
			continue
		}
		var st unix.Statx_t
		err = unix.Statx(unix.AT_FDCWD, caller(pid).path("cwd"), unix.AT_STATX_DONT_SYNC, unix.STATX_INO|unix.STATX_MNT_ID, &st)
		if err != nil || fusemount.DeviceName(&st) != dev {
			continue
		}
		key := [2]uint64{st.Mnt_id, st.Ino}
		if found[key] == nil {
			found[key] = &workDir{ino: meta.Ino(st.Ino)}
		}
		found[key].users = append(found[key].users, caller(pid))
	}
	return slices.Collect(maps.Values(found))
}

// followTries bounds the attempts at one working directory. The kernel refuses to move a
// directory while a call has its old parent locked.
const followTries = 8

// follow gives a working directory its true path, if it lies below one of the moved ones.
func (c *conn) follow(w *workDir, moved map[meta.Ino]bool) {
	var err error
	for try := range followTries {
		if err = c.walkTo(w, moved); err == nil {
			return
		}
		select {
		case <-time.After(time.Millisecond << try):
		case <-c.gone:
			return
		}
	}
	c.log.Warn("fuse: a working directory keeps its path from before a rename", "inode", uint64(w.ino), "err", err)
}

func (c *conn) walkTo(w *workDir, moved map[meta.Ino]bool) error {
	var way []meta.Ino
	err := w.atTop(func(_ int, climbed []meta.Ino) error {
		way = climbed
		return nil
	})
	if err != nil || len(way) < 2 {
		return err
	}
	top, below := way[len(way)-1], way[:len(way)-1]
	concerned := moved[0] || slices.ContainsFunc(below, func(ino meta.Ino) bool { return moved[ino] })
	if !concerned || slices.ContainsFunc(below, func(ino meta.Ino) bool { return moved[ino] && c.holds.keeps(ino) }) {
		return nil
	}
	a := c.backend.Do(NewCall(c.gone, 0), &meta.PathOf{Top: top, Dir: w.ino})
	path, ok := a.Result.(*meta.NamesResult)
	if !ok {
		return nil // it was removed or left the mount, or the servers are too old to say
	}
	return w.atTop(func(fd int, _ []meta.Ino) error { return descend(fd, path.Names, w.ino) })
}

// atTop calls fn with the root of the directory's mount and the inodes from the directory
// up to that root, on a thread apart. It does nothing if all the processes have left.
func (w *workDir) atTop(fn func(top int, way []meta.Ino) error) error {
	return apart(func() error {
		for _, user := range w.users {
			fd, err := unix.Open(user.path("cwd"), dirPath, 0)
			if err != nil {
				continue
			}
			if ino, err := inodeOf(fd); err != nil || ino != w.ino {
				shut(fd)
				continue
			}
			top, way, err := climb(fd)
			defer shut(top)
			if err != nil {
				return err
			}
			return fn(top, way)
		}
		return nil
	})
}

// dirPath opens a directory without a request.
const dirPath = unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC

// step opens a directory's child or parent in the same mount.
func step(dir int, name string) (fd int, err error) {
	fd, err = unix.Openat2(dir, name, &unix.OpenHow{Flags: dirPath, Resolve: unix.RESOLVE_NO_XDEV | unix.RESOLVE_NO_SYMLINKS})
	return fd, os.NewSyscallError("openat2", err)
}

func inodeOf(fd int) (meta.Ino, error) {
	st, err := statx(fd, unix.AT_STATX_DONT_SYNC)
	return meta.Ino(st.Ino), err
}

// climb follows the kernel's parents from fd, which it takes over, to the root of the
// mount. The caller closes top, also after an error.
func climb(fd int) (top int, way []meta.Ino, err error) {
	for {
		ino, err := inodeOf(fd)
		if err != nil || slices.Contains(way, ino) { // a detached mount's root is its own parent
			return fd, way, err
		}
		way = append(way, ino)
		parent, err := step(fd, "..")
		if errors.Is(err, unix.EXDEV) {
			return fd, way, nil
		}
		if err != nil {
			return fd, way, err
		}
		shut(fd)
		fd = parent
	}
}

// descend looks up names below dir, which should lead to want.
func descend(dir int, names []string, want meta.Ino) error {
	if len(names) == 0 {
		ino, err := inodeOf(dir)
		if err == nil && ino != want {
			err = errs.E("kernel.follow", errs.Stale, "the path leads to another directory", nil)
		}
		return err
	}
	child, err := step(dir, names[0])
	if err != nil {
		return err
	}
	defer shut(child)
	return descend(child, names[1:], want)
}
