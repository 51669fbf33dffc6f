//go:build linux

package kernel

import (
	"maps"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/replay"
	"agentdrive/metaserver/meta"
)

// Suppose that two mounts rename a to b at the same time. The slower one has
// looked up a, then looks up b and gets the same inode. Linux sees that source
// and target are equal and reports success without sending RENAME. Both callers
// then think that they moved the file, which breaks programs that claim work by
// renaming.
//
// So if rename(2) looks up an inode that another mount has moved, and that the
// kernel may still have under its old name, the reply is an alias: the same
// attributes under a fresh node id. The kernel then sends RENAME, which carries
// names and not inodes, and the drive decides. The alias's entry has no cache
// timeout, so no other call finds it.

// aliasBit marks the node ids of aliases. Inode numbers would reach it only
// after 2^43 directories.
const aliasBit = replay.AliasBit

// aliasTable issues aliases.
type aliasTable struct {
	mu        sync.Mutex               // guards the fields below; a leaf
	last      uint64                   // last node id issued
	restarted map[caller]restartedCall // renames that were restarted with ESTALE
}

// restartedCall is a system call that was answered with ESTALE.
type restartedCall struct {
	call systemCall
	at   coarseTime
}

func newAliasTable() *aliasTable {
	return &aliasTable{last: aliasBit, restarted: map[caller]restartedCall{}}
}

func (t *aliasTable) nextID() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.last++
	return t.last
}

// restartCall answers any request on an alias. Such a request shows that the
// alias was an intermediate path component, not the rename's source or target.
// ESTALE makes the kernel restart the system call once, and this time
// directories and symbolic links get no alias.
func (t *aliasTable) restartCall(h header) (reply []byte) {
	call, _ := caller(h.pid).systemCall() // a thread whose call cannot be read gets no alias anyway
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.restarted, func(_ caller, b restartedCall) bool { return !b.at.within(maxCacheTimeout) })
	t.restarted[caller(h.pid)] = restartedCall{call, coarseNow()}
	return errorReply(h.unique, unix.ESTALE)
}

func (t *aliasTable) wasRestarted(thread caller, call systemCall) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.restarted[thread].call == call && t.restarted[thread].at.within(maxCacheTimeout)
}

// onRename is called when a thread's RENAME arrives. The same arguments mean a
// new system call from then on.
func (t *aliasTable) onRename(thread caller) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.restarted, thread)
}

func (s systemCall) isRename() bool {
	return s.number == oldRename || s.number == unix.SYS_RENAMEAT || s.number == unix.SYS_RENAMEAT2
}

func (s systemCall) isExchange() bool {
	return s.number == unix.SYS_RENAMEAT2 && s.args[4]&unix.RENAME_EXCHANGE != 0
}

// isReplacingRename reports whether the call is a rename that may replace its
// target.
func (s systemCall) isReplacingRename() bool {
	return s.isRename() && (s.number != unix.SYS_RENAMEAT2 || s.args[4]&unix.RENAME_NOREPLACE == 0)
}

// aliasIfRenameRaced turns the reply to a LOOKUP into an alias, if a rename
// needs one.
func (f *fileSystem) aliasIfRenameRaced(h *fuse.InHeader, name string, a *meta.Attr, out *fuse.EntryOut) {
	c, thread, dentry := f.conn, caller(h.Pid), dentryID(h.NodeId, name)
	if !c.nodes.get(uint64(a.Ino)).mayHaveMoved(dentry) {
		return
	}
	c.sequencer.markUnanswered(c.call(h.Unique)) // invalidations must not wait while /proc is read
	f.fillEntry(out, a, core.Cache{})
	call, seen := thread.systemCall()
	if !seen {
		return
	}
	if !call.isReplacingRename() || !a.IsRegular() && c.aliases.wasRestarted(thread, call) {
		if a.IsDir() {
			c.events.order.noteMove(thread, call, h.NodeId)
		}
		return
	}
	c.scanNestedMounts()
	if c.heldAt(entryKey{h.NodeId, name}) != nil {
		return // replacing the kernel's entry would detach the nested mount
	}
	f.backend.Forget(a.Ino, 1)
	out.NodeId = c.aliases.nextID()
	out.SetAttrTimeout(maxCacheTimeout) // for the permission check
}

// exchangeTarget returns the inode at the target of an exchange, which the
// result does not name. It returns 0 for other renames, and if the lookup
// fails, in which case the exchange will fail too.
func (f *fileSystem) exchangeTarget(in *fuse.RenameIn, name string) meta.Ino {
	if in.Flags&meta.RenameExchange == 0 {
		return 0
	}
	a := f.backend.Do(NewCall(f.conn.call(in.Unique).cancel, 0), &meta.Lookup{Parent: f.ino(in.Newdir), Name: name})
	r, ok := a.Result.(*meta.EntryResult)
	if a.Err != nil || !ok {
		return 0
	}
	f.backend.Forget(r.Attr.Ino, 1)
	return r.Attr.Ino
}
