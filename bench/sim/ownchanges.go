package sim

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// This part of the adapter orders the attributes in replies against the mount's own changes.

// changes notes the inodes that an own change changes: an older reply may come
// after it, and Linux forgets the version of an inode with the inode.
func (ad *adapter) changes(r *reply) {
	if ad.rule() == AttrBesideChange {
		return
	}
	for _, ino := range changesOf(r) {
		ad.changed[ino] = r.seq
	}
}

// withdraw makes the kernel refuse attributes from before an own change that it
// is still applying, before it has the reply to the change: Linux gives
// directories no new version when names in them change.
func (ad *adapter) withdraw(r *reply) {
	if ad.rule() == AttrBesideChange {
		return
	}
	if _, set := r.x.op.(*meta.SetAttr); set {
		return // gives a new version
	}
	for _, ino := range changesOf(r) {
		if slices.ContainsFunc(ad.applying, func(u *reply) bool { return slices.Contains(tells(u), ino) }) {
			ad.k.invalInode(ino, true, 0, 0, func(bool) {})
		}
	}
}

// expireChanged invalidates the attributes in a reply if the kernel is still applying this mount's
// change of them. Otherwise one thread could see the change in the reply, and then the old attributes in the cache.
func (ad *adapter) expireChanged(r *reply) {
	if ad.rule() == AttrBesideSetattr || ad.rule() == AttrBesideChange {
		return
	}
	for _, ino := range tells(r) {
		if slices.ContainsFunc(ad.applying, func(u *reply) bool { return slices.Contains(changesOf(u), ino) }) {
			ad.k.invalInode(ino, true, 0, 0, func(bool) {})
		}
	}
}

// changesOf lists the inodes whose attributes an own change changes.
func changesOf(r *reply) []meta.Ino {
	if r.a.Err != nil {
		return nil
	}
	switch op := r.x.op.(type) {
	case *meta.Make:
		return []meta.Ino{op.Parent}
	case *meta.Link:
		return []meta.Ino{op.Parent, op.Ino}
	case *meta.Unlink:
		return append(tells(r), op.Parent)
	case *meta.Rmdir:
		return append(tells(r), op.Parent)
	case *meta.Rename:
		return append(tells(r), op.OldParent, op.NewParent)
	case *meta.SetAttr:
		return []meta.Ino{op.Ino}
	case *meta.SetXattr:
		return []meta.Ino{op.Ino}
	case *meta.RemoveXattr:
		return []meta.Ino{op.Ino}
	}
	return nil
}

// tells lists the inodes whose attributes are in a reply.
func tells(r *reply) (list []meta.Ino) {
	switch x := r.a.Result.(type) {
	case *meta.EntryResult:
		list = append(list, x.Attr.Ino)
	case *meta.AttrResult:
		list = append(list, x.Attr.Ino)
	case *meta.DirResult:
		for i := range x.Entries {
			if x.Plus {
				list = append(list, x.Entries[i].Attr.Ino)
			}
		}
	}
	return list
}

// ahead reports whether a reply tells of an own change whose reply is still to
// be written: who reads it would know more than the caches beside it.
func (ad *adapter) ahead(r *reply) bool {
	if ad.rule() == AheadOfChange {
		return false
	}
	inos := tells(r)
	for _, u := range ad.unwritten {
		if u.seq >= r.seq {
			continue
		}
		for _, ino := range changesOf(u) {
			if slices.Contains(inos, ino) {
				return true
			}
		}
	}
	return false
}
