//go:build linux

package kernel

import (
	"strings"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// SQLite in WAL mode and LMDB coordinate their processes through a shared mapping,
// which is coherent only within one mount. Every user of such a file first locks
// one well-known byte. The mount grants that lock only while it holds a guard: a
// flock on the file, in the name of the whole mount. It is exclusive unless the mount uses the database lease (sqlite.go).

// dbKind is the database to which a file belongs, judging by its name.
type dbKind uint8

const (
	dbNone dbKind = iota
	dbSQLite
	dbLMDB
	dbExclusive // Turso, libmdbx or Realm: every lock needs the guard, which lasts until the handle is closed
)

const (
	// lmdbWait covers the delay between close(2) on another mount and its RELEASE.
	// SQLite needs none: it retries for about 10 s.
	lmdbWait      = time.Second
	guardPoll     = 20 * time.Millisecond
	guardLogEvery = 10 * time.Second
)

func dbKindOf(name string) dbKind {
	switch {
	case strings.HasSuffix(name, "-shm"):
		return dbSQLite
	case name == "lock.mdb", strings.HasSuffix(name, "-lock"), strings.HasSuffix(name, "-lck"):
		return dbLMDB
	case strings.HasSuffix(name, "-tshm"), name == "mdbx.lck", strings.HasSuffix(name, ".realm.lock"):
		return dbExclusive
	}
	return dbNone
}

// usageByte is the offset that the database keeps locked while it is open.
func (k dbKind) usageByte() uint64 {
	if k == dbSQLite {
		return 128
	}
	return 0
}

// markDatabases records which inodes of a reply are named like a database's
// coordination file.
func (c *conn) markDatabases(call *Call) {
	mark := func(name string, ino meta.Ino) {
		if kind := dbKindOf(name); kind != dbNone {
			c.nodes.update(uint64(ino), func(n *node) { n.db, c.nodes.indexNames[uint64(ino)] = kind, name })
		}
	}
	var name string
	switch op := call.op.(type) {
	case *meta.Lookup:
		name = op.Name
	case *meta.Make:
		name = op.Name
	case *meta.Link:
		name = op.Name
	case *meta.Rename:
		name = op.NewName
	}
	switch r := call.result.(type) {
	case *meta.EntryResult:
		mark(name, r.Attr.Ino)
	case *meta.AttrResult:
		mark(name, r.Attr.Ino)
	case *meta.DirResult:
		for i := range r.Entries {
			mark(r.Entries[i].Name, r.Entries[i].Attr.Ino)
		}
	}
}

// dbGuard is the state of one file's guard.
type dbGuard struct {
	callers int             // guarded by dbGuards.mu
	lock    chan struct{}   // a cancellable mutex for the fields below, held across Backend calls
	users   map[uint64]bool // handles that the guard is held for
	refused map[uint64]bool // handles whose last attempt failed
}

// dbGuards are the guards in use.
type dbGuards struct {
	mu     sync.Mutex // a leaf
	files  map[meta.Ino]*dbGuard
	warned time.Time

	inherited map[meta.Ino]*core.Database // by index; constant once requests are served
}

// withGuard runs fn with exclusive access to a file's guard.
func (t *dbGuards) withGuard(ino meta.Ino, cancel <-chan struct{}, fn func(*dbGuard) error) error {
	t.mu.Lock()
	g := t.files[ino]
	if g == nil {
		g = &dbGuard{lock: make(chan struct{}, 1), users: map[uint64]bool{}, refused: map[uint64]bool{}}
		t.files[ino] = g
	}
	g.callers++
	t.mu.Unlock()
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if g.callers--; g.callers == 0 && len(g.users)+len(g.refused) == 0 {
			delete(t.files, ino)
		}
	}()
	select {
	case g.lock <- struct{}{}:
		defer func() { <-g.lock }()
		return fn(g)
	case <-cancel:
		return errs.E("kernel.lock", errs.Interrupted, "", nil)
	}
}

func (t *dbGuards) shouldWarn() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.warned) < guardLogEvery {
		return false
	}
	t.warned = time.Now()
	return true
}

// guardDatabase is called before a request to test or set lock l. It fails with
// errs.WouldBlock if the request opens a database that another mount uses.
func (f *fileSystem) guardDatabase(in *fuse.LkIn, l meta.FileLock, wait bool) error {
	kind := f.conn.nodes.get(in.NodeId).db
	if kind == dbExclusive && l.Kind != meta.Unlocked {
		return f.guardExclusively(in)
	}
	if kind == dbNone || l.Flock || l.Kind == meta.Unlocked || l.Start != kind.usageByte() || l.End != l.Start {
		return nil
	}
	// Both databases first try for the exclusive lock, to learn whether they must
	// initialize the file, and then settle for the shared one.
	opening := l.Kind == meta.LockExcl && !wait
	try := func(g *dbGuard) error {
		switch {
		case g.users[in.Fh]:
			return nil
		case opening:
			return f.takeGuard(in, g)
		case g.refused[in.Fh] && l.Kind == meta.LockShared:
			// Refuse even if the other mount has left by now: this process has
			// not initialized the file.
			return errs.E("kernel.lock", errs.WouldBlock, "", nil)
		}
		return nil
	}
	for start := time.Now(); ; time.Sleep(guardPoll) {
		err := f.conn.guards.withGuard(l.Ino, f.conn.call(in.Unique).Cancel(), try)
		if !opening || !errs.Is(err, errs.WouldBlock) {
			return err
		}
		if kind == dbLMDB && time.Since(start) < lmdbWait {
			f.conn.sequencer.markUnanswered(f.conn.call(in.Unique)) // invalidations must not wait for this reply
			continue
		}
		f.warnOfGuard(in)
		return err
	}
}

