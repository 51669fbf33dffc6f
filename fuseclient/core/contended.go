package core

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// The kernel checks the permissions of a directory several times in each system call, and asks
// for its attributes each time. A contended directory has no lease on those. But it can have
// one on its mode and owner: see meta.HeaderAccessLeases.

// GetAccess is a request like meta.GetAttr, for a caller that needs only the mode and the owner.
// The other attributes of its *meta.AttrResult may be stale, and get no cache timeout then.
type GetAccess struct{ Ino meta.Ino }

// grantForm is what the grants of a reply mean. Two forms use meta.LeaseNone as a marker.
type grantForm int

const (
	plainGrants   grantForm = iota // leases; LeaseNone says that the inode's cached attributes are stale
	accessLease                    // a read lease and LeaseNone, for a contended directory
	contendedFile                  // LeaseNone alone: many mounts change the file
)

func (o *op) grantForm() grantForm {
	n, kind := len(o.grants), o.body.Kind()
	switch {
	case n == 0 || o.grants[n-1].Kind != meta.LeaseNone:
	case n == 2 && (kind == meta.KindGetAttr || kind == meta.KindFindAbsent):
		return accessLease
	case n == 1 && kind == meta.KindGetAttr:
		return contendedFile
	}
	return plainGrants
}

// expectRefusal saves the next change of a contended file an Acquire, which the servers would refuse.
func (lt *leases) expectRefusal(ino meta.Ino) {
	if n := lt.ensureNode(ino); n.lease < meta.LeaseWrite {
		n.editExtra().refusedUntil = lt.c.now + refusalBackoff
	}
}

// applyAccessGrant is applyGrants for an access lease.
func (lt *leases) applyAccessGrant(o *op) {
	n := lt.ensureNode(o.grants[0].Ino)
	o.grants, o.accessOnly = nil, o.id > n.releasedAfter && (n.lease == meta.LeaseNone || n.accessOnly)
	if o.accessOnly {
		n.lease, n.accessOnly = meta.LeaseRead, true
		lt.touchNode(n)
	}
	lt.removeIfUnused(n)
}

// cacheAccess keeps the attributes from the reply to a GetAttr under an access lease.
func (ic *inodeCache) cacheAccess(o *op, res meta.Result) {
	a, ok := res.(*meta.AttrResult)
	if !ok || !o.accessOnly {
		return
	}
	if n := ic.c.leases.nodeOf(a.Attr.Ino); n != nil && n.accessOnly && n.recalls == 0 && n.mutating == 0 && o.id > n.changedAfter {
		n.editExtra().access = new(a.Attr)
	}
}

// accessLocal answers a GetAccess under an access lease, if it can.
func (ic *inodeCache) accessLocal(r *request, ino meta.Ino) (done bool) {
	ic.servesKernel = true
	n := ic.c.leases.nodeOf(ino)
	if n == nil || n.readExtra().access == nil || !ic.c.ses.leasesValid() {
		return false
	}
	ic.c.leases.touchNode(n)
	ic.c.answer(r, &meta.AttrResult{Attr: *n.extra.access}, nil)
	return true
}

// isContended reports whether a directory has an access lease.
func (ic *inodeCache) isContended(dir meta.Ino) bool {
	n := ic.c.leases.nodeOf(dir)
	return n != nil && n.accessOnly
}

func (ic *inodeCache) isOfContendedDir(result any) bool {
	a, ok := result.(*meta.AttrResult)
	return ok && a.Attr.IsDir() && ic.isContended(a.Attr.Ino)
}

// lookupWithContent sends a Lookup in a contended directory as a meta.LookupFile, because no listing
// can prefetch the maps there. It reports whether it took over the request.
func (ic *inodeCache) lookupWithContent(r *request, lookup *meta.Lookup) bool {
	c := ic.c
	if r.done || !ic.looksUpFiles || !ic.isContended(lookup.Parent) {
		return false
	}
	if ic.absent.has(lookup) {
		c.answer(r, nil, errs.E("lookup", errs.NotExist, lookup.Name, nil))
		return true
	}
	ic.absent.askBeside(lookup)
	o := &op{body: &meta.LookupFile{Lookup: *lookup}, afterSeq: c.seqBeforeRead(lookup), awaited: true}
	o.done = func(res meta.Result, err error) {
		o.body = lookup
		list, ok := res.(*meta.ListResult)
		if !ok || len(list.Page.Entries) != 1 {
			c.onServerReply(r, o, res, err)
			return
		}
		c.onServerReply(r, o, &meta.EntryResult{Attr: list.Page.Entries[0].Attr}, nil)
		for i := range list.Maps {
			c.reads.cacheListedMap(o, c.leases.grantedNode(o, list.Maps[i].Attr.Ino), &list.Maps[i])
		}
	}
	r.op = o
	c.log.flushTo = max(c.log.flushTo, o.afterSeq)
	c.ops.submit(o)
	return true
}

// ownRecall is the id of a recall that the client starts itself. The servers count from 1.
const ownRecall = 0

// shareWhenClosed gives up the write lease of a file that was created in a contended directory.
// Another mount is likely to need it next, and would wait for a recall.
func (lt *leases) shareWhenClosed(ino meta.Ino) {
	n := lt.nodeOf(ino)
	if n == nil || !n.forOthers || n.localLocks || lt.usableLease(n) != meta.LeaseWrite || lt.c.ses.phase != phaseReady {
		return
	}
	name := n.readExtra().heldName
	lt.c.onRecall(&meta.Recall{ID: ownRecall, Items: []meta.RecallItem{{Ino: ino, Mode: meta.RecallDowngrade}}})
	n.forOthers, n.editExtra().heldName = false, name
}

// dropAccess is called before an inode's mode or owner may change, and when its lease ends.
func (ic *inodeCache) dropAccess(n *node) {
	ic.absent.drop(n.ino)
	if n.extra != nil {
		n.extra.access = nil
	}
}
