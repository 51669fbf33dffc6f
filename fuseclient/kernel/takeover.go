//go:build linux

package kernel

import (
	"encoding/json"
	"errors"
	"slices"
	"syscall"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/errs"
	"agentdrive/internal/fusetransport"
	"agentdrive/metaserver/meta"
)

// Names of the items that the keeper stores for a connection, besides its
// descriptors.
const (
	keptMount = "kernel-mount"
	keptState = "kernel-state"
)

// Successor is a Backend that continues the session of a previous daemon.
type Successor interface {
	Backend
	// TakeOver gives it the kernel's references, after Attach and before the first request.
	TakeOver(inodes []core.KernelInode)
}

// savedMount is how a connection was set up.
type savedMount struct {
	Dev                          string
	Direct, Loose, IDMap, Inside bool
	Nesting                      bool   `json:",omitempty"`
	Init                         []byte // the kernel's first request
}

// CanTakeOver reports whether the keeper has a connection for TakeOver. It has
// none if the kernel cannot deliver requests again, before Linux 6.9.
func CanTakeOver(scope *keeper.Scope) bool { return scope.Has(keptMount) && fusetransport.Kept(scope) }

// handToKeeper gives a new connection to the keeper, if another daemon could
// continue it.
func (m *Mount) handToKeeper(init []byte) error {
	scope, c := m.cfg.Holder, m.conn
	if scope == nil || m.proto.Flags&fusetransport.CapResend == 0 {
		return nil
	}
	if err := m.openSaved(); err != nil {
		return err
	}
	if err := c.saveTwins(0); err != nil {
		return err
	}
	if err := c.dev.Keep(scope); err != nil {
		return err
	}
	return keeper.Save(scope, keptMount, savedMount{m.dev, m.direct, m.detached, m.idmap, m.inside, m.nesting, init})
}

func (m *Mount) openSaved() error {
	store, err := m.cfg.Holder.Store(keptState, savedVersion, m.log)
	if err == nil {
		c := m.conn
		c.saved = &savedStore{scope: m.cfg.Holder, store: store, refs: map[savedKey]shmstore.Ref{}}
		c.nodes.saved, c.holds.saved = c.saved, c.saved
	}
	return err
}

// TakeOver serves the connection that the keeper (cfg.Holder) has kept open,
// with the configuration of the previous daemon. Requests that it left
// unanswered are delivered again.
func TakeOver(b Successor, cfg Config) (*Detached, error) {
	cfg, err := cfg.forBackend(b).withDefaults()
	if err != nil {
		return nil, err
	}
	s, err := keeper.Load[savedMount](cfg.Holder, keptMount)
	if s == nil {
		return nil, errs.E("kernel.takeover", errs.NotExist, "no connection was kept", err)
	}
	m := &Mount{
		cfg: cfg, log: cfg.Logger.With("mount", cfg.Dir), done: make(chan struct{}),
		dev: s.Dev, direct: s.Direct, detached: s.Loose, idmap: s.IDMap, inside: s.Inside, nesting: s.Nesting,
	}
	dev, err := fusetransport.TakeOver(cfg.Holder, m.transportConfig())
	if err != nil {
		return nil, err
	}
	_, err = m.negotiate(m.newConn(dev, b), s.Init)
	if err == nil {
		err = m.openSaved()
	}
	if err == nil {
		err = m.restore()
	}
	if err != nil {
		m.conn.sharer.End()
		return nil, errors.Join(err, dev.Close())
	}
	c := m.conn
	c.hasEpoch = HasIncEpoch() // trying it would detach nested mounts
	c.aliases.last += uint64(time.Now().UnixMicro())
	inodes := c.expireInherited()
	m.attach(b)
	b.TakeOver(inodes)
	if err := dev.Resend(cfg.Holder); err != nil {
		return nil, errors.Join(err, dev.Close())
	}
	m.start()
	c.goNotify(c.lockAndSyncLoneNames)
	if m.usersCanMount() {
		c.goNotify(m.adoptNestedMounts)
	}
	return &Detached{Mount: m, tree: -1}, nil
}

