//go:build linux

package kernel

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Other file systems may be mounted inside this one. The kernel silently
// detaches such a nested mount, in all mount namespaces, when it drops an entry
// on the path to it: after INVAL_ENTRY, after a new epoch, or when a LOOKUP or
// listing fails to find the same inode. Later writes would then go to the
// directory underneath.
//
// So the entries on the path are held. While a Hold lasts they keep referring
// to the same directories, whatever other mounts do: LOOKUP is answered from
// the hold table, invalidations skip them, and listings give no inode for them.
// Epochs are not used either, and the Backend limits entry timeouts accordingly
// (core.LoneNames).

// Hold keeps the entries on the path to a directory in the kernel.
type Hold struct {
	c            *conn
	label        string
	path         []*heldEntry
	blocksEpochs bool // counted in holdTable.epochBlockers
	once         sync.Once
	released     chan struct{} // see Release
}

func newHold(c *conn, label string) *Hold {
	return &Hold{c: c, label: label, released: make(chan struct{})}
}

// Label returns the label passed to HoldAs.
func (h *Hold) Label() string { return h.label }

// heldEntry is an entry on the path of a Hold. Its fields, except attr, are
// guarded by holdTable.mu.
type heldEntry struct {
	key  entryKey
	attr meta.Attr // as of when it was first held; only the type is relied on
	refs int       // number of Holds that need it
}

// entryKey is a name in a directory.
type entryKey struct {
	dir  uint64 // node
	name string
}

func (k entryKey) id() uint64 { return dentryID(k.dir, k.name) }

// holdTable is a connection's table of held entries.
type holdTable struct {
	lock            chan struct{} // a cancellable mutex that guards backendNotified; receive to lock
	backendNotified bool          // the last LoneNames.On sent to the Backend
	nonEmpty        atomic.Bool   // names is not empty
	removals        atomic.Uint64 // counts this mount's removals and renames

	inherited []*Hold // from the previous daemon; constant once requests are served

	mu     sync.Mutex // guards the maps and their entries; a leaf
	names  map[entryKey]*heldEntry
	left   map[uint64]departure // by dentryID
	active map[*Hold]bool
	saved  *savedStore

	// epochMu guards epochBlockers. It is read-locked while an epoch is
	// started, which takes at most 250 ms, so nothing is mounted inside before
	// the last epoch has finished.
	epochMu       sync.RWMutex
	epochBlockers int // number of Holds that forbid new epochs
}

// heldEntryTimeout is the cache timeout of a held entry. It is short because
// Release does not wait for a reply that is being applied.
const heldEntryTimeout = time.Second

// maxCacheTimeout is the longest timeout that the Backend issues (C3).
const maxCacheTimeout = 10 * time.Second

func newHolds() *holdTable {
	h := &holdTable{lock: make(chan struct{}, 1), names: map[entryKey]*heldEntry{}, left: map[uint64]departure{}, active: map[*Hold]bool{}}
	h.lock <- struct{}{}
	return h
}

// Hold keeps the directory dir and its ancestors in place, because something is
// about to be mounted on it. names is its path from the root, and the kernel
// must know the directory. The caller must look the path up again before it
// mounts, because Hold drops the kernel's cached entries. Hold fails with
// errs.Stale if the path leads to another directory; dir 0 accepts any.
func (m *Mount) Hold(ctx context.Context, names []string, dir meta.Ino) (*Hold, error) {
	return m.HoldAs(ctx, "", names, dir)
}

// HoldAs is Hold with a label by which the next daemon recognises it.
func (m *Mount) HoldAs(ctx context.Context, label string, names []string, dir meta.Ino) (*Hold, error) {
	const op = "kernel.hold"
	c := m.conn
	select {
	case <-c.holds.lock:
	case <-ctx.Done():
		return nil, errs.E(op, errs.Timeout, "another mount inside this one", ctx.Err())
	}
	defer func() { c.holds.lock <- struct{}{} }()
	if c.isDead() {
		return nil, errs.E(op, errs.Expired, "the mount has ended", nil)
	}
	h := newHold(c, label)
	call := NewCall(ctx.Done(), 0)
	err := h.holdPath(call, names, dir)
	if err == nil {
		c.holds.backendNotified = true
		err = c.backend.Do(call, core.LoneNames{On: true}).Err
	}
	if err != nil {
		h.unholdPath()
		c.syncLoneNames()
		return nil, err
	}
	h.activate()
	return h, nil
}

// holdExisting is Hold for a nested mount that exists already. It does not wait
// for holdTable.lock, because an invalidation may be waiting for it.
func (c *conn) holdExisting(call *Call, names []string) (*Hold, error) {
	h := newHold(c, "")
	if err := h.holdPath(call, names, 0); err != nil {
		h.unholdPath()
		return nil, err
	}
	h.activate()
	c.goNotify(c.lockAndSyncLoneNames)
	return h, nil
}

