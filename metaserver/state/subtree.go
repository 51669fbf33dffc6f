package state

import (
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// A session that was opened for a subtree reaches the inodes in it and no
// others, whatever it names: each operation proves its inodes by their parents,
// as they are at that moment. So a rename or unlink elsewhere counts at once, and
// there is nothing that could be forgotten to be taken back. Sessions of a whole
// drive skip all of it.

// Subtree is the inode to which the session is bound; 0 = it has the whole
// drive.
func (x *Session) Subtree() meta.Ino {
	if x.Root == meta.RootIno {
		return 0
	}
	return x.Root
}

// ReadIn is Read for a session bound to a subtree; 0 is the whole drive.
// errs.Access: the operation names something outside. SetLock and GetLock are
// only checked here.
func ReadIn(v kv.View, drive meta.DriveID, subtree meta.Ino, op meta.Op) (meta.Result, error) {
	if subtree == 0 {
		return Read(v, drive, op)
	}
	d, err := LoadDrive(v, drive)
	if err != nil {
		return nil, err
	}
	if want, ok := op.(*meta.Acquire); ok {
		return d.wantedIn(v, subtree, want)
	}
	if err := d.checkWithin(v, subtree, op); err != nil {
		return nil, err
	}
	if find, ok := op.(*meta.FindInode); ok && find.Parent && find.Ino == subtree {
		return nil, errs.E("session.op", errs.Access, "the parent of the session's root is outside of its subtree", nil)
	}
	res, err := Read(v, drive, op)
	// Half a patch may have a ring of parents.
	if fs, ok := res.(*meta.StatFSResult); ok && fs.DirQuotas && CheckNotMerging(v, drive) == nil {
		err = d.Space().NarrowStatFS(v, subtree, fs)
	}
	return res, err
}

// Place is where an inode lies, seen from a subtree.
type Place = tree.Place

// Places of an inode.
const (
	Nowhere = tree.Nowhere // there is no such inode
	Outside = tree.Outside
	Inside  = tree.Inside
)

// Locate tells where inodes lie, seen from a subtree of a drive. inos ascend.
func Locate(v kv.View, drive meta.DriveID, subtree meta.Ino, inos []meta.Ino) ([]Place, error) {
	d, err := LoadDrive(v, drive)
	if err != nil {
		return nil, err
	}
	return d.Space().Locate(v, subtree, inos)
}

// Enclosing returns, for each inode, those of the roots whose subtrees contain the inode. inos ascend.
// It fails during a merge, when the tree is half changed.
func Enclosing(v kv.View, drive meta.DriveID, roots, inos []meta.Ino) ([][]meta.Ino, error) {
	d, err := LoadDrive(v, drive)
	if err != nil {
		return nil, err
	}
	if err := CheckNotMerging(v, drive); err != nil {
		return nil, err
	}
	return d.Space().Enclosing(v, roots, inos)
}

// wantedIn answers an Acquire: what lies outside is as if it were gone.
func (x *DriveState) wantedIn(v kv.View, subtree meta.Ino, op *meta.Acquire) (meta.Result, error) {
	r, err := Read(v, x.ID, op)
	res, ok := r.(*meta.AcquireResult)
	if err != nil || !ok {
		return r, err
	}
	for i := range res.Attrs {
		if res.Attrs[i].Ino == 0 {
			continue
		}
		in, err := x.Space().InSubtree(v, subtree, res.Attrs[i].Ino)
		if err != nil {
			return nil, err
		}
		if !in {
			res.Attrs[i] = meta.Attr{}
		}
	}
	return res, nil
}

// checkWithin refuses an operation that names an inode outside of a subtree, and one
// of which it cannot tell.
func (x *DriveState) checkWithin(v kv.View, subtree meta.Ino, op meta.Op) error {
	desc := meta.Describe(op)
	if desc.Access == meta.AccessUnknown {
		return errs.E("session.op", errs.Access, fmt.Sprintf("operation %d is not allowed in a subtree", op.Kind()), nil)
	}
	for _, ino := range referencedInodes(desc) {
		in, err := x.Space().InSubtree(v, subtree, ino)
		if err != nil {
			return err
		}
		if !in {
			return outside(ino)
		}
	}
	return nil
}

func outside(ino meta.Ino) error {
	return errs.E("session.op", errs.Access, fmt.Sprintf("inode %d is outside of the session's subtree", ino), nil)
}

// referencedInodes lists the inodes that an operation refers to by number, including the
// directories of its names. The order decides which inode a refusal names, and refusals
// are stored, so it must not change.
func referencedInodes(desc meta.Description) []meta.Ino {
	inos := desc.Inodes
	for _, n := range desc.Names {
		inos = append(inos, n.Dir)
	}
	return slices.Compact(inos)
}

// left lists the roots of the subtrees that a rename takes a directory out of.
// Sessions bound to one of them must give up what they hold below it. It also lists those
// that a directory quota enters, because the credit of their sessions is not reserved in it.
func (x *DriveState) left(v kv.View, op *meta.Rename) ([]meta.Ino, error) {
	exchange := op.Flags&meta.RenameExchange != 0
	if x.Bound == 0 || op.OldParent == op.NewParent ||
		!x.isDir(v, op.OldParent, op.OldName) && !(exchange && x.isDir(v, op.NewParent, op.NewName)) {
		return nil, nil
	}
	from, err := x.Space().Above(v, op.OldParent)
	if err != nil {
		return nil, err
	}
	to, err := x.Space().Above(v, op.NewParent)
	if err != nil {
		return nil, err
	}
	var out []meta.Ino
	for _, ino := range from {
		if !slices.Contains(to, ino) {
			out = append(out, ino)
		}
	}
	entered := slices.DeleteFunc(to, func(ino meta.Ino) bool { return slices.Contains(from, ino) })
	movesQuota := false
	if !exchange && len(entered) > 0 {
		movesQuota, err = x.Space().ContainsQuota(v, op.OldParent, op.OldName)
	}
	if exchange || movesQuota {
		out = append(out, entered...)
	}
	slices.Sort(out)
	return out, err
}

// isDir reports whether a name is that of a directory. What cannot be read counts
// as one: then too much is given up.
func (x *DriveState) isDir(v kv.View, dir meta.Ino, name string) bool {
	res, err := x.Space().Read(v, &meta.Lookup{Parent: dir, Name: name})
	if err != nil {
		return !errs.Is(err, errs.NotExist)
	}
	return res.(*meta.EntryResult).Attr.IsDir()
}

// checkUnused fails with errs.Busy if op would remove a directory quota or the root of a session.
func (x *DriveState) checkUnused(v kv.View, op *meta.Rmdir) error {
	res, err := x.Space().Read(v, &meta.Lookup{Parent: op.Parent, Name: op.Name})
	if err != nil {
		return err
	}
	dir := res.(*meta.EntryResult).Attr.Ino
	limited, err := x.Space().HasDirQuota(v, dir)
	if err == nil && limited {
		return errs.E("session.op", errs.Busy, "the directory has a quota", nil)
	}
	if err != nil || x.Bound == 0 {
		return err
	}
	sessions, err := Sessions(v)
	if slices.ContainsFunc(sessions, func(s Session) bool { return s.Drive == x.ID && s.Root == dir }) {
		return errs.E("session.op", errs.Busy, "the directory is mounted", nil)
	}
	return err
}

// bind counts sessions that are bound to a subtree of the drive.
func (x *DriveState) bind(tx kv.Tx, s *Session, delta int) {
	if s.Subtree() != 0 {
		x.Bound = uint32(max(0, int(x.Bound)+delta))
		store(tx, keyDrive(x.ID), x)
	}
}

// SessionsWithReplacedRoot lists the sessions of a drive whose root was removed, and whose path
// leads to a directory again.
func SessionsWithReplacedRoot(v kv.View, drive meta.DriveID) (ids []meta.SessionID, err error) {
	d, err := LoadDrive(v, drive)
	if err != nil || d.Bound == 0 {
		return nil, err
	}
	sessions, err := Sessions(v)
	for _, s := range sessions {
		if s.Drive != drive || s.Subtree() == 0 {
			continue
		}
		if parent, err := d.Space().ParentOf(v, s.Root); err != nil {
			return nil, err
		} else if parent != 0 {
			continue
		}
		if root, err := d.Space().ResolvePath(v, s.Path); err == nil && root.IsDir() {
			ids = append(ids, s.ID)
		}
	}
	return ids, err
}