// restore loads the saved state into a connection that is not served yet.
func (m *Mount) restore() error {
	c := m.conn
	c.nodes.root.listing = inheritedDirCache()
	c.events.inherited.since = time.Now().Add(-maxCacheTimeout) // a watch may have been added, and not noticed yet
	var holds []savedHold
	var twinsGeneration uint64
	node := func(id uint64) *node {
		if c.nodes.m[id] == nil {
			c.nodes.m[id] = &node{inherited: true}
		}
		return c.nodes.m[id]
	}
	err := c.saved.store.Scan(func(ref shmstore.Ref, kind shmstore.Kind, data []byte) error {
		w := wordsOf(data)
		key := savedKey{kind, [3]uint64(w[:3])}
		switch kind {
		case savedNode:
			n := node(w[0])
			n.saved, n.lookups, n.db = ref, w[1], dbKind(w[2]>>savedDBShift)
			n.dir, n.paged, n.mappable = w[2]&savedDir != 0, w[2]&savedPaged != 0, w[2]&savedMappable != 0
			n.view.padded = n.paged
			if n.dir {
				n.listing = inheritedDirCache()
			}
			return nil
		case savedHandle:
			n := node(w[3])
			n.opens, n.view.cachedReader = n.opens+1, true
			if w[4] != readOnlyHandle {
				c.writers.add(w[0]*handleStep, c.ino(w[3]), uint32(w[4]))
			}
		case savedOwner:
			c.locks.add(lockOwner{meta.Ino(w[0]), w[1] == 1, w[2]}, w[3])
		case savedGuard:
			return c.restoreGuard(key, ref)
		case savedOverlay:
			end := time.Now().Add(maxCacheTimeout)
			c.entriesExpireAt.Store(&end)
		case savedReplayer:
			c.events.inheritReplayer(uint32(w[0]))
		case savedReplayedUntil:
			c.events.inherited.since = time.Unix(0, int64(w[3]))
		case savedHiddenUser:
			c.events.inherited.hidden = true
		case savedTwins:
			return nil
		case savedTwinsGeneration:
			twinsGeneration = w[3]
		case savedWatchedName:
			c.events.inherited.restoreName(data)
		case savedOpenFiles:
			c.saved.refs[openFilesKey] = ref
			return json.Unmarshal(data, &c.events.inherited.open)
		case savedHolds:
			if key.isDatabase() {
				return c.restoreDatabase(key, ref, data)
			}
			c.saved.refs[savedKey{kind: kind}] = ref
			return json.Unmarshal(data, &holds)
		}
		c.saved.refs[key] = ref
		return nil
	})
	if err == nil {
		err = c.saveTwins(twinsGeneration)
	}
	c.holds.saved = nil // do not save until all Holds are restored
	defer func() { c.holds.saved = c.saved }()
	for _, s := range holds {
		h := newHold(c, s.Label)
		for _, name := range s.Way {
			h.path = append(h.path, c.holds.add(entryKey{name.Dir, string(name.Name)}, name.Attr))
		}
		h.activate()
		m.conn.holds.inherited = append(m.conn.holds.inherited, h)
	}
	return err
}

func (c *conn) restoreGuard(key savedKey, ref shmstore.Ref) error {
	c.saved.refs[key] = ref
	return c.guards.withGuard(meta.Ino(key.words[0]), nil, func(g *dbGuard) error {
		g.users[key.words[1]] = true
		return nil
	})
}

// expireInherited invalidates all attributes, which never blocks, and lists the
// kernel's references.
func (c *conn) expireInherited() []core.KernelInode {
	inodes := []core.KernelInode{}
	c.notify(invalInodeMessage(rootNode, nil))
	c.nodes.mu.Lock()
	defer c.nodes.mu.Unlock()
	for id, n := range c.nodes.m {
		known := c.notify(invalInodeMessage(id, nil))
		if !known {
			c.verifyLater(id)
		}
		inodes = append(inodes, core.KernelInode{
			Ino: c.ino(id), Lookups: n.lookups, Handles: int(n.opens), Paged: known && n.paged, Database: c.guards.inherited[c.ino(id)],
		})
	}
	return inodes
}

// verifyLater drops an inherited node if the kernel turns out not to know it. The
// previous daemon may have read its FORGET, or counted a reply that it never wrote.
func (c *conn) verifyLater(id uint64) {
	time.AfterFunc(2*applyTime, func() { c.goNotify(func() { c.invalInode(c.ino(id), nil) }) })
}

// dropUnknown forgets an inherited node that the kernel has repeatedly reported
// as unknown.
func (c *conn) dropUnknown(id uint64) {
	if n := c.nodes.get(id); n.inherited && !n.lastReplyAt.within(applyTime) {
		c.forget(id, n.lookups)
	}
}

// redelivered prepares for a request that the previous daemon may have begun. It
// reports whether nothing is left to do.
func (c *conn) redelivered(req *request) (done bool) {
	switch req.op {
	case opRelease:
		if !c.saved.has(handleKey(wordsOf(req.in[0][inHeaderBytes:])[0])) {
			req.to.Send(errorReply(req.unique, syscall.Errno(0)))
			return true
		}
	case opOpen, opCreate, opTmpfile:
		req.handleCounted = c.saved.has(handleKey(handleOf(req.unique)))
	}
	return false
}

// InheritedHolds returns the Holds that the previous daemon made with HoldAs.
func (m *Mount) InheritedHolds() []*Hold {
	return slices.DeleteFunc(slices.Clone(m.conn.holds.inherited), m.isFoundByScan)
}

func (m *Mount) isFoundByScan(h *Hold) bool { return h.label == "" && m.usersCanMount() }

// adoptNestedMounts finds the mounts inside this one again, then releases the previous daemon's Holds for them.
func (m *Mount) adoptNestedMounts() {
	m.conn.watchNestedMounts(m.dev)
	for _, h := range m.conn.holds.inherited {
		if m.isFoundByScan(h) {
			h.Release()
		}
	}
}

// Remount replaces the mount of a dead daemon at cfg.Dir. It returns nil if there is none.
func Remount(b Backend, cfg Config) (*Mount, error) {
	e, ok, err := procfs.MountAt(cfg.Dir)
	if !ok || err != nil || e.Type != "fuse."+fusemount.Subtype {
		return nil, err
	}
	// Forcing it frees threads of the dead daemon that wait inside the mount.
	if err = syscall.Unmount(cfg.Dir, syscall.MNT_DETACH|syscall.MNT_FORCE); errors.Is(err, syscall.EPERM) {
		err = fusemount.UnmountWithHelper(cfg.Dir, true)
	}
	if err != nil {
		return nil, err
	}
	cfg.Holder.Drop(keptState)
	return New(b, cfg)
}