func (c *conn) lockAndSyncLoneNames() {
	select {
	case <-c.holds.lock:
		c.syncLoneNames()
		c.holds.lock <- struct{}{}
	case <-c.ended:
	}
}

// holdPath looks up the directories on a path and holds their entries.
func (h *Hold) holdPath(call *Call, names []string, dir meta.Ino) error {
	const op = "kernel.hold"
	at := h.c.root()
	for _, name := range names {
		x, err := h.c.holdEntry(call, entryKey{h.c.node(at), name})
		if err != nil {
			return err
		}
		h.path, at = append(h.path, x), x.attr.Ino
	}
	if at != dir && dir != 0 || len(names) == 0 {
		return errs.E(op, errs.Stale, "/"+strings.Join(names, "/")+" is another directory now", nil)
	}
	return nil
}

// holdEntry looks a name up and holds it. It starts over if this mount may have removed the name meanwhile.
func (c *conn) holdEntry(call *Call, at entryKey) (*heldEntry, error) {
	for {
		removals, attr := c.holds.removals.Load(), c.holds.find(at.dir, at.name)
		if attr == nil {
			a := c.backend.Do(call, &meta.Lookup{Parent: c.ino(at.dir), Name: at.name})
			if a.Err != nil {
				return nil, a.Err
			}
			r, ok := a.Result.(*meta.EntryResult)
			if !ok {
				return nil, errs.E("kernel.hold", errs.IO, "backend answered with another type of result", nil)
			}
			attr = &r.Attr
			c.backend.Forget(attr.Ino, 1) // the kernel has references of its own
		}
		if x := c.holds.addUnlessRemoved(at, *attr, removals); x != nil {
			return x, nil
		}
	}
}

// Release ends the Hold, so that its entries follow the drive again. The
// returned channel is closed once the kernel has expired them.
func (h *Hold) Release() (done <-chan struct{}) {
	h.once.Do(func() {
		free := h.unholdPath()
		defer h.c.lockAndSyncLoneNames() // last, because an earlier call may take 10 s
		// Only expire the entries: they may be unchanged, and may be a
		// process's working directory.
		if !h.c.goNotify(func() {
			defer close(h.released)
			for _, s := range free {
				h.c.notify(expireEntryMessage(s.dir, s.name))
			}
		}) {
			close(h.released)
		}
	})
	return h.released
}

// unholdPath releases the Hold's entries and returns those that no other Hold
// needs.
func (h *Hold) unholdPath() (free []entryKey) {
	t := h.c.holds
	t.mu.Lock()
	for _, x := range h.path {
		if x.refs--; x.refs > 0 {
			continue
		}
		if t.names[x.key] == x {
			delete(t.names, x.key)
		}
		free = append(free, x.key)
	}
	t.nonEmpty.Store(len(t.names) > 0)
	h.path = nil
	delete(t.active, h)
	t.saveLocked()
	t.mu.Unlock()
	if h.blocksEpochs {
		t.epochMu.Lock()
		t.epochBlockers--
		t.epochMu.Unlock()
	}
	return free
}

// activate records the Hold and forbids new epochs from now on.
func (h *Hold) activate() {
	t := h.c.holds
	t.mu.Lock()
	t.active[h] = true
	t.saveLocked()
	t.mu.Unlock()
	t.epochMu.Lock()
	defer t.epochMu.Unlock()
	t.epochBlockers++
	h.blocksEpochs = true
}

// syncLoneNames tells the Backend whether there are nested mounts. The caller
// holds holdTable.lock.
func (c *conn) syncLoneNames() {
	for c.holds.backendNotified != c.holds.nonEmpty.Load() {
		c.holds.backendNotified = !c.holds.backendNotified
		a := c.backend.Do(nil, core.LoneNames{On: c.holds.backendNotified})
		if a.Err != nil && !errs.Is(a.Err, errs.Expired) {
			c.log.Warn("fuse: a mount inside this one makes others wait", "err", a.Err)
		}
	}
}

// epochsBlocked reports whether a Hold forbids new epochs.
func (t *holdTable) epochsBlocked() bool {
	if !t.beginEpoch() {
		return true
	}
	t.epochMu.RUnlock()
	return false
}

// beginEpoch read-locks epochMu and returns true, unless epochs are forbidden.
func (t *holdTable) beginEpoch() bool {
	t.epochMu.RLock()
	if t.epochBlockers > 0 {
		t.epochMu.RUnlock()
		return false
	}
	return true
}

func (t *holdTable) add(at entryKey, a meta.Attr) *heldEntry {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.addLocked(at, a)
}

// addUnlessRemoved is add, but returns nil if the count of removals has changed.
func (t *holdTable) addUnlessRemoved(at entryKey, a meta.Attr, removals uint64) *heldEntry {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.removals.Load() != removals {
		return nil
	}
	return t.addLocked(at, a)
}

