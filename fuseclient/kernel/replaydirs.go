//go:build linux

package kernel

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// The kernel may have learned of a change before the change is replayed: a program lists a new directory
// first. If the stage then said "no such name", the kernel would drop the directory's entry and all entries below it.
// So the replay parks a directory that is not in use under another name for the time of its call, by a lookup that
// finds the directory there. The kernel moves an entry for such a lookup, and raises no event.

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
		parent := dir
		dir, err = r.openStep(parent, path[i])
		closeFD(parent.fd)
	}
	return dir, err
}

// openStep opens a directory under the name that it had at the time of the change, unless that disturbs an entry in use.
func (r *replay) openStep(parent directory, step fsevents.PathStep) (dir directory, err error) {
	at := entryKey{parent.node, string(step.Name)}
	if now := r.c.nodes.get(uint64(step.Ino)).dentry; now != 0 && now != at.id() && r.isDirInUse(step.Ino) {
		return dir, errCachedEntry
	}
	var displaces unusedEntry
	if there := r.c.nodes.entryAt(at.id()); there != 0 && there != uint64(step.Ino) && !r.c.nodes.isDir(there) {
		if displaces, err = r.checkUnused(there, at); err != nil {
			return dir, errCachedEntry
		}
	}
	if dir, err = r.openSubdir(parent, at.name, step.Ino, displaces); errors.Is(err, errInUse) {
		err = errCachedEntry // no event can be raised below this name
	}
	return dir, err
}

// openSubdir opens the directory ino under a name. The kernel moves the directory's entry there.
func (r *replay) openSubdir(parent directory, name string, ino meta.Ino, displaces unusedEntry) (directory, error) {
	at, node := entryKey{parent.node, name}, uint64(ino)
	r.c.stage.set(map[entryKey]prop{at: {file: fsevents.File{Ino: ino, Mode: meta.ModeDir}, real: true, displaces: displaces}})
	before := r.c.nodes.get(node)
	fd, err := openRelative(parent.fd, name)
	if errors.Is(err, unix.ESTALE) && before.dentry != 0 { // the kernel has not moved it, because another call had its parent locked
		r.c.nodes.restoreDentry(node, before)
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
func (r *replay) moveDir(ino meta.Ino, parent directory, name string, displaces unusedEntry) error {
	dir, err := r.openSubdir(parent, name, ino, displaces)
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

// stagedName is a name in an open directory, with what the replay is to find there.
type stagedName struct {
	dir  directory
	name string
	prop
	// arriving is the directory that the call renames to this name. A lookup can move it here before each attempt.
	arriving uint64
}

func (n *stagedName) key() entryKey { return entryKey{n.dir.node, n.name} }

// perform makes a system call that finds the props at the names. It tries again if the kernel has used a
// current entry without asking, or has got an entry meanwhile, and while a program may be about to close a file.
func (r *replay) perform(call func() error, names ...stagedName) (err error) {
	const tries = 8
	for try := range tries {
		if try > 1 {
			time.Sleep(time.Millisecond << (try - 2))
		}
		for i := 0; i < len(names) && try > 0; i++ {
			r.invalidate(names[i].key())
		}
		if err = r.performOnce(call, names); err == nil || isFinal(err) {
			break
		}
		if try > 0 && errors.Is(err, errInUse) && r.waitedInVain {
			break
		}
	}
	r.waitedInVain = r.waitedInVain || errors.Is(err, errInUse)
	return err
}

// isFinal reports whether another attempt at a call is useless.
func isFinal(err error) bool {
	return isRefused(err) || errors.Is(err, unix.EROFS) || errors.Is(err, unix.ETXTBSY) || errors.Is(err, errMountPoint)
}

func (r *replay) performOnce(call func() error, names []stagedName) error {
	props := map[entryKey]prop{}
	for _, n := range names {
		there := r.occupant(n.key())
		var err error
		switch node := r.c.nodes.get(there); {
		case !n.contradicts(there, node):
			if there != 0 && (!n.real || n.ends) {
				err = r.checkNotMountPoint(n.key())
			}
		case there == n.arriving: // it is moved back below
		case node.dir:
			err = r.park(there, n)
			defer r.unpark(meta.Ino(there), n)
		default:
			n.displaces, err = r.checkUnused(there, n.key())
		}
		if err != nil {
			return err
		}
		props[n.key()] = n.prop
	}
	for _, n := range names { // a directory that is to be renamed goes back first, because rename(2) holds the lock that a move needs
		at := r.c.nodes.get(uint64(n.file.Ino)).dentry
		if !n.real || !isDirFile(n.file) || at == 0 {
			continue
		}
		r.movedBack = r.movedBack || at != n.key().id()
		if err := r.moveDir(n.file.Ino, n.dir, n.name, props[n.key()].displaces); err != nil {
			return err
		}
	}
	r.c.stage.set(props)
	return call()
}

func parkedName(dir meta.Ino) string { return fmt.Sprint(".parked-", dir) }

// park moves a directory out of the way, unless it is in use.
func (r *replay) park(dir uint64, n stagedName) error {
	unused, err := r.checkUnused(dir, n.key())
	if err != nil {
		return err
	}
	return r.moveDir(meta.Ino(dir), n.dir, parkedName(meta.Ino(dir)), unused)
}

// unpark puts a directory back, unless another thread's lookup has done so.
func (r *replay) unpark(ino meta.Ino, n stagedName) {
	parked := dentryID(n.dir.node, parkedName(ino))
	if r.c.nodes.get(uint64(ino)).dentry == parked && r.moveDir(ino, n.dir, n.name, unusedEntry{}) != nil {
		r.c.Moved(ino) // finds the true path of a working directory
	}
}