func (f *fileSystem) warnOfGuard(in *fuse.LkIn) {
	if f.conn.guards.shouldWarn() {
		f.conn.log.Warn("lock refused: another mount has this database open. LMDB, libmdbx, Realm and Turso work from one mount at a time, and so does "+
			"SQLite in WAL mode if a mount is read-only, strict or older than release 0.6. `agentdrive locks DRIVE` names the other mount",
			"inode", uint64(f.ino(in.NodeId)), "pid", in.Pid)
	}
}

// guardExclusively waits only for a mount that is closing the database, and refuses a handle for good. Turso looks at
// the database before its first lock, and would overwrite what another mount has committed during a longer wait.
func (f *fileSystem) guardExclusively(in *fuse.LkIn) error {
	h, call := &in.InHeader, f.conn.call(in.Unique)
	refusal := errs.E("kernel.lock", errs.WouldBlock, "", nil)
	modifiedAt := func() int64 {
		r, _, err := do[*meta.AttrResult](f, h, &meta.GetAttr{Ino: f.ino(in.NodeId)})
		f.conn.sequencer.markUnanswered(call) // invalidations must not wait for this reply
		if err != nil {
			return 0
		}
		return r.Attr.Mtime
	}
	return f.conn.guards.withGuard(f.ino(in.NodeId), call.Cancel(), func(g *dbGuard) error {
		if g.users[in.Fh] {
			return nil
		} else if g.refused[in.Fh] {
			return refusal
		}
		before, err := modifiedAt(), f.takeGuard(in, g)
		for start := time.Now(); errs.Is(err, errs.WouldBlock) && time.Since(start) < lmdbWait && modifiedAt() == before; {
			time.Sleep(guardPoll)
			if err = f.takeGuard(in, g); err == nil && modifiedAt() != before {
				if err = f.dropGuard(h, g, in.Fh); err == nil {
					err = refusal
				}
			}
		}
		if errs.Is(err, errs.WouldBlock) {
			g.refused[in.Fh] = true
			f.warnOfGuard(in)
			return refusal
		}
		return err
	})
}

// takeGuard adds a handle to the users. If their guard was lost with its session,
// the Backend refuses all locks on the file until they have closed it.
func (f *fileSystem) takeGuard(in *fuse.LkIn, g *dbGuard) error {
	if len(g.users) == 0 {
		if err := f.setGuard(&in.InHeader, f.guardKind(&in.InHeader)); err != nil {
			g.refused[in.Fh] = true
			return err
		}
	}
	f.conn.saved.put(guardKey(f.ino(in.NodeId), in.Fh), 0)
	delete(g.refused, in.Fh)
	g.users[in.Fh] = true
	return nil
}

// releaseGuard ends a handle's use of the file. The last one releases the guard.
func (f *fileSystem) releaseGuard(h *fuse.InHeader, fh uint64) error {
	if f.conn.nodes.get(h.NodeId).db == dbNone {
		return nil
	}
	f.conn.sequencer.markUnanswered(f.conn.call(h.Unique)) // invalidations must not wait for this reply
	return f.conn.guards.withGuard(f.ino(h.NodeId), nil, func(g *dbGuard) error { return f.dropGuard(h, g, fh) })
}

func (f *fileSystem) dropGuard(h *fuse.InHeader, g *dbGuard, fh uint64) error {
	defer f.conn.saved.remove(guardKey(f.ino(h.NodeId), fh))
	last := g.users[fh] && len(g.users) == 1
	delete(g.users, fh)
	delete(g.refused, fh)
	if len(g.users) == 0 {
		defer f.conn.saved.remove(databaseKey(f.ino(h.NodeId)))
	}
	if !last {
		return nil
	}
	return f.setGuard(h, meta.Unlocked)
}

// unlocksDatabase reports whether l releases the usage byte. Programs that only
// have a similarly named lock file do that.
func (f *fileSystem) unlocksDatabase(node uint64, l meta.FileLock) bool {
	kind := f.conn.nodes.get(node).db
	at := kind.usageByte()
	return kind != dbExclusive && l.Kind == meta.Unlocked && !l.Flock && l.Start <= at && at <= l.End
}

func (f *fileSystem) setGuard(h *fuse.InHeader, kind meta.LockKind) error {
	l := meta.FileLock{Ino: f.ino(h.NodeId), Flock: true, Owner: core.MountLockOwner, Kind: kind, End: meta.LockEOF}
	if f.conn.nodes.get(h.NodeId).db == dbExclusive { // Realm uses flock itself
		l = meta.DatabaseGuardLock(l.Ino, kind)
	}
	_, _, err := do[*meta.EmptyResult](f, h, &meta.SetLock{Lock: l})
	return err
}
