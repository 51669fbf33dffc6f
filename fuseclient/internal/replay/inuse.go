//go:build linux

package replay

import (
	"errors"
	"syscall"

	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// A program may reach a new file before its creation is replayed. The kernel then has an entry that is in the replay's
// way. If the kernel dropped or moved that entry, the program's paths in /proc and from getcwd would be wrong.
// So an entry that is in use stays, and the replay raises the nearest events that are possible with the entry in place.

// errInUse refuses to displace an entry. It is the only error of a LOOKUP after which all kernels keep the entry.
const errInUse = syscall.ENOMEM

// errMountPoint refuses to hide a file that something is mounted on.
var errMountPoint = errors.New("the file is a mount point")

// unusedEntry records that no program was using an entry. The zero value is no entry.
type unusedEntry struct {
	node      uint64
	usedSince func() bool
}

// mayBeShown reports whether the stage can show the prop without disturbing a program.
func (p prop) mayBeShown(entries Entries, users Users, at Entry) bool {
	if p.disturbsMount(entries, users, at) || p.displaces.node != 0 && p.displaces.usedSince() {
		return false
	}
	there := entries.NodeAt(at)
	return there == p.displaces.node || !p.contradicts(there, entries.Node(there))
}

// disturbsMount reports whether the prop would drop, replace or move an entry on the path to a nested mount, or let the call do so.
func (p prop) disturbsMount(entries Entries, users Users, at Entry) bool {
	if held := users.HeldAt(at); held != nil && (!p.real || p.ends || p.file.Ino != held.Ino || (p.file.Mode^held.Mode)&meta.ModeType != 0) {
		return true
	}
	n := entries.Node(uint64(p.file.Ino))
	return p.real && n.Dir && n.Entry != 0 && n.Entry != entries.ID(at) && users.HoldsDir(p.file.Ino)
}

// contradicts reports whether the prop would displace the entry of a node, other than the change itself has.
func (p prop) contradicts(id uint64, n Node) bool {
	if id == 0 || n.Removed {
		return false
	}
	return id != uint64(p.file.Ino) || !p.real && (n.Dir || !p.ends)
}

// occupant returns the node that the kernel may have at a name, or 0. The table has only one
// name for each node, and none for those of an earlier daemon.
func (b *batch) occupant(at Entry) uint64 {
	if id := b.Entries.NodeAt(at); id != 0 {
		return id
	}
	id := uint64(b.event.File.Ino)
	if n := b.Entries.Node(id); n.Open && (n.MultiLink || n.Entry == 0) && at.Dir&AliasBit == 0 {
		return id
	}
	return 0
}

// invalidate is Entries.Expire for whatever is at a name.
func (b *batch) invalidate(at Entry) (exists bool) { return b.Entries.Expire(at, b.occupant(at)) }

func (r *Replayer) isDirInUse(dir meta.Ino) bool {
	r.stage.set(nil) // the search for working directories must find no prop
	return r.Users.IsDirInUse(dir)
}

// checkUnused fails if a program uses the entry of a node.
func (b *batch) checkUnused(id uint64, at Entry) (unusedEntry, error) {
	unused := unusedEntry{id, b.Users.Observe(id, at)}
	n := b.Entries.Node(id)
	if !b.invalidate(at) && !n.Dir { // each further use needs a LOOKUP, which the stage notices
		return unused, nil
	}
	if n.Open || b.Users.IsOpening(id) {
		return unused, errInUse
	}
	if err := b.checkNotMountPoint(at); err != nil {
		return unused, err
	}
	if n.Dir && b.isDirInUse(meta.Ino(id)) {
		return unused, errInUse
	}
	return unused, nil
}

// checkNotMountPoint fails if something is mounted on the file at a name.
func (b *batch) checkNotMountPoint(at Entry) error {
	b.Users.ScanMounts()
	if held := b.Users.HeldAt(at); held != nil && !held.IsDir() {
		return errMountPoint
	}
	return nil
}

// raiseNearest stands in for a change that an entry in use has prevented. That name gets IN_ATTRIB. The other
// name of a rename, and a file that has lost its last name, get their usual events.
func (b *batch) raiseNearest(e *fsevents.Event) {
	if e.Kind == fsevents.Renamed && len(e.Path) > 0 && len(e.To) > 0 {
		b.raise(&fsevents.Event{Kind: e.Kind, Path: e.Path, File: fsevents.File{Mode: e.File.Mode}})
		b.raise(&fsevents.Event{Kind: e.Kind, To: e.To, File: e.File, Replaced: e.Replaced})
		return
	}
	if isDirFile(e.File) && (e.Kind == fsevents.Created || len(e.To) > 0) {
		b.newDirs.unannounced[e.File.Ino] = true
	}
	b.raiseInPlace(e.Path)
	b.raiseInPlace(e.To)
	lost := e.Replaced
	if e.Kind == fsevents.Removed {
		lost = e.File
	}
	if lost.Gone && !isDirFile(lost) && b.knows(lost.Ino) {
		b.atOutside(func(dir directory, at Entry) error { return b.remove(dir, at, lost) })
	}
}

// raiseInPlace raises IN_ATTRIB on whatever the kernel has at a path, which may be empty.
func (b *batch) raiseInPlace(path fsevents.Path) {
	if len(path) == 0 {
		return
	}
	b.warnIfWatched(gapInUse, path, b.parentOf(path))
	dir, err := b.enterDir(path[:len(path)-1])
	if err != nil {
		return
	}
	at := Entry{dir.node, string(path[len(path)-1].Name)}
	ino := meta.Ino(b.occupant(at))
	file := fsevents.File{Ino: ino, Mode: b.Entries.Node(uint64(ino)).Mode}
	if b.Entries.Node(uint64(ino)).Dir { // the mode may be unknown, and another type would drop the entry
		file.Mode |= meta.ModeDir
	}
	if b.onFile(dir, at, prop{file: file, real: true}, raiseAttrib) != nil {
		_ = raiseAttrib(dir.fd) // the warning covers a failure
	}
}
