//go:build linux

package replay

import (
	"context"
	"errors"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/fuseclient/internal/watchers"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// batch repeats changes of other mounts as system calls, for which the kernel raises the inotify events.
// It runs on the thread of Config.OnThread, and the stage answers its requests.
//
// For example, another mount has removed src/a.ts. The replay opens src, sets the stage so that a.ts
// refers to the old inode, and calls unlink. The kernel raises IN_DELETE on src, and IN_DELETE_SELF on the file.
type batch struct {
	*Replayer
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

// replayEvents raises the events, and returns separately those that it could not raise. That happens
// if the kernel's entries already show later changes.
func (r *Replayer) replayEvents(ctx context.Context, events []fsevents.Event) (done, failed []fsevents.Event, err error) {
	watched := sync.OnceValue(func() (inodes watchers.Masks) {
		isolated.Outside(func() { inodes = r.Watches.Watches().Reread() })
		return inodes
	})
	r.stage.reset()
	err = r.OnThread(func(root int) {
		b := &batch{Replayer: r, root: directory{root, rootNode}, watched: watched, last: directory{fd: -1}}
		defer b.leaveDir()
		r.newDirs.beginBatch()
		for i := range events {
			e := &events[i]
			r.newDirs.awaitWatch(e.Path)
			r.newDirs.awaitWatch(e.To)
			if r.concernsKernel(e) && ctx.Err() == nil {
				end := r.Users.BeginEvent()
				raised := b.raise(e)
				end()
				if !raised {
					failed = append(failed, *e)
					continue
				}
				r.newDirs.noteRaised(e)
			}
			done = append(done, *e)
		}
		if len(b.unwatched) > 0 {
			go r.warnIfFoundWatched(b.unwatched)
		}
		if b.movedBack { // a working directory may now have a name that a later change has ended
			r.Users.RefreshWorkDirs(0)
		}
	})
	return done, failed, err
}

// concernsKernel reports whether the kernel has an inode on which an event could be watched.
func (r *Replayer) concernsKernel(e *fsevents.Event) bool {
	inKnownDir := func(p fsevents.Path) bool { return len(p) > 0 && r.knows(r.parentOf(p)) }
	return !e.Own && (inKnownDir(e.Path) || inKnownDir(e.To) || r.knows(e.File.Ino) || r.knows(e.Replaced.Ino))
}

// knows reports whether the kernel has an inode.
func (r *Replayer) knows(ino meta.Ino) bool {
	return ino == r.Root() || r.Entries.Node(uint64(ino)).Known
}

// raise replays one change, and reports whether it succeeded.
func (b *batch) raise(e *fsevents.Event) bool {
	b.event = e
	if e.File.Ino == b.Root() {
		if isRefused(raiseAttrib(b.root.fd)) {
			b.warnIfWatched(gapInode, nil, e.File.Ino)
		}
		return true
	}
	path := e.Path
	if len(path) == 0 {
		path = outside
	}
	dir, err := b.enterDir(path[:len(path)-1])
	if err != nil {
		return b.settleFailure(e, err)
	}
	at := Entry{dir.node, string(path[len(path)-1].Name)}
	switch e.Kind {
	case fsevents.Created, fsevents.Linked:
		err = b.create(dir, at, e)
	case fsevents.Removed:
		err = b.remove(dir, at, e.File)
	case fsevents.Renamed, fsevents.Exchanged:
		err = b.rename(dir, at, e)
		if len(e.Path) == 0 || len(e.To) == 0 {
			defer b.forgetOutside()
		}
	case fsevents.Written:
		err = b.write(dir, at, e.File)
	case fsevents.Closed:
		err = b.close(dir, at, e.File)
	case fsevents.AttrsSet:
		err = b.onFile(dir, at, withAttributes(e.File), raiseAttrib)
	}
	if err != nil {
		if len(e.Path) > 0 { // otherwise the event would show the name of outside
			_ = raiseAttrib(dir.fd) // most programs then read the directory again
		}
		return b.settleFailure(e, err)
	}
	switch {
	case e.Kind == fsevents.Linked, e.Kind == fsevents.Removed && !e.File.Gone: // the link count has changed
		b.onInodeAlone(prop{file: e.File, real: true}, raiseAttrib)
	case e.Kind == fsevents.Renamed && !e.Replaced.Gone:
		b.onInodeAlone(prop{file: e.Replaced, real: true}, raiseAttrib)
	}
	return true
}

// settleFailure does what is possible for a change that another attempt could not replay either. It reports whether this is such a change.
func (b *batch) settleFailure(e *fsevents.Event, err error) bool {
	switch {
	case errors.Is(err, errInUse):
		b.raiseNearest(e)
	case isRefused(err):
		b.raiseInstead(e)
	case errors.Is(err, errMountPoint), errors.Is(err, unix.EBUSY) && !isDirFile(e.File): // the kernel may notice the mount first
		path := e.Path
		if len(e.To) > 0 { // a rename onto the mount point
			path = e.To
		}
		isolated.Outside(func() { b.Gaps.Warn(gapMountPoint, path) })
	default:
		return false
	}
	return true
}

func (b *batch) mayBeWatched(ino meta.Ino) bool {
	return b.watched() == nil && b.knows(ino) || b.watched()[uint64(ino)] != 0
}

// awaitsClose reports whether a watch on an inode is known to ask for IN_CLOSE_WRITE.
func (b *batch) awaitsClose(ino meta.Ino) bool {
	return b.knows(ino) && b.watched()[uint64(ino)]&unix.IN_CLOSE_WRITE != 0
}

// onInodeAlone raises an event for the watches on a file itself, and for no directory.
func (b *batch) onInodeAlone(p prop, raise func(fd int) error) {
	if !p.real || isDirFile(p.file) || !b.knows(p.file.Ino) {
		return
	}
	b.atOutside(func(dir directory, at Entry) error { return b.onFile(dir, at, p, raise) })
}

// atOutside makes a call on a name in a directory that nobody watches. It closes the directory of enterDir.
func (b *batch) atOutside(call func(dir directory, at Entry) error) {
	if dir, err := b.enterDir(outside[:1]); err == nil {
		_ = call(dir, Entry{dir.node, string(outside[1].Name)}) // the directories have their events
		b.forgetOutside()
	}
}

// forgetOutside drops the entries below outside. The kernel raises no IN_DELETE_SELF while an inode has another entry.
func (b *batch) forgetOutside() {
	b.leaveDir()
	b.Entries.Drop(Entry{rootNode, string(outside[0].Name)})
}

func (b *batch) performIn(dir directory, at Entry, p prop, call func() error) error {
	return b.perform(call, stagedName{dir: dir, name: at.Name, prop: p})
}

func isDirFile(f fsevents.File) bool { return f.Mode&meta.ModeType == meta.ModeDir }

func (b *batch) create(dir directory, at Entry, e *fsevents.Event) error {
	if n := b.Entries.Node(uint64(e.File.Ino)); n.Dir && n.Entry == 0 { // from an earlier daemon, which knew its name
		b.Entries.NoteMoved(uint64(e.File.Ino), at.Dir, b.Entries.ID(at))
	}
	err := b.performIn(dir, at, prop{}, func() error {
		if isDirFile(e.File) {
			return unix.Mkdirat(dir.fd, at.Name, 0o777)
		}
		return unix.Mknodat(dir.fd, at.Name, unix.S_IFREG|0o666, 0)
	})
	if err == nil && e.Kind == fsevents.Created && e.File.Mode&meta.ModeType == meta.ModeRegular && !e.File.Open {
		err = b.onFile(dir, at, b.writable(e.File), raiseClose)
	}
	return err
}

// write raises IN_MODIFY, and IN_CLOSE_WRITE unless the writer has the file open. Without opening a
// file, only a SETATTR raises IN_MODIFY. The kernel would apply its reply, so that goes to an alias.
// The real inode can get IN_MODIFY only together with IN_CLOSE_WRITE. Where a watch would see that early close, it gets IN_ATTRIB instead.
func (b *batch) write(dir directory, at Entry, file fsevents.File) error {
	if !file.Open || b.isOpenHere(file) && !b.defersModify(dir, file) {
		return b.onFile(dir, at, b.writable(file), raiseWrite)
	}
	var err error = errInUse
	if !b.isOpenHere(file) {
		err = b.onFile(dir, at, prop{file: file}, raiseModify)
	}
	if errors.Is(err, errInUse) {
		err = b.onFile(dir, at, withAttributes(file), raiseAttrib)
	}
	if err != nil {
		return err
	}
	if b.awaitsClose(file.Ino) {
		b.onInodeAlone(withAttributes(file), raiseAttrib)
	} else {
		b.onInodeAlone(b.writable(file), raiseWrite)
	}
	return nil
}

// defersModify reports whether some watch gets the IN_MODIFY of a file only when the writer closes the file.
func (b *batch) defersModify(dir directory, file fsevents.File) bool {
	return b.awaitsClose(file.Ino) || b.isOpenHere(file) && b.awaitsClose(b.inoOf(dir))
}

// close raises IN_CLOSE_WRITE for a file whose writes have been replayed.
func (b *batch) close(dir directory, at Entry, file fsevents.File) error {
	if b.defersModify(dir, file) {
		return b.onFile(dir, at, b.writable(file), raiseWrite)
	}
	return b.onFile(dir, at, b.writable(file), raiseClose)
}

// isOpenHere reports whether a program has the file open.
func (b *batch) isOpenHere(file fsevents.File) bool {
	return b.Entries.Node(uint64(file.Ino)).Open
}

func (b *batch) remove(dir directory, at Entry, file fsevents.File) error {
	flags := 0
	if isDirFile(file) {
		flags = unix.AT_REMOVEDIR
	}
	// The kernel would take the last link from the real inode, which ends the watches on it.
	err := b.performIn(dir, at, prop{file: file, real: file.Gone, ends: true}, func() error { return unix.Unlinkat(dir.fd, at.Name, flags) })
	if err == nil && file.Gone {
		b.Entries.NoteRemoved(uint64(file.Ino), at)
	}
	return err
}

func (b *batch) rename(dir directory, from Entry, e *fsevents.Event) error {
	path := e.To
	if len(path) == 0 {
		path = outside
	}
	newDir, err := b.openDir(path[:len(path)-1])
	if err != nil {
		return err
	}
	defer isolated.Close(newDir.fd)
	to, flags := Entry{newDir.node, string(path[len(path)-1].Name)}, uint(0)
	moved := []Entry{from}
	if e.Kind == fsevents.Exchanged || isDirFile(e.File) { // a directory may be moved back from there first
		moved = append(moved, to)
	}
	defer b.Entries.BeginRename(moved, to)()
	if e.Kind == fsevents.Exchanged {
		flags = unix.RENAME_EXCHANGE
	}
	call := func() error {
		err := unix.Renameat2(dir.fd, from.Name, newDir.fd, to.Name, flags)
		if err == nil {
			b.noteMove(from, to)
		}
		if err == nil && e.Kind == fsevents.Exchanged {
			b.noteMove(to, from)
		} else if err == nil && e.Replaced.Gone {
			b.Entries.NoteRemoved(uint64(e.Replaced.Ino), to)
		}
		return err
	}
	source := stagedName{dir: dir, name: from.Name, prop: prop{file: e.File, ends: true}}
	target := stagedName{dir: newDir, name: to.Name, prop: prop{file: e.Replaced, ends: true}}
	source.real, target.real = b.mayMove(e.File, e), e.Replaced.Gone
	if e.Kind == fsevents.Exchanged {
		target.real = b.mayMove(e.Replaced, e)
	}
	if source.real && isDirFile(e.File) && e.Kind == fsevents.Renamed {
		target.arriving = uint64(e.File.Ino)
	}
	return b.perform(call, source, target)
}

// mayMove reports whether a rename is replayed with the real inode. A directory must not leave the mount,
// and the path to a nested mount stays as it is.
func (b *batch) mayMove(file fsevents.File, e *fsevents.Event) bool {
	if !isDirFile(file) {
		return true
	}
	b.Users.ScanMounts()
	return len(e.Path) > 0 && len(e.To) > 0 && !b.Users.HoldsDir(file.Ino)
}

// noteMove records that the kernel has moved the entry that it was shown at from.
func (b *batch) noteMove(from, to Entry) {
	if node, _ := b.stage.shownAt(from); node != 0 && node&AliasBit == 0 {
		b.Entries.NoteMoved(node, to.Dir, b.Entries.ID(to))
	}
}

// onFile calls raise with an O_PATH descriptor of a file. If the real inode refuses, as a running program
// does, an alias still raises the event for the directory's watches.
func (b *batch) onFile(dir directory, at Entry, p prop, raise func(fd int) error) error {
	file := p.file
	if file.Mode == 0 {
		file.Mode = meta.ModeRegular
	}
	use := func(real bool) error {
		return b.performIn(dir, at, prop{file: file, real: real}, func() error {
			// On a file that is mounted here from another file system, raise would have its real effect.
			fd, err := unix.Openat2(dir.fd, at.Name, &unix.OpenHow{Flags: unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_XDEV})
			if err != nil {
				return err
			}
			defer isolated.Close(fd)
			if _, asked := b.stage.shownAt(at); !asked {
				if ino, _ := isolated.InodeOf(fd); !real || ino != file.Ino {
					return ErrCachedEntry
				}
				b.stage.NoteMode(uint64(file.Ino), file.Mode)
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
			b.warnIfWatched(gapInode, b.event.Path, file.Ino)
		}
	}
	return use(false)
}

// writable returns the prop for a file that is opened for writing. A program could not be started
// meanwhile, so its real inode is used only if that is watched.
func (b *batch) writable(file fsevents.File) prop {
	isProgram := (file.Mode|b.Entries.Node(uint64(file.Ino)).Mode)&0o111 != 0
	return prop{file: file, real: !isProgram || b.mayBeWatched(file.Ino)}
}

// withAttributes returns the prop for raiseAttrib. An ordinary user can remove extended attributes only from
// regular files and directories, so a regular alias stands in for a symbolic link, a pipe or a socket.
func withAttributes(file fsevents.File) prop {
	if os.Geteuid() == 0 || isDirFile(file) || file.Mode&meta.ModeType == meta.ModeRegular {
		return prop{file: file, real: true}
	}
	return prop{file: fsevents.File{Ino: file.Ino, Mode: meta.ModeRegular}}
}

// raiseAttrib raises IN_ATTRIB. Unlike the reply to a SETATTR, that to a REMOVEXATTR has no attributes for the kernel to apply.
func raiseAttrib(fd int) error {
	if os.Geteuid() == 0 {
		return unix.Removexattr(isolated.FDPath(fd), "trusted.agentdrive") // symbolic links have no user attributes
	}
	return unix.Removexattr(isolated.FDPath(fd), "user.agentdrive")
}

// raiseModify raises IN_MODIFY.
func raiseModify(fd int) error {
	return unix.UtimesNanoAt(unix.AT_FDCWD, isolated.FDPath(fd), []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Sec: 1}}, 0)
}

// raiseWrite raises IN_MODIFY and IN_CLOSE_WRITE.
func raiseWrite(fd int) error {
	return openForWriting(fd, func(fd int) error { return unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, 1) })
}

// raiseClose raises IN_CLOSE_WRITE.
func raiseClose(fd int) error { return openForWriting(fd, func(int) error { return nil }) }

func openForWriting(path int, use func(fd int) error) error {
	fd, err := unix.Open(isolated.FDPath(path), unix.O_WRONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return errors.Join(use(fd), unix.Close(fd))
}
