//go:build linux

package kernel

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/fuseclient/internal/replay"
	"agentdrive/metaserver/meta"
)

// cachedEntries implements replay.Entries.
type cachedEntries struct{ c *conn }

func keyOf(at replay.Entry) entryKey { return entryKey{at.Dir, at.Name} }

func (k cachedEntries) ID(at replay.Entry) uint64              { return keyOf(at).id() }
func (k cachedEntries) NodeAt(at replay.Entry) uint64          { return k.c.nodes.entryAt(k.ID(at)) }
func (k cachedEntries) Nodes() []uint64                        { return k.c.nodes.ids() }
func (k cachedEntries) Dirs() ([]uint64, <-chan struct{})      { return k.c.nodes.followDirs() }
func (k cachedEntries) NoteRemoved(id uint64, at replay.Entry) { k.c.nodes.noteRemoved(id, keyOf(at)) }

func (k cachedEntries) Node(id uint64) replay.Node {
	n := k.c.nodes.get(id)
	return replay.Node{
		Known: n.lookups > 0, Dir: n.dir, Open: n.opens > 0, MultiLink: n.view.multiLink, Mode: n.view.access.mode,
		Parent: n.parent, Entry: n.dentry, Removed: n.removed,
	}
}

func (k cachedEntries) NoteMoved(id, parent, entry uint64) {
	k.c.nodes.modify(id, func(n *node) { n.dentry, n.parent, n.removed = entry, parent, false })
}

func (k cachedEntries) Drop(at replay.Entry) {
	isolated.Outside(func() { k.c.notify(invalEntryMessage(at.Dir, at.Name), unix.ENOTDIR) })
}

func (k cachedEntries) Expire(at replay.Entry, occupant uint64) (exists bool) {
	if hasExpire {
		isolated.Outside(func() { exists = k.c.notify(expireEntryMessage(at.Dir, at.Name), unix.ENOTDIR) })
		return exists
	}
	if n := k.c.nodes.get(occupant); n.dir || n.opens > 0 || k.c.heldAt(keyOf(at)) != nil {
		return true
	}
	k.Drop(at)
	return false
}

func (k cachedEntries) BeginRename(moved []replay.Entry, target replay.Entry) (end func()) {
	for _, at := range moved {
		k.c.renamed.add(k.ID(at))
	}
	return k.c.renamed.holdTarget(k.ID(target))
}

// entryUsers implements replay.Users.
type entryUsers struct{ c *conn }

func (u entryUsers) ScanMounts()                       { isolated.Outside(u.c.scanNestedMounts) }
func (u entryUsers) HeldAt(at replay.Entry) *meta.Attr { return u.c.heldAt(keyOf(at)) }
func (u entryUsers) HoldsDir(dir meta.Ino) bool        { return u.c.holdsDir(dir) }
func (u entryUsers) BeginEvent() (end func())          { return u.c.events.order.beginEvent() }
func (u entryUsers) RefreshWorkDirs(below meta.Ino)    { u.c.Moved(below) }

func (u entryUsers) Observe(id uint64, at replay.Entry) (usedSince func() bool) {
	dentry, nextUse := keyOf(at).id(), u.c.nodes.nextUse()
	return func() (asked bool) {
		u.c.mu.Lock()
		for _, req := range u.c.calls {
			asked = asked || req.dentry == dentry || req.node == id && req.op == opOpen
		}
		u.c.mu.Unlock()
		return asked || u.c.nodes.get(id).lastUse >= nextUse
	}
}

func (u entryUsers) IsOpening(id uint64) bool {
	n := u.c.nodes.get(id)
	finder := caller(n.finder)
	opening := func() bool { return !u.c.events.order.isWaiting(n.finder) && finder.mayBeOpening() }
	return n.foundAt.within(applyTime) && !finder.awaitWhile(opening, time.Now().Add(listingWait))
}

func (u entryUsers) IsDirInUse(dir meta.Ino) bool {
	return u.c.nodes.hasOpenBelow(uint64(dir), u.c.openDirs.nodes()) || u.c.holdsDir(dir) || u.hasWorkDirBelow(dir)
}

func (u entryUsers) hasWorkDirBelow(dir meta.Ino) bool {
	var dirs []*workDir
	isolated.Outside(func() { dirs = workDirs(u.c.self.dev) })
	return slices.ContainsFunc(dirs, func(w *workDir) bool {
		fd, err := unix.Open(w.users[0].path("cwd"), isolated.DirPath, 0)
		if err != nil {
			return false
		}
		top, ancestors, _ := climbToRoot(fd) // as far as it got
		isolated.Close(top)
		return slices.Contains(ancestors, dir)
	})
}