func (t *holdTable) addLocked(at entryKey, a meta.Attr) *heldEntry {
	x := t.names[at]
	if x == nil {
		x = &heldEntry{key: at, attr: a}
		t.names[at] = x
		t.nonEmpty.Store(true)
	}
	x.refs++
	return x
}

// find returns the attributes of a held entry, or nil.
func (t *holdTable) find(dir uint64, name string) *meta.Attr {
	if !t.nonEmpty.Load() {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if x := t.names[entryKey{dir, name}]; x != nil {
		return &x.attr
	}
	return nil
}

// hasLabelled reports whether a caller of HoldAs holds exactly this path.
func (t *holdTable) hasLabelled(names []string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for h := range t.active {
		if h.label != "" && slices.EqualFunc(h.path, names, func(x *heldEntry, name string) bool { return x.key.name == name }) {
			return true
		}
	}
	return false
}

// inodes returns the inodes of the held entries.
func (t *holdTable) inodes() (inodes []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, x := range t.names {
		inodes = append(inodes, uint64(x.attr.Ino))
	}
	return inodes
}

// checkNotReplaced is called before the request's inode is opened for writing. A file with a mount on it keeps its
// name here after another mount has replaced or removed it, but what is written to it would be lost.
func (f *fileSystem) checkNotReplaced(h *fuse.InHeader) fuse.Status {
	ino := f.ino(h.NodeId)
	if holds := f.conn.holds; !holds.nonEmpty.Load() || !slices.Contains(holds.inodes(), uint64(ino)) {
		return fuse.OK
	}
	r, _, err := do[*meta.AttrResult](f, h, &meta.GetAttr{Ino: ino})
	if err == nil && r.Attr.Nlink == 0 {
		return fuse.Status(syscall.ESTALE)
	}
	return status(err)
}

// holdsDir reports whether a directory is on the kernel's path to a nested mount.
func (c *conn) holdsDir(dir meta.Ino) bool {
	return c.holds.nonEmpty.Load() && c.nodes.leadsTo(uint64(dir), c.holds.inodes())
}

// heldAt returns the attributes of what must stay at a name, or nil. After another mount's rename, a lookup
// of the new name moves a directory there with its nested mounts. So that path is held too, while the kernel has it.
func (c *conn) heldAt(at entryKey) *meta.Attr {
	if a := c.holds.find(at.dir, at.name); a != nil || !c.holds.nonEmpty.Load() {
		return a
	}
	dir := meta.Ino(cmp.Or(c.nodes.dirAt(at.id()), c.holds.dirThatLeft(at.id())))
	if dir == 0 || !c.holdsDir(dir) || c.nodes.get(uint64(dir)).removed {
		return nil
	}
	access := c.viewOf(dir).access
	return &meta.Attr{Ino: dir, Mode: access.mode | meta.ModeDir, UID: access.uid, GID: access.gid, Nlink: 1}
}

// departure is the move of a held directory away from a name. The name stays held for applyTime, because
// a LOOKUP of it may be under way, and its failure would drop the entry in its new place.
type departure struct {
	dir uint64
	at  coarseTime
}

// noteDepartures is called before the references of a reply are counted.
func (c *conn) noteDepartures(refs replyRefs) {
	t := c.holds
	for _, r := range refs.nodes {
		if !r.dir || r.dentry == 0 || !t.nonEmpty.Load() {
			continue
		}
		if from := c.nodes.get(r.node).dentry; from != 0 && from != r.dentry && c.holdsDir(meta.Ino(r.node)) {
			t.mu.Lock()
			maps.DeleteFunc(t.left, func(_ uint64, d departure) bool { return !d.at.within(applyTime) })
			t.left[from] = departure{r.node, coarseNow()}
			t.mu.Unlock()
		}
	}
}

// dirThatLeft returns the held directory that has just left a dentry, or 0.
func (t *holdTable) dirThatLeft(dentry uint64) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if d := t.left[dentry]; d.at.within(applyTime) {
		return d.dir
	}
	return 0
}

// onRename updates the table after a rename by this mount, which moves the
// nested mounts below the entry too. The kernel refuses to rename a mount point
// itself.
func (t *holdTable) onRename(from, to entryKey, exchange bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.removals.Add(1)
	a, b := t.names[from], t.names[to]
	delete(t.left, from.id())
	delete(t.left, to.id())
	delete(t.names, from)
	delete(t.names, to)
	if a != nil {
		a.key = to
		t.names[to] = a
	}
	if b != nil && exchange {
		b.key = from
		t.names[from] = b
	}
	if a != nil || b != nil {
		t.saveLocked()
	}
}

// onRemove frees a name that this mount has removed. The kernel refuses that while something is mounted
// there, or else detaches the mount, but only the next scan ends its Hold.
func (t *holdTable) onRemove(at entryKey) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.removals.Add(1)
	delete(t.left, at.id())
	if t.names[at] != nil {
		delete(t.names, at)
		t.saveLocked()
	}
}
