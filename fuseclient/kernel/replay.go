//go:build linux

package kernel

import (
	"errors"
	"os"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/watchers"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// replay repeats changes of other mounts as system calls, for which the kernel raises the inotify events.
// It runs on the thread of onReplayThread, and the stage answers its requests.
//
// For example, another mount has removed src/a.ts. The replay opens src, sets the stage so that a.ts
// refers to the old inode, and calls unlink. The kernel raises IN_DELETE on src, and IN_DELETE_SELF on the file.
type replay struct {
	c       *conn
	root    directory
	watched func() watchers.Masks // returns nil if any inode may be watched

	event        *fsevents.Event // the one that is being raised
	unwatched    []missedEvent   // see warnIfFoundWatched
	last         directory       // the directory of the last event; fd is -1 if there is none
	lastPath     fsevents.Path
	movedBack    bool // a directory was given its name from before a rename
	waitedInVain bool // for an entry in use, so the rest of the batch does not wait
}

// outside is where a rename across the border of a subtree comes from or goes to.
var outside = fsevents.Path{{Name: ".outside of this mount"}, {Name: "file"}}

// replayEvents raises the events, and returns them without those that it could not raise. That happens
// if the kernel's entries already show later changes.
func (c *conn) replayEvents(events []fsevents.Event) (done []fsevents.Event, err error) {
	watched := sync.OnceValue(func() (inodes watchers.Masks) {
		runUnisolated(func() { inodes = c.watches.Watches().Reread() })
		return inodes
	})
	err = c.onReplayThread(func(root int) {
		r := &replay{c: c, root: directory{root, rootNode}, watched: watched, last: directory{fd: -1}}
		defer r.leaveDir()
		c.newDirs.beginBatch(c)
		for i := range events {
			e := &events[i]
			c.newDirs.awaitWatch(e.Path)
			c.newDirs.awaitWatch(e.To)
			if c.concernsKernel(e) && !c.isDead() {
				if !r.raise(e) {
					continue
				}
				c.newDirs.noteRaised(e)
			}
			done = append(done, *e)
		}
		if len(r.unwatched) > 0 {
			go c.warnIfFoundWatched(r.unwatched)
		}
		if r.movedBack { // a working directory may now have a name that a later change has ended
			c.Moved(0)
		}
	})
	return done, err
}

// concernsKernel reports whether the kernel has an inode on which an event could be watched.
func (c *conn) concernsKernel(e *fsevents.Event) bool {
	inKnownDir := func(p fsevents.Path) bool { return len(p) > 0 && c.knows(c.parentOf(p)) }
	return !e.Own && (inKnownDir(e.Path) || inKnownDir(e.To) || c.knows(e.File.Ino) || c.knows(e.Replaced.Ino))
}

// knows reports whether the kernel has an inode.
func (c *conn) knows(ino meta.Ino) bool { return ino == c.root() || c.nodes.lookups(uint64(ino)) > 0 }

// raise replays one change, and reports whether it succeeded.
func (r *replay) raise(e *fsevents.Event) bool {
	r.event = e
	if e.File.Ino == r.c.root() {
		if isRefused(raiseAttrib(r.root.fd)) {
			r.warnIfWatched(gapInode, nil, e.File.Ino)
		}
		return true
	}
	path := e.Path
	if len(path) == 0 {
		path = outside
	}
	dir, err := r.enterDir(path[:len(path)-1])
	if err != nil {
		return r.settleFailure(e, err)
	}
	at := entryKey{dir.node, string(path[len(path)-1].Name)}
	switch e.Kind {
	case fsevents.Created, fsevents.Linked:
		err = r.create(dir, at, e)
	case fsevents.Removed:
		err = r.remove(dir, at, e.File)
	case fsevents.Renamed, fsevents.Exchanged:
		err = r.rename(dir, at, e)
		if len(e.Path) == 0 || len(e.To) == 0 {
			defer r.forgetOutside()
		}
	case fsevents.Written:
		err = r.write(dir, at, e.File)
	case fsevents.Closed:
		err = r.close(dir, at, e.File)
	case fsevents.AttrsSet:
		err = r.onFile(dir, at, withAttributes(e.File), raiseAttrib)
	}
	if err != nil {
		if len(e.Path) > 0 { // otherwise the event would show the name of outside
			_ = raiseAttrib(dir.fd) // most programs then read the directory again
		}
		return r.settleFailure(e, err)
	}
	switch {
	case e.Kind == fsevents.Linked, e.Kind == fsevents.Removed && !e.File.Gone: // the link count has changed
		r.onInodeAlone(prop{file: e.File, real: true}, raiseAttrib)
	case e.Kind == fsevents.Renamed && !e.Replaced.Gone:
		r.onInodeAlone(prop{file: e.Replaced, real: true}, raiseAttrib)
	}
	return true
}

// settleFailure does what is possible for a change that another attempt could not replay either. It reports whether this is such a change.
func (r *replay) settleFailure(e *fsevents.Event, err error) bool {
	switch {
	case errors.Is(err, errInUse):
		r.raiseNearest(e)
	case isRefused(err):
		r.raiseInstead(e)
	case errors.Is(err, errMountPoint), errors.Is(err, unix.EBUSY) && !isDirFile(e.File): // the kernel may notice the mount first
		path := e.Path
		if len(e.To) > 0 { // a rename onto the mount point
			path = e.To
		}
		runUnisolated(func() { r.c.warnOfGap(gapMountPoint, path) })
	default:
		return false
	}
	return true
}

func (r *replay) mayBeWatched(ino meta.Ino) bool {
	return r.watched() == nil && r.c.knows(ino) || r.watched()[uint64(ino)] != 0
}

// awaitsClose reports whether a watch on an inode is known to ask for IN_CLOSE_WRITE.
func (r *replay) awaitsClose(ino meta.Ino) bool {
	return r.c.knows(ino) && r.watched()[uint64(ino)]&unix.IN_CLOSE_WRITE != 0
}

// onInodeAlone raises an event for the watches on a file itself, and for no directory.
func (r *replay) onInodeAlone(p prop, raise func(fd int) error) {
	if !p.real || isDirFile(p.file) || r.c.nodes.lookups(uint64(p.file.Ino)) == 0 {
		return
	}
	r.atOutside(func(dir directory, at entryKey) error { return r.onFile(dir, at, p, raise) })
}

// atOutside makes a call on a name in a directory that nobody watches. It closes the directory of enterDir.
func (r *replay) atOutside(call func(dir directory, at entryKey) error) {
	if dir, err := r.enterDir(outside[:1]); err == nil {
		_ = call(dir, entryKey{dir.node, string(outside[1].Name)}) // the directories have their events
		r.forgetOutside()
	}
}

// forgetOutside drops the entries below outside. The kernel raises no IN_DELETE_SELF while an inode has another entry.
func (r *replay) forgetOutside() {
	r.leaveDir()
	runUnisolated(func() { r.c.notify(invalEntryMessage(rootNode, string(outside[0].Name))) })
}

// invalidate makes the kernel look a name up again, and reports whether the kernel may have an entry for the name.
// It never drops the entry of a directory, an open file or a mount point.
func (r *replay) invalidate(at entryKey) (exists bool) {
	n := r.c.nodes.get(r.occupant(at))
	runUnisolated(func() {
		if hasExpire {
			exists = r.c.notify(expireEntryMessage(at.dir, at.name), unix.ENOTDIR)
		} else if exists = n.dir || n.opens > 0 || r.c.heldAt(at) != nil; !exists {
			r.c.notify(invalEntryMessage(at.dir, at.name), unix.ENOTDIR)
		}
	})
	return exists
}

func (r *replay) performIn(dir directory, at entryKey, p prop, call func() error) error {
	return r.perform(call, stagedName{dir: dir, name: at.name, prop: p})
}

func isDirFile(f fsevents.File) bool { return f.Mode&meta.ModeType == meta.ModeDir }

func (r *replay) create(dir directory, at entryKey, e *fsevents.Event) error {
	if n := r.c.nodes.get(uint64(e.File.Ino)); n.dir && n.dentry == 0 { // from an earlier daemon, which knew its name
		r.c.nodes.setDentry(uint64(e.File.Ino), at)
	}
	err := r.performIn(dir, at, prop{}, func() error {
		if isDirFile(e.File) {
			return unix.Mkdirat(dir.fd, at.name, 0o777)
		}
		return unix.Mknodat(dir.fd, at.name, unix.S_IFREG|0o666, 0)
	})
	if err == nil && e.Kind == fsevents.Created && e.File.Mode&meta.ModeType == meta.ModeRegular && !e.File.Open {
		err = r.onFile(dir, at, r.writable(e.File), raiseClose)
	}
	return err
}

// write raises IN_MODIFY, and IN_CLOSE_WRITE unless the writer has the file open. Without opening a
// file, only a SETATTR raises IN_MODIFY. The kernel would apply its reply, so that goes to an alias.
// The real inode can get IN_MODIFY only together with IN_CLOSE_WRITE. Where a watch would see that early close, it gets IN_ATTRIB instead.
func (r *replay) write(dir directory, at entryKey, file fsevents.File) error {
	if !file.Open || r.isOpenHere(file) && !r.defersModify(dir, file) {
		return r.onFile(dir, at, r.writable(file), raiseWrite)
	}
	var err error = errInUse
	if !r.isOpenHere(file) {
		err = r.onFile(dir, at, prop{file: file}, raiseModify)
	}
	if errors.Is(err, errInUse) {
		err = r.onFile(dir, at, withAttributes(file), raiseAttrib)
	}
	if err != nil {
		return err
	}
	if r.awaitsClose(file.Ino) {
		r.onInodeAlone(withAttributes(file), raiseAttrib)
	} else {
		r.onInodeAlone(r.writable(file), raiseWrite)
	}
	return nil
}

// defersModify reports whether some watch gets the IN_MODIFY of a file only when the writer closes the file.
func (r *replay) defersModify(dir directory, file fsevents.File) bool {
	return r.awaitsClose(file.Ino) || r.isOpenHere(file) && r.awaitsClose(r.c.ino(dir.node))
}

// close raises IN_CLOSE_WRITE for a file whose writes have been replayed.
func (r *replay) close(dir directory, at entryKey, file fsevents.File) error {
	if r.defersModify(dir, file) {
		return r.onFile(dir, at, r.writable(file), raiseWrite)
	}
	return r.onFile(dir, at, r.writable(file), raiseClose)
}

// isOpenHere reports whether a program has the file open.
func (r *replay) isOpenHere(file fsevents.File) bool {
	return r.c.nodes.get(uint64(file.Ino)).opens > 0
}

func (r *replay) remove(dir directory, at entryKey, file fsevents.File) error {
	flags := 0
	if isDirFile(file) {
		flags = unix.AT_REMOVEDIR
	}
	// The kernel would take the last link from the real inode, which ends the watches on it.
	err := r.performIn(dir, at, prop{file: file, real: file.Gone, ends: true}, func() error { return unix.Unlinkat(dir.fd, at.name, flags) })
	if err == nil && file.Gone {
		r.c.nodes.noteRemoved(uint64(file.Ino), at)
	}
	return err
}

func (r *replay) rename(dir directory, from entryKey, e *fsevents.Event) error {
	path := e.To
	if len(path) == 0 {
		path = outside
	}
	newDir, err := r.openDir(path[:len(path)-1])
	if err != nil {
		return err
	}
	defer closeFD(newDir.fd)
	to, flags := entryKey{newDir.node, string(path[len(path)-1].Name)}, uint(0)
	// The kernel moves the entries that it looked up. A concurrent lookup must not give them a timeout.
	r.c.renamed.add(dentryID(from.dir, from.name))
	if e.Kind == fsevents.Exchanged || isDirFile(e.File) { // a directory may be moved back from there first
		r.c.renamed.add(dentryID(to.dir, to.name))
	}
	defer r.c.renamed.holdTarget(dentryID(to.dir, to.name))()
	if e.Kind == fsevents.Exchanged {
		flags = unix.RENAME_EXCHANGE
	}
	call := func() error {
		err := unix.Renameat2(dir.fd, from.name, newDir.fd, to.name, flags)
		if err == nil {
			r.noteMove(from, to)
		}
		if err == nil && e.Kind == fsevents.Exchanged {
			r.noteMove(to, from)
		} else if err == nil && e.Replaced.Gone {
			r.c.nodes.noteRemoved(uint64(e.Replaced.Ino), to)
		}
		return err
	}
	source := stagedName{dir: dir, name: from.name, prop: prop{file: e.File, ends: true}}
	target := stagedName{dir: newDir, name: to.name, prop: prop{file: e.Replaced, ends: true}}
	source.real, target.real = r.mayMove(e.File, e), e.Replaced.Gone
	if e.Kind == fsevents.Exchanged {
		target.real = r.mayMove(e.Replaced, e)
	}
	if source.real && isDirFile(e.File) && e.Kind == fsevents.Renamed {
		target.arriving = uint64(e.File.Ino)
	}
	return r.perform(call, source, target)
}

// mayMove reports whether a rename is replayed with the real inode. A directory must not leave the mount,
// and the path to a nested mount stays as it is.
func (r *replay) mayMove(file fsevents.File, e *fsevents.Event) bool {
	if !isDirFile(file) {
		return true
	}
	runUnisolated(r.c.scanNestedMounts)
	return len(e.Path) > 0 && len(e.To) > 0 && !r.c.holdsDir(file.Ino)
}

// noteMove records that the kernel has moved the entry that it was shown at from.
func (r *replay) noteMove(from, to entryKey) {
	if node, _ := r.c.stage.shownAt(from); node != 0 && node&aliasBit == 0 {
		r.c.nodes.setDentry(node, to)
	}
}

// onFile calls raise with an O_PATH descriptor of a file. If the real inode refuses, as a running program
// does, an alias still raises the event for the directory's watches.
func (r *replay) onFile(dir directory, at entryKey, p prop, raise func(fd int) error) error {
	file := p.file
	if file.Mode == 0 {
		file.Mode = meta.ModeRegular
	}
	use := func(real bool) error {
		return r.performIn(dir, at, prop{file: file, real: real}, func() error {
			// On a file that is mounted here from another file system, raise would have its real effect.
			fd, err := unix.Openat2(dir.fd, at.name, &unix.OpenHow{Flags: unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_XDEV})
			if err != nil {
				return err
			}
			defer closeFD(fd)
			if _, asked := r.c.stage.shownAt(at); !asked {
				if ino, _ := inodeOf(fd); !real || ino != file.Ino {
					return errCachedEntry
				}
				r.c.stage.noteMode(uint64(file.Ino), file.Mode)
			}
			return raise(fd)
		})
	}
	if p.real {
		err := use(true)
		if err == nil {
			return nil
		}
		if isRefused(err) {
			r.warnIfWatched(gapInode, r.event.Path, file.Ino)
		}
	}
	return use(false)
}

// writable returns the prop for a file that is opened for writing. A program could not be started
// meanwhile, so its real inode is used only if that is watched.
func (r *replay) writable(file fsevents.File) prop {
	isProgram := (file.Mode|r.c.viewOf(file.Ino).access.mode)&0o111 != 0
	return prop{file: file, real: !isProgram || r.mayBeWatched(file.Ino)}
}

// withAttributes returns the prop for raiseAttrib. An ordinary user can remove extended attributes only from
// regular files and directories, so a regular alias stands in for a symbolic link, a pipe or a socket.
func withAttributes(file fsevents.File) prop {
	if os.Geteuid() == 0 || isDirFile(file) || file.Mode&meta.ModeType == meta.ModeRegular {
		return prop{file: file, real: true}
	}
	return prop{file: fsevents.File{Ino: file.Ino, Mode: meta.ModeRegular}}
}

func fdPath(fd int) string { return "/proc/thread-self/fd/" + strconv.Itoa(fd) }

// raiseAttrib raises IN_ATTRIB. Unlike the reply to a SETATTR, that to a REMOVEXATTR has no attributes for the kernel to apply.
func raiseAttrib(fd int) error {
	if os.Geteuid() == 0 {
		return unix.Removexattr(fdPath(fd), "trusted.agentdrive") // symbolic links have no user attributes
	}
	return unix.Removexattr(fdPath(fd), "user.agentdrive")
}

// raiseModify raises IN_MODIFY.
func raiseModify(fd int) error {
	return unix.UtimesNanoAt(unix.AT_FDCWD, fdPath(fd), []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Sec: 1}}, 0)
}

// raiseWrite raises IN_MODIFY and IN_CLOSE_WRITE.
func raiseWrite(fd int) error {
	return openForWriting(fd, func(fd int) error { return unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, 1) })
}

// raiseClose raises IN_CLOSE_WRITE.
func raiseClose(fd int) error { return openForWriting(fd, func(int) error { return nil }) }

func openForWriting(path int, use func(fd int) error) error {
	fd, err := unix.Open(fdPath(path), unix.O_WRONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return errors.Join(use(fd), unix.Close(fd))
}
