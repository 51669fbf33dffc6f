//go:build linux

package replay

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/isolated"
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

func (b *batch) inoOf(dir directory) meta.Ino {
	if dir.node == rootNode {
		return b.Root()
	}
	return meta.Ino(dir.node)
}

// enterDir returns the directory at a path. It stays open until the next call.
func (b *batch) enterDir(path fsevents.Path) (directory, error) {
	if b.last.fd >= 0 && slices.Equal(path, b.lastPath) {
		return b.last, nil
	}
	b.leaveDir()
	dir, err := b.openDir(path)
	if err == nil {
		b.last, b.lastPath = dir, path
	}
	return dir, err
}

func (b *batch) leaveDir() {
	if b.last.fd >= 0 {
		isolated.Close(b.last.fd)
		b.last.fd = -1
	}
}

// openDir walks to a directory. It fails if the kernel has one of the directories under another name already.
func (b *batch) openDir(path fsevents.Path) (directory, error) {
	fd, err := unix.FcntlInt(uintptr(b.root.fd), unix.F_DUPFD_CLOEXEC, 0)
	dir := directory{fd, rootNode}
	for i := 0; i < len(path) && err == nil; i++ {
		parent := dir
		dir, err = b.openStep(parent, path[i])
		isolated.Close(parent.fd)
	}
	return dir, err
}

// openStep opens a directory under the name that it had at the time of the change, unless that disturbs an entry in use.
func (b *batch) openStep(parent directory, step fsevents.PathStep) (dir directory, err error) {
	at := Entry{parent.node, string(step.Name)}
	if now := b.Entries.Node(uint64(step.Ino)).Entry; now != 0 && now != b.Entries.ID(at) && b.isDirInUse(step.Ino) {
		return dir, ErrCachedEntry
	}
	var displaces unusedEntry
	if there := b.Entries.NodeAt(at); there != 0 && there != uint64(step.Ino) && !b.Entries.Node(there).Dir {
		if displaces, err = b.checkUnused(there, at); err != nil {
			return dir, ErrCachedEntry
		}
	}
	if dir, err = b.openSubdir(parent, at.Name, step.Ino, displaces); errors.Is(err, errInUse) {
		err = ErrCachedEntry // no event can be raised below this name
	}
	return dir, err
}

// openSubdir opens the directory ino under a name. The kernel moves the directory's entry there.
func (b *batch) openSubdir(parent directory, name string, ino meta.Ino, displaces unusedEntry) (directory, error) {
	at, node := Entry{parent.node, name}, uint64(ino)
	b.stage.set(map[Entry]prop{at: {file: fsevents.File{Ino: ino, Mode: meta.ModeDir}, real: true, displaces: displaces}})
	before := b.Entries.Node(node)
	fd, err := isolated.OpenRelative(parent.fd, name)
	if errors.Is(err, unix.ESTALE) && before.Entry != 0 { // the kernel has not moved it, because another call had its parent locked
		b.Entries.NoteMoved(node, before.Parent, before.Entry)
	}
	if err != nil {
		return directory{}, err
	}
	if found, err := isolated.InodeOf(fd); err != nil || found != ino {
		isolated.Close(fd)
		return directory{}, ErrCachedEntry
	}
	if shown, asked := b.stage.shownAt(at); asked {
		node = shown
	}
	return directory{fd, node}, nil
}

// moveDir makes the kernel have the directory ino under a name.
func (b *batch) moveDir(ino meta.Ino, parent directory, name string, displaces unusedEntry) error {
	dir, err := b.openSubdir(parent, name, ino, displaces)
	if err == nil {
		isolated.Close(dir.fd)
	} else if errors.Is(err, unix.EXDEV) { // an ordinary user's replay meets the nested mount, after the lookup
		return nil
	}
	return err
}

// stagedName is a name in an open directory, with what the replay is to find there.
type stagedName struct {
	dir  directory
	name string
	prop
	// arriving is the directory that the call renames to this name. A lookup can move it here before each attempt.
	arriving uint64
}

func (n *stagedName) key() Entry { return Entry{n.dir.node, n.name} }

// perform makes a system call that finds the props at the names. It tries again if the kernel has used a
// current entry without asking, or has got an entry meanwhile, and while a program may be about to close a file.
func (b *batch) perform(call func() error, names ...stagedName) (err error) {
	const tries = 8
	for try := range tries {
		if try > 1 {
			time.Sleep(time.Millisecond << (try - 2))
		}
		for i := 0; i < len(names) && try > 0; i++ {
			b.invalidate(names[i].key())
		}
		if err = b.performOnce(call, names); err == nil || isFinal(err) {
			break
		}
		if try > 0 && errors.Is(err, errInUse) && b.waitedInVain {
			break
		}
	}
	b.waitedInVain = b.waitedInVain || errors.Is(err, errInUse)
	return err
}

// isFinal reports whether another attempt at a call is useless.
func isFinal(err error) bool {
	return isRefused(err) || errors.Is(err, unix.EROFS) || errors.Is(err, unix.ETXTBSY) || errors.Is(err, errMountPoint)
}

func (b *batch) performOnce(call func() error, names []stagedName) error {
	props := map[Entry]prop{}
	for _, n := range names {
		there := b.occupant(n.key())
		var err error
		switch node := b.Entries.Node(there); {
		case !n.contradicts(there, node):
			if there != 0 && (!n.real || n.ends) {
				err = b.checkNotMountPoint(n.key())
			}
		case there == n.arriving: // it is moved back below
		case node.Dir:
			err = b.park(there, n)
			defer b.unpark(meta.Ino(there), n)
		default:
			n.displaces, err = b.checkUnused(there, n.key())
		}
		if err != nil {
			return err
		}
		props[n.key()] = n.prop
	}
	for _, n := range names { // a directory that is to be renamed goes back first, because rename(2) holds the lock that a move needs
		at := b.Entries.Node(uint64(n.file.Ino)).Entry
		if !n.real || !isDirFile(n.file) || at == 0 {
			continue
		}
		b.movedBack = b.movedBack || at != b.Entries.ID(n.key())
		if err := b.moveDir(n.file.Ino, n.dir, n.name, props[n.key()].displaces); err != nil {
			return err
		}
	}
	b.stage.set(props)
	return call()
}

func parkedName(dir meta.Ino) string { return fmt.Sprint(".parked-", dir) }

// park moves a directory out of the way, unless it is in use.
func (b *batch) park(dir uint64, n stagedName) error {
	unused, err := b.checkUnused(dir, n.key())
	if err != nil {
		return err
	}
	return b.moveDir(meta.Ino(dir), n.dir, parkedName(meta.Ino(dir)), unused)
}

// unpark puts a directory back, unless another thread's lookup has done so.
func (b *batch) unpark(ino meta.Ino, n stagedName) {
	parked := b.Entries.ID(Entry{n.dir.node, parkedName(ino)})
	if b.Entries.Node(uint64(ino)).Entry == parked && b.moveDir(ino, n.dir, n.name, unusedEntry{}) != nil {
		b.Users.RefreshWorkDirs(ino) // finds the true path of a working directory
	}
}
