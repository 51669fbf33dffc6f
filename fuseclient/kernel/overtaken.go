package kernel

import (
	"maps"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// Two mounts rename a to b at the same moment. The later one has found a, then
// looks for b, and is told of the inode that it knows as a. Linux compares the
// two, finds them equal, and reports success without asking: both mounts
// believe that they have moved the file, which is how programs claim work.
//
// So if rename(2) finds an inode that others have moved, and that the kernel may still
// have under its old name, it gets a stand-in: the same attributes under a node id of
// their own. The kernel then sends RENAME, which names no inodes, and the drive
// decides. The entry has no lifetime, so that nobody else gets at the stand-in.

// standInBit marks their node ids. Inode numbers would have it after 2^43 directories.
const standInBit = 1 << 63

// standIns are those that the kernel has not forgotten.
type standIns struct {
	mu     sync.Mutex           // guards the fields below; a leaf
	last   uint64               // node id
	places map[uint64]uint64    // by node id
	at     map[uint64]standIn   // the last one at each place
	back   map[caller]beginning // renames that have begun again
}

// standIn is a node id, and the inode that it stands for.
type standIn struct {
	id  uint64
	ino meta.Ino
}

// beginning is a system call that was sent back to its beginning.
type beginning struct {
	call systemCall
	at   moment
}

func newStandIns() *standIns {
	return &standIns{last: standInBit, places: map[uint64]uint64{}, at: map[uint64]standIn{}, back: map[caller]beginning{}}
}

func (t *standIns) add(ino meta.Ino, place uint64) (id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.last++
	t.places[t.last], t.at[place] = place, standIn{t.last, ino}
	return t.last
}

func (t *standIns) forget(id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if place := t.places[id]; t.at[place].id == id {
		delete(t.at, place)
	}
	delete(t.places, id)
}

// inodeAt returns the inode that has a stand-in at a place, or 0.
func (t *standIns) inodeAt(place uint64) meta.Ino {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.at[place].ino
}

// sendBack answers any request about a stand-in. It was not one of the two names, then,
// but on the way to them. ESTALE makes the kernel begin the system call again, once, and
// this time it gets directories and symbolic links themselves.
func (t *standIns) sendBack(h header) (reply []byte) {
	call, _ := caller(h.pid).systemCall() // one that is not seen gets no stand-in
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.back, func(_ caller, b beginning) bool { return !b.at.within(longestLife) })
	t.back[caller(h.pid)] = beginning{call, thisMoment()}
	return errorReply(h.unique, unix.ESTALE)
}

func (t *standIns) sentBack(thread caller, call systemCall) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.back[thread].call == call && t.back[thread].at.within(longestLife)
}

// arrived notes the RENAME of a thread: the same arguments are another call from now on.
func (t *standIns) arrived(thread caller) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.back, thread)
}

// replaces reports whether it is a rename that accepts a target which exists.
func (s systemCall) replaces() bool {
	return s.number == oldRename || s.number == unix.SYS_RENAMEAT ||
		s.number == unix.SYS_RENAMEAT2 && s.args[4]&unix.RENAME_NOREPLACE == 0
}

// disguise turns the reply to a LOOKUP into a stand-in, if a rename needs one.
func (f *fileSystem) disguise(h *fuse.InHeader, name string, a *meta.Attr, out *fuse.EntryOut) {
	c, thread, place := f.conn, caller(h.Pid), placeOf(h.NodeId, name)
	if !c.nodes.get(uint64(a.Ino)).elsewhere(place) {
		return
	}
	c.led.begin(c.call(h.Unique)) // no invalidation waits for a look at another process
	f.fillEntry(out, a, core.Cache{})
	call, seen := thread.systemCall()
	if !seen || !call.replaces() || !a.IsRegular() && c.standIns.sentBack(thread, call) {
		return
	}
	c.lookInside()
	if c.holds.find(h.NodeId, name) != nil {
		return // what is mounted there would go with the kernel's entry
	}
	f.backend.Forget(a.Ino, 1)
	out.NodeId = c.standIns.add(a.Ino, place)
	out.SetAttrTimeout(longestLife) // for the check of permissions
}

// displaced returns the inode at the target of an exchange, which its result does not
// name; 0 if there is none, or the lookup fails as the exchange will.
func (f *fileSystem) displaced(in *fuse.RenameIn, name string) meta.Ino {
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
