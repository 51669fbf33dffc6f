//go:build linux

package kernel

import (
	"errors"
	"syscall"
	"time"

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
	node, dentry uint64
	nextUse      uint64 // nodeTable.nextUse at that time
}

// isStillUnused reports whether no program has asked for the entry since.
func (u unusedEntry) isStillUnused(c *conn) bool {
	asked := false
	c.mu.Lock()
	for _, req := range c.calls {
		asked = asked || req.dentry == u.dentry || req.node == u.node && req.op == opOpen
	}
	c.mu.Unlock()
	return !asked && c.nodes.get(u.node).lastUse < u.nextUse
}

// mayBeShown reports whether the stage can show the prop without disturbing a program.
func (p prop) mayBeShown(c *conn, at entryKey) bool {
	if p.disturbsMount(c, at) || p.displaces.node != 0 && !p.displaces.isStillUnused(c) {
		return false
	}
	there := c.nodes.entryAt(at.id())
	return there == p.displaces.node || !p.contradicts(there, c.nodes.get(there))
}

// disturbsMount reports whether the prop would drop, replace or move an entry on the path to a nested mount, or let the call do so.
func (p prop) disturbsMount(c *conn, at entryKey) bool {
	if held := c.heldAt(at); held != nil && (!p.real || p.ends || p.file.Ino != held.Ino || (p.file.Mode^held.Mode)&meta.ModeType != 0) {
		return true
	}
	n := c.nodes.get(uint64(p.file.Ino))
	return p.real && n.dir && n.dentry != 0 && n.dentry != at.id() && c.holdsDir(p.file.Ino)
}

// contradicts reports whether the prop would displace the entry of a node, other than the change itself has.
func (p prop) contradicts(id uint64, n node) bool {
	if id == 0 || n.removed {
		return false
	}
	return id != uint64(p.file.Ino) || !p.real && (n.dir || !p.ends)
}

// keepsEntryBeside reports whether a file's recorded entry matters more than a further one that the replay makes.
func (n *node) keepsEntryBeside(at entryKey) bool { return n.opens > 0 || at.dir&aliasBit != 0 }

// occupant returns the node that the kernel may have at a name, or 0. The table has only one
// name for each node, and none for those of an earlier daemon.
func (r *replay) occupant(at entryKey) uint64 {
	if id := r.c.nodes.entryAt(at.id()); id != 0 {
		return id
	}
	id := uint64(r.event.File.Ino)
	if n := r.c.nodes.get(id); n.opens > 0 && (n.view.multiLink || n.dentry == 0) && at.dir&aliasBit == 0 {
		return id
	}
	return 0
}

// checkUnused fails if a program uses the entry of a node.
func (r *replay) checkUnused(id uint64, at entryKey) (unusedEntry, error) {
	unused := unusedEntry{id, at.id(), r.c.nodes.nextUse()}
	n := r.c.nodes.get(id)
	if !r.invalidate(at) && !n.dir { // each further use needs a LOOKUP, which the stage notices
		return unused, nil
	}
	finder := caller(n.finder)
	opening := func() bool { return !r.c.eventOrder.isWaiting(n.finder) && finder.mayBeOpening() }
	if n.opens > 0 || n.foundAt.within(applyTime) && !finder.awaitWhile(opening, time.Now().Add(listingWait)) {
		return unused, errInUse
	}
	if err := r.checkNotMountPoint(at); err != nil {
		return unused, err
	}
	if n.dir && r.isDirInUse(meta.Ino(id)) {
		return unused, errInUse
	}
	return unused, nil
}

// checkNotMountPoint fails if something is mounted on the file at a name.
func (r *replay) checkNotMountPoint(at entryKey) error {
	runUnisolated(r.c.scanNestedMounts)
	if held := r.c.holds.find(at.dir, at.name); held != nil && !held.IsDir() {
		return errMountPoint
	}
	return nil
}

// isDirInUse reports whether a directory is on the path of an open file, a mount or a working directory.
func (r *replay) isDirInUse(dir meta.Ino) bool {
	return r.c.nodes.hasOpenBelow(uint64(dir), r.c.openDirs.nodes()) || r.c.holdsDir(dir) || r.isWorkDir(dir)
}

// raiseNearest stands in for a change that an entry in use has prevented. That name gets IN_ATTRIB. The other
// name of a rename, and a file that has lost its last name, get their usual events.
func (r *replay) raiseNearest(e *fsevents.Event) {
	if e.Kind == fsevents.Renamed && len(e.Path) > 0 && len(e.To) > 0 {
		r.raise(&fsevents.Event{Kind: e.Kind, Path: e.Path, File: fsevents.File{Mode: e.File.Mode}})
		r.raise(&fsevents.Event{Kind: e.Kind, To: e.To, File: e.File, Replaced: e.Replaced})
		return
	}
	if isDirFile(e.File) && (e.Kind == fsevents.Created || len(e.To) > 0) {
		r.c.newDirs.unannounced[e.File.Ino] = true
	}
	r.raiseInPlace(e.Path)
	r.raiseInPlace(e.To)
	lost := e.Replaced
	if e.Kind == fsevents.Removed {
		lost = e.File
	}
	if lost.Gone && !isDirFile(lost) && r.c.knows(lost.Ino) {
		r.atOutside(func(dir directory, at entryKey) error { return r.remove(dir, at, lost) })
	}
}

// raiseInPlace raises IN_ATTRIB on whatever the kernel has at a path, which may be empty.
func (r *replay) raiseInPlace(path fsevents.Path) {
	if len(path) == 0 {
		return
	}
	r.warnIfWatched(gapInUse, path, r.c.parentOf(path))
	dir, err := r.enterDir(path[:len(path)-1])
	if err != nil {
		return
	}
	at := entryKey{dir.node, string(path[len(path)-1].Name)}
	ino := meta.Ino(r.occupant(at))
	file := fsevents.File{Ino: ino, Mode: r.c.viewOf(ino).access.mode}
	if r.c.nodes.isDir(uint64(ino)) { // the mode may be unknown, and another type would drop the entry
		file.Mode |= meta.ModeDir
	}
	if r.onFile(dir, at, prop{file: file, real: true}, raiseAttrib) != nil {
		_ = raiseAttrib(dir.fd) // the warning covers a failure
	}
}
