//go:build linux

package kernel

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// The kernel may have learned of a change before the change is replayed: a program enters a new directory
// first. If the stage then said "no such name", the kernel would drop the directory's entry. That detaches
// nested mounts, and getcwd fails from then on. So the stage never contradicts a directory's entry.
// The replay parks the directory under another name for the time of its call, by a lookup that finds the
// directory there. The kernel moves an entry for such a lookup, with all that depends on it, and raises no event.

// directory is an open directory.
type directory struct {
	fd   int
	node uint64
}

// enterDir returns the directory at a path. It stays open until the next call.
func (r *replay) enterDir(path fsevents.Path) (directory, error) {
	if r.last.fd >= 0 && slices.Equal(path, r.lastPath) {
		return r.last, nil
	}
	r.leaveDir()
	dir, err := r.openDir(path)
	if err == nil {
		r.last, r.lastPath = dir, path
	}
	return dir, err
}

func (r *replay) leaveDir() {
	if r.last.fd >= 0 {
		closeFD(r.last.fd)
		r.last.fd = -1
	}
}

// openDir walks to a directory. It fails if the kernel has one of the directories under another name already.
func (r *replay) openDir(path fsevents.Path) (directory, error) {
	fd, err := unix.FcntlInt(uintptr(r.root.fd), unix.F_DUPFD_CLOEXEC, 0)
	dir := directory{fd, rootNode}
	for i := 0; i < len(path) && err == nil; i++ {
		parent, name := dir, string(path[i].Name)
		err = errCachedEntry
		if at := r.c.nodes.get(uint64(path[i].Ino)).dentry; at == 0 || at == dentryID(parent.node, name) || !r.isWorkDir(path[i].Ino) {
			dir, err = r.openSubdir(parent, name, path[i].Ino)
		}
		closeFD(parent.fd)
	}
	return dir, err
}

// openSubdir opens the directory ino under a name. The kernel moves the directory's entry there.
func (r *replay) openSubdir(parent directory, name string, ino meta.Ino) (directory, error) {
	at, node := entryKey{parent.node, name}, uint64(ino)
	r.c.stage.set(map[entryKey]prop{at: {file: fsevents.File{Ino: ino, Mode: meta.ModeDir}, real: true, hidesFile: r.c.holds.find(at.dir, name) == nil}})
	before := r.c.nodes.get(node).dentry
	fd, err := openRelative(parent.fd, name)
	if errors.Is(err, unix.ESTALE) && before != 0 { // the kernel has not moved it, because another call had its parent locked
		r.c.nodes.setDentry(node, before)
	}
	if err != nil {
		return directory{}, err
	}
	if found, err := inodeOf(fd); err != nil || found != ino {
		closeFD(fd)
		return directory{}, errCachedEntry
	}
	if shown, asked := r.c.stage.shownAt(at); asked {
		node = shown
	}
	return directory{fd, node}, nil
}

// moveDir makes the kernel have the directory ino under a name.
func (r *replay) moveDir(ino meta.Ino, parent directory, name string) error {
	dir, err := r.openSubdir(parent, name, ino)
	if err == nil {
		closeFD(dir.fd)
	} else if errors.Is(err, unix.EXDEV) { // an ordinary user's replay meets the nested mount, after the lookup
		return nil
	}
	return err
}

// isWorkDir reports whether a process's working directory is the directory ino or below it.
func (r *replay) isWorkDir(ino meta.Ino) bool {
	var dirs []*workDir
	runUnisolated(func() { dirs = workDirs(r.c.self.dev) })
	r.c.stage.set(nil)
	return slices.ContainsFunc(dirs, func(w *workDir) bool {
		fd, err := unix.Open(w.users[0].path("cwd"), dirPath, 0)
		if err != nil {
			return false
		}
		top, ancestors, _ := climbToRoot(fd) // as far as it got
		closeFD(top)
		return slices.Contains(ancestors, ino)
	})
}

// workDirPause is how long the replay waits before it parks a working directory, for which getcwd gives another
// name meanwhile. A process that has just been started in a new directory is likely to ask, and later it is not.
const workDirPause = 500 * time.Millisecond

// awaitWorkDir is called before a directory is moved.
func (r *replay) awaitWorkDir(ino meta.Ino) {
	if !r.paused && r.isWorkDir(ino) {
		r.paused = true
		time.Sleep(workDirPause)
	}
}

// stagedName is a name in an open directory, with what the replay is to find there.
type stagedName struct {
	dir  directory
	name string
	prop
}

func (n *stagedName) key() entryKey { return entryKey{n.dir.node, n.name} }

// perform makes a system call that finds the props at the names. It tries again if the kernel has used a
// current entry without asking, or has got an entry meanwhile.
func (r *replay) perform(call func() error, names ...stagedName) (err error) {
	const tries = 8
	for try := range tries {
		if try > 1 {
			time.Sleep(time.Millisecond << (try - 2))
		}
		for i := 0; i < len(names) && try > 0; i++ {
			r.invalidate(names[i].key())
		}
		if err = r.performOnce(call, names); err == nil || isRefused(err) || errors.Is(err, unix.EROFS) || errors.Is(err, errMountPoint) {
			break
		}
	}
	return err
}

// errMountPoint refuses to hide a file that something is mounted on. Only a directory can be parked.
var errMountPoint = errors.New("the file is a mount point")

func (r *replay) performOnce(call func() error, names []stagedName) error {
	props := map[entryKey]prop{}
	for _, n := range names {
		dentry := dentryID(n.dir.node, n.name)
		there, shown := meta.Ino(r.c.nodes.dirAt(dentry)), meta.Ino(0)
		if n.real {
			shown = n.file.Ino
		}
		if there != 0 && there != shown {
			r.awaitWorkDir(there)
			if err := r.moveDir(there, n.dir, fmt.Sprint(".parked-", there)); err != nil {
				return err
			}
			defer r.unpark(there, n)
		} else if file := r.c.nodes.entryAt(dentry); file != 0 && file != uint64(shown) {
			runUnisolated(r.c.scanNestedMounts)
			if r.c.holds.find(n.dir.node, n.name) != nil {
				return errMountPoint
			}
			n.hidesFile = true
		}
		props[n.key()] = n.prop
	}
	for _, n := range names { // a directory that is to be renamed goes back first, because rename(2) holds the lock that a move needs
		at := r.c.nodes.get(uint64(n.file.Ino)).dentry
		if !n.real || !isDirFile(n.file) || at == 0 {
			continue
		}
		if at != dentryID(n.dir.node, n.name) {
			r.awaitWorkDir(n.file.Ino)
		}
		if err := r.moveDir(n.file.Ino, n.dir, n.name); err != nil {
			return err
		}
	}
	r.c.stage.set(props)
	return call()
}

// unpark puts a directory back, unless another thread's lookup has done so.
func (r *replay) unpark(ino meta.Ino, n stagedName) {
	parked := dentryID(n.dir.node, fmt.Sprint(".parked-", ino))
	if r.c.nodes.get(uint64(ino)).dentry == parked && r.moveDir(ino, n.dir, n.name) != nil {
		r.c.Moved(ino) // finds the true path of a working directory
	}
}
