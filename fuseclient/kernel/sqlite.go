//go:build linux

package kernel

import (
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/metaserver/meta"
)

// DatabaseBackend is a Backend that may share SQLite's databases with other mounts.
type DatabaseBackend interface {
	OpenDatabase(core.Database) (usesLease bool)
}

// guardKind returns how to guard a database's coordination file. The guard is shared only if
// the Backend knows all files of a SQLite database, and uses the database lease.
func (f *fileSystem) guardKind(h *fuse.InHeader) meta.LockKind {
	b, ok := f.backend.(DatabaseBackend)
	var index entryKey
	f.conn.nodes.update(h.NodeId, func(n *node) { index = entryKey{n.parent, f.conn.nodes.indexNames[h.NodeId]} })
	name, isIndex := strings.CutSuffix(index.name, "-shm")
	if !ok || !isIndex {
		return meta.LockExcl
	}
	d := core.Database{
		Dir: f.ino(index.dir), Index: f.ino(h.NodeId), Main: f.openFileAt(h, entryKey{index.dir, name}), Log: f.openFileAt(h, entryKey{index.dir, name + "-wal"}),
		LogName: meta.NameCookie(name + "-wal"), IndexName: meta.NameCookie(index.name),
	}
	if d.Main == 0 || d.Log == 0 {
		return meta.LockExcl
	}
	f.conn.saved.database(d)
	if b.OpenDatabase(d) {
		return meta.LockShared
	}
	return meta.LockExcl
}

// openFileAt returns the file with a name if this mount has it open, and otherwise 0.
func (f *fileSystem) openFileAt(h *fuse.InHeader, at entryKey) meta.Ino {
	id := f.conn.nodes.entryAt(at.id())
	if id == 0 { // the previous daemon has answered the kernel's lookup, or the file has another name too
		a := f.backend.Do(NewCall(f.conn.call(h.Unique).Cancel(), 0), &meta.Lookup{Parent: f.ino(at.dir), Name: at.name})
		if found, ok := a.Result.(*meta.EntryResult); ok {
			f.backend.Forget(found.Attr.Ino, 1)
			id = f.conn.node(found.Attr.Ino)
		}
	}
	if f.conn.nodes.get(id).opens == 0 {
		return 0
	}
	return f.ino(id)
}

func (s *savedStore) database(d core.Database) {
	if s != nil {
		s.scope.Require(keeper.DatabaseLeases)
		s.replace(databaseKey(d.Index), encodeDatabase(d))
	}
}

func (c *conn) restoreDatabase(key savedKey, ref shmstore.Ref, data []byte) error {
	c.saved.refs[key] = ref
	d, err := decodeDatabase(data)
	c.guards.inherited[d.Index] = d
	return err
}
