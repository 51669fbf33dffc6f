package core

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// maxRecentNames bounds the memory of recent names.
const maxRecentNames = 1024

// recentNames remembers the inodes of recently resolved names, with or without
// a lease, so that a rename can publish its file's data first. The kernel
// resolves both names just before a rename, so they are almost always here; if
// not, the rename publishes all files. Another mount can make an entry stale,
// but then the renamed file is not the one whose writer relies on the order.
type recentNames struct {
	byName map[nameKey]meta.Ino
	ring   []nameKey // slots are reused in turn
	next   int
}

type nameKey struct {
	parent meta.Ino
	name   string
}

func (n *recentNames) init() { n.byName = map[nameKey]meta.Ino{} }

func (n *recentNames) set(parent meta.Ino, name string, ino meta.Ino) {
	k := nameKey{parent, name}
	if _, known := n.byName[k]; !known {
		if len(n.ring) < maxRecentNames {
			n.ring = append(n.ring, k)
		} else {
			delete(n.byName, n.ring[n.next])
			n.ring[n.next] = k
			n.next = (n.next + 1) % maxRecentNames
		}
	}
	n.byName[k] = ino
}

func (n *recentNames) has(parent meta.Ino, name string) bool {
	_, known := n.byName[nameKey{parent, name}]
	return known
}

// setAbsent records that a name does not exist.
func (n *recentNames) setAbsent(parent meta.Ino, name string) { n.set(parent, name, 0) }

// update records what the outcome of an operation says about names.
func (n *recentNames) update(body meta.Op, res meta.Result, err error) {
	switch o := body.(type) {
	case *meta.Lookup:
		if errs.Is(err, errs.NotExist) {
			n.setAbsent(o.Parent, o.Name)
		}
		n.setFromResult(o.Parent, o.Name, res)
	case *meta.Make:
		n.setFromResult(o.Parent, o.Name, res)
	case *meta.Link:
		n.setFromResult(o.Parent, o.Name, res)
	case *meta.Unlink:
		if err == nil {
			n.setAbsent(o.Parent, o.Name)
		}
	case *meta.Rmdir:
		if err == nil {
			n.setAbsent(o.Parent, o.Name)
		}
	case *meta.Rename:
		n.applyRename(o, res, err)
	}
}

func (n *recentNames) setFromResult(parent meta.Ino, name string, res meta.Result) {
	if e, ok := res.(*meta.EntryResult); ok {
		n.set(parent, name, e.Attr.Ino)
	}
}

func (n *recentNames) applyRename(o *meta.Rename, res meta.Result, err error) {
	a, ok := res.(*meta.AttrResult)
	if err != nil || !ok {
		return
	}
	was, known := n.byName[nameKey{o.NewParent, o.NewName}]
	if o.Flags&meta.RenameExchange == 0 {
		was, known = 0, o.Flags&meta.RenameWhiteout == 0
	}
	if known {
		n.set(o.OldParent, o.OldName, was)
	} else {
		delete(n.byName, nameKey{o.OldParent, o.OldName})
	}
	n.set(o.NewParent, o.NewName, a.Attr.Ino)
}
