package tree

import (
	"fmt"
	"math"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// Space is one drive's namespace inside the ordered key space of a group. It
// is a value: copy it freely.
type Space struct {
	Drive meta.DriveID
	Layer meta.LayerID
	// Pin, if not 0, selects a snapshot of the layer. Such a space can only be read.
	Pin layers.Pin

	// Head, if set, is the layer's view of the transaction to which operations are applied. They otherwise open their own.
	Head *layers.View

	// Batch, if set, saves Apply work. Spaces that share it must not be used concurrently.
	Batch *Batch

	// cut replaces maxCut: in tests, so that small files reach the queue, and
	// for Unbounded. It must be the same on all replicas; usually it is 0.
	cut int

	// Bound: some sessions see a subtree only. Orphans then note where they were,
	// so that who has one open in its subtree goes on reaching it.
	Bound bool

	// AppendOnly refuses what would change or remove something that exists: see
	// onlyAdds.
	AppendOnly bool

	// Writer, if not 0, is a session whose writes may name only the blocks that it
	// published itself. Otherwise it could read any block by putting it into a file.
	Writer meta.SessionID

	// Source, if set, is the drive of the same family that has the source of a Clone.
	Source *Space

	// Forgotten, if not 0, is an inode that no session pins. If it loses its last name, it
	// is deleted at once instead of becoming an orphan.
	Forgotten meta.Ino

	// Overdraft, if set, bounds how far operations go beyond the quotas.
	Overdraft *Overdraft

	// Version selects the rules by which operations are applied; 0 means
	// meta.ClusterV1.
	Version meta.ClusterVersion
}

// Stamp is what the leader decided for an entry.
type Stamp struct {
	Index uint64 // Raft index of the entry
	Now   int64  // nanoseconds since the Unix epoch

	Version meta.ClusterVersion // under whose rules the entry is applied
	Orphans OrphanNoter         // or nil
}

// maxCut bounds the extents that one operation removes or cuts itself; more
// are marked dead and left to the queue.
const maxCut = 1024

func (s Space) maxCut() int {
	if s.cut > 0 {
		return s.cut
	}
	return maxCut
}

// Unbounded is the space for operations that must be executed as they are, now:
// they never fail with errs.Again or errs.TooBig, and their work may grow with
// the size of a file. For those that were refused so.
func (s Space) Unbounded() Space {
	s.cut = math.MaxInt
	return s
}

// fail makes the error of an operation.
func fail(op string, kind errs.Kind, format string, args ...any) error {
	return errs.E(op, kind, fmt.Sprintf(format, args...), nil)
}

// Init creates the root directory, inode 1, of an empty layer. errs.Exist: the
// layer is in use.
func (s Space) Init(tx kv.Tx, st Stamp, mode uint32, uid, gid uint32) error {
	if _, used, err := tx.Get(s.counterKey()); err != nil || used {
		if err != nil {
			return err
		}
		return fail("tree.init", errs.Exist, "layer %d is in use", s.Layer)
	}
	root := inode{Attr: meta.Attr{
		Mode: meta.ModeDir | mode&meta.ModePerm, Nlink: 2, UID: uid, GID: gid,
		Atime: st.Now, Mtime: st.Now, Ctime: st.Now, Btime: st.Now,
	}, Parent: meta.RootIno}
	tx.Set(s.inodeKey(meta.RootIno), encode(&root))
	tx.Set(s.counterKey(), encode(&counters{NextGroup: 1, NextContent: 1, Files: 1}))
	return nil
}

// Apply executes a mutation; the kinds of its errors are those that Linux
// gives for the same mistake, besides errs.Stale for an inode that is gone and
// errs.Again (run ReclaimStep, then repeat). See the package doc for what an
// error leaves behind. meta.LateAck is not a namespace operation: see LateAck.
func (s Space) Apply(tx kv.Tx, st Stamp, op meta.Op) (meta.Result, error) {
	return s.batchUnit(tx, st).apply(op, Unlimited)
}

// ApplyWithin is Apply under a quota. It returns errs.Quota if the drive would grow
// beyond quota; an operation that does not grow it is never refused. It returns
// errs.Again if the drive is full but space may soon be freed: bytes await garbage
// collection, or it is not known yet whether an unlinked file is still in use.
// The same holds for the quotas of directories: see FullDirectory.
func (s Space) ApplyWithin(tx kv.Tx, st Stamp, op meta.Op, quota Room) (meta.Result, error) {
	u := s.batchUnit(tx, st)
	u.enforce = true
	return u.apply(op, quota)
}

func (u *unit) apply(op meta.Op, quota Room) (meta.Result, error) {
	if err := u.loadCounters(); err != nil {
		return nil, err
	}
	if err := u.skipBasesForNewKeys(); err != nil {
		return nil, err
	}
	before := u.count
	u.excess.Overdraft = u.Overdraft
	if err := u.onlyAdds(op); err != nil {
		return nil, err
	}
	res, err := u.run(op)
	if err == nil {
		err = u.checkQuota(before, quota)
	}
	if err == nil {
		err = u.excess.addDrive(&before, &u.count, u.replaced)
	}
	if err == nil {
		err = u.commit()
	}
	if err != nil {
		return nil, err
	}
	u.excess.settle()
	return res, nil
}

func (u *unit) run(op meta.Op) (meta.Result, error) {
	switch x := op.(type) {
	case *meta.Make:
		return u.create(x)
	case *meta.Link:
		return u.link(x)
	case *meta.Unlink:
		return u.unlink(x)
	case *meta.Rmdir:
		return u.rmdir(x)
	case *meta.Rename:
		return u.rename(x)
	case *meta.SetAttr:
		return u.setAttr(x)
	case *meta.SetXattr:
		return u.setXattr(x)
	case *meta.RemoveXattr:
		return u.removeXattr(x)
	case *meta.Write:
		return u.write(x)
	case *meta.Fallocate:
		return u.fallocate(x)
	case *meta.Clone:
		return u.clone(x)
	}
	return nil, fail("tree.apply", errs.Invalid, "operation %d does not change a namespace", op.Kind())
}

// Read answers a read from one consistent state. errs.Stale: the inode is
// gone. errs.Again: the range of a ReadMap is full of extents that wait for
// the queue; run ReclaimStep and repeat.
func (s Space) Read(v kv.View, op meta.Op) (meta.Result, error) {
	v = s.view(v)
	switch x := op.(type) {
	case *meta.Lookup:
		return s.lookup(v, x)
	case *meta.GetAttr:
		n, err := s.inode(v, x.Ino)
		if err != nil {
			return nil, err
		}
		return &meta.AttrResult{Attr: n.Attr}, nil
	case *meta.Readlink:
		return s.readlink(v, x)
	case *meta.ReadDir:
		return s.readDir(v, x, nil)
	case *meta.ListDir:
		return s.listDir(v, x, nil)
	case *meta.ListTree:
		return s.listTree(v, x)
	case *meta.LookupFile:
		return s.lookupFile(v, x)
	case *meta.ListSorted:
		return s.listSorted(v, x)
	case *meta.FindAbsent:
		return s.findAbsent(v, x)
	case *meta.GetFileID:
		return s.getFileID(v, x)
	case *meta.FindInode:
		return s.findInode(v, x)
	case *meta.PathOf:
		return s.pathOf(v, x)
	case *meta.GetXattr:
		return s.getXattr(v, x)
	case *meta.ListXattr:
		return s.listXattr(v, x)
	case *meta.StatFS:
		var n counters
		if _, err := get(v, s.counterKey(), &n); err != nil {
			return nil, err
		}
		return &meta.StatFSResult{Bytes: n.Bytes, Files: n.Files, DirQuotas: n.DirQuotas > 0}, nil
	case *meta.ReadMap:
		return s.readMap(v, x)
	case *meta.Acquire:
		return s.wanted(v, x)
	}
	return nil, fail("tree.read", errs.Invalid, "operation %d is not a read", op.Kind())
}

// Stats gives the sum of Attr.Bytes and the number of all inodes, orphans
// included.
func (s Space) Stats(v kv.View) (bytes, files uint64, err error) {
	v = s.view(v)
	var n counters
	if _, err := get(v, s.counterKey(), &n); err != nil {
		return 0, 0, err
	}
	return n.Bytes, n.Files, nil
}

// inode reads an inode. errs.Stale: there is none.
func (s Space) inode(v kv.View, ino meta.Ino) (*inode, error) {
	n := &inode{}
	if err := s.readInode(v, ino, n); err != nil {
		return nil, err
	}
	return n, nil
}

// readInode is inode for a caller that has the memory.
func (s Space) readInode(v kv.View, ino meta.Ino, n *inode) error {
	ok, err := get(v, s.inodeKey(ino), n)
	if err == nil && !ok {
		err = fail("tree.inode", errs.Stale, "inode %d is gone", ino)
	}
	n.Ino = ino
	return err
}

// dir reads a directory. errs.NotDir: it is something else.
func (s Space) dir(v kv.View, ino meta.Ino) (*inode, error) {
	n, err := s.inode(v, ino)
	if err == nil {
		err = rules.CheckDir(&n.Attr)
	}
	return n, err
}

// entry reads the record of a name.
func (s Space) entry(v kv.View, dir meta.Ino, name string) (e entry, ok bool, err error) {
	ok, err = get(v, s.entryKey(dir, name), &e)
	return e, ok, err
}
