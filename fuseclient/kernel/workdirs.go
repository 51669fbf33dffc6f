//go:build linux

package kernel

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// getcwd(2) reads the kernel's cached entries without revalidating them. No
// FUSE message renames an entry, but the kernel moves a directory when a lookup
// finds it under another name. So after another mount has renamed a directory,
// this process looks up the new path of each working directory below it.

// movedDirs holds the renamed directories that have not been handled yet.
type movedDirs struct {
	mu      sync.Mutex        // guards the fields; a leaf
	dirs    map[meta.Ino]bool // inode 0 means any directory
	working bool              // a goroutine is handling them
}

// add reports whether the caller must start that goroutine.
func (m *movedDirs) add(dir meta.Ino) (start bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.dirs == nil {
		m.dirs = map[meta.Ino]bool{}
	}
	m.dirs[dir] = true
	start, m.working = !m.working, true
	return start
}

// take returns the queued directories, or nil if the goroutine must exit.
func (m *movedDirs) take() (dirs map[meta.Ino]bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	dirs, m.dirs = m.dirs, nil
	m.working = dirs != nil
	return dirs
}

// Moved implements Updater.
func (c *conn) Moved(dir meta.Ino) {
	if c.self.denied || !c.moves.add(dir) {
		return
	}
	c.goNotify(func() {
		for dirs := c.moves.take(); dirs != nil; dirs = c.moves.take() {
			scan := hostWorkDirs.scanWithHostLock(c.ended)
			for _, w := range scan.byDevice[c.self.dev] {
				c.refreshWorkDir(w, dirs)
			}
			select { // limit the scans to a tenth of a CPU
			case <-time.After(10 * scan.took):
			case <-c.ended:
				return
			}
		}
	})
}

// refreshTries bounds the attempts at one working directory. The kernel refuses to move a
// directory while a call has its old parent locked.
const refreshTries = 8

// refreshWorkDir updates the kernel's path of a working directory, if it is
// below one of the moved directories.
func (c *conn) refreshWorkDir(w *workDir, moved map[meta.Ino]bool) {
	var err error
	for try := range refreshTries {
		if err = c.lookUpNewPath(w, moved); err == nil {
			return
		}
		select {
		case <-time.After(time.Millisecond << try):
		case <-c.ended:
			return
		}
	}
	c.log.Warn("fuse: a working directory keeps its path from before a rename", "inode", uint64(w.ino), "err", err)
}

func (c *conn) lookUpNewPath(w *workDir, moved map[meta.Ino]bool) error {
	var ancestors []meta.Ino
	var current string
	err := w.withMountRoot(func(_ int, climbed []meta.Ino, path string) error {
		ancestors, current = climbed, path
		return nil
	})
	if err != nil || len(ancestors) < 2 {
		return err
	}
	top, below := ancestors[len(ancestors)-1], ancestors[:len(ancestors)-1]
	concerned := moved[0] || slices.ContainsFunc(below, func(ino meta.Ino) bool { return moved[ino] })
	if !concerned || slices.ContainsFunc(below, func(ino meta.Ino) bool { return moved[ino] && c.holdsDir(ino) }) {
		return nil
	}
	names, ok := c.pathOf(top, w.ino)
	if !ok {
		return nil // it was removed or left the mount, or the servers are too old to say
	}
	if c.isCurrentPath(top, below, current) {
		return nil // after an epoch, a lookup would make getcwd fail until it is answered
	}
	return w.withMountRoot(func(fd int, _ []meta.Ino, _ string) error { return descend(fd, names, w.ino) })
}

// pathOf asks the servers for the names that lead from top to dir.
func (c *conn) pathOf(top, dir meta.Ino) (names []string, ok bool) {
	a := c.backend.Do(NewCall(c.ended, 0), &meta.PathOf{Top: top, Dir: dir})
	path, ok := a.Result.(*meta.NamesResult)
	if !ok {
		return nil, false
	}
	return path.Names, true
}

// isCurrentPath reports whether the servers have dirs, a directory and its
// ancestors below top, where the kernel's path has them.
func (c *conn) isCurrentPath(top meta.Ino, dirs []meta.Ino, path string) bool {
	for _, dir := range dirs {
		if names, ok := c.pathOf(top, dir); !ok || strings.Join(names, "/") != path {
			return false
		}
		path = filepath.Dir(path)
	}
	return true
}

// withMountRoot calls fn, on an isolated thread, with the root of the
// directory's mount, the inodes from the directory up to that root, and the
// kernel's path of the directory below it. It does nothing if all the processes
// have left the directory.
func (w *workDir) withMountRoot(fn func(top int, ancestors []meta.Ino, path string) error) error {
	return isolated.Run(func() error {
		for _, user := range w.users {
			fd, err := unix.Open(user.path("cwd"), isolated.DirPath, 0)
			if err != nil {
				continue
			}
			if ino, err := isolated.InodeOf(fd); err != nil || ino != w.ino {
				isolated.Close(fd)
				continue
			}
			path := kernelPath(fd)
			top, ancestors, err := climbToRoot(fd)
			defer isolated.Close(top)
			if err != nil {
				return err
			}
			return fn(top, ancestors, strings.TrimPrefix(strings.TrimPrefix(path, kernelPath(top)), "/"))
		}
		return nil
	})
}

// kernelPath returns the kernel's cached path of an isolated thread's descriptor,
// or "" if it cannot be read. It ends in " (deleted)" if the entry was dropped.
func kernelPath(fd int) string {
	path, _ := os.Readlink(isolated.FDPath(fd))
	return path
}

// climbToRoot follows the kernel's parent links from fd, which it takes
// ownership of, to the root of the mount. The caller closes top, even after an
// error.
func climbToRoot(fd int) (top int, ancestors []meta.Ino, err error) {
	for {
		ino, err := isolated.InodeOf(fd)
		if err != nil || slices.Contains(ancestors, ino) { // a detached mount's root is its own parent
			return fd, ancestors, err
		}
		ancestors = append(ancestors, ino)
		parent, err := isolated.OpenRelative(fd, "..")
		if errors.Is(err, unix.EXDEV) {
			return fd, ancestors, nil
		}
		if err != nil {
			return fd, ancestors, err
		}
		isolated.Close(fd)
		fd = parent
	}
}

// descend looks up names below dir, which should lead to want.
func descend(dir int, names []string, want meta.Ino) error {
	if len(names) == 0 {
		// The request shows that the kernel has moved it: see noteShownTo.
		st, err := isolated.Statx(dir, unix.AT_STATX_SYNC_AS_STAT)
		if err == nil && meta.Ino(st.Ino) != want {
			err = errs.E("kernel.follow", errs.Stale, "the path leads to another directory", nil)
		}
		return err
	}
	child, err := isolated.OpenRelative(dir, names[0])
	if err != nil {
		return err
	}
	defer isolated.Close(child)
	return descend(child, names[1:], want)
}
