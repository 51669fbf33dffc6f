package core

import (
	"slices"

	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
)

// purge tracks the invalidation of pages that have outlived their lease. The
// session has ended or may have, or the mount has released the lease without a
// recall, so other mounts may have changed the data.
// Invalidation takes time if a READ has pages locked, and until it finishes the
// kernel could serve stale pages. A recall does not have this problem, because
// nothing changes before its Ack.
//
// The kernel fetches attributes before a read unless it has them cached. So
// while an inode is being purged, its GetAttr waits and its attributes get no
// cache timeout.
type purge struct {
	inos    btree.Map[meta.Ino, int] // number of purges in progress for each inode
	retries []purgeRetry
	waits   []purgeWait

	starting bool // set while startPurge runs
}

// purgeRetry is an inode whose pages an open request may have had locked. The
// adapter skips such pages until the request is answered, so the purge is
// repeated then.
type purgeRetry struct {
	ino   meta.Ino
	tries int
}

// purgeTries bounds the retries, so that a continuous writer cannot prolong a
// purge forever.
const purgeTries = 3

type purgeWait struct {
	ino meta.Ino
	fn  func()
}

func (p *purge) has(ino meta.Ino) bool {
	if p.inos.Len() == 0 {
		return false
	}
	_, ok := p.inos.Get(ino)
	return ok
}

// purgeUnleased invalidates items that no lease covers any more.
func (iv *invalidator) purgeUnleased(items []Inval) {
	p := &iv.c.leases.purge
	var inos []meta.Ino
	for _, it := range items {
		if it.Ino != 0 && !it.Attr {
			inos = append(inos, it.Ino)
			n, _ := p.inos.Get(it.Ino)
			p.inos.Set(it.Ino, n+1)
		}
	}
	iv.startPurge(items, func() { iv.onPurged(inos, 1) })
}

// startPurge starts an invalidation that is marked as a purge.
func (iv *invalidator) startPurge(items []Inval, fn func()) {
	iv.c.leases.purge.starting = true
	iv.invalidate(items, fn)
	iv.c.leases.purge.starting = false
}

// onPurged finishes a purge and wakes the requests that waited for it.
func (iv *invalidator) onPurged(inos []meta.Ino, tries int) {
	p := &iv.c.leases.purge
	var busy []meta.Ino
	if tries < purgeTries {
		busy = iv.inodesBeingWritten()
	}
	for _, ino := range inos {
		switch n, _ := p.inos.Get(ino); {
		case slices.Contains(busy, ino):
			p.retries = append(p.retries, purgeRetry{ino, tries + 1})
		case n > 1:
			p.inos.Set(ino, n-1)
		default:
			p.inos.Delete(ino)
		}
	}
	waits := p.waits
	p.waits = nil
	for _, w := range waits {
		if p.has(w.ino) {
			p.waits = append(p.waits, w)
		} else {
			w.fn()
		}
	}
}

// inodesBeingWritten lists the inodes with an open write or truncation.
func (iv *invalidator) inodesBeingWritten() (inos []meta.Ino) {
	iv.c.reqs.Scan(func(_ ReqID, r *request) bool {
		switch o := r.args.(type) {
		case WriteFile:
			inos = append(inos, o.Ino)
		case *meta.SetAttr:
			if changesContent(o) {
				inos = append(inos, o.Ino)
			}
		}
		return true
	})
	return inos
}

// retryPurges repeats the purges whose open requests have been answered.
func (iv *invalidator) retryPurges() {
	p := &iv.c.leases.purge
	if len(p.retries) == 0 {
		return
	}
	busy, list := iv.inodesBeingWritten(), p.retries
	p.retries = nil
	for _, x := range list {
		if slices.Contains(busy, x.ino) {
			p.retries = append(p.retries, x)
		} else {
			iv.startPurge([]Inval{{Ino: x.ino}}, func() { iv.onPurged([]meta.Ino{x.ino}, x.tries) })
		}
	}
}

// deferUntilPurged postpones the answer to a GetAttr until the inode's pages
// are purged, and reports whether it did.
func (iv *invalidator) deferUntilPurged(r *request, result any) bool {
	o, ok := r.args.(*meta.GetAttr)
	if !ok || !iv.c.leases.purge.has(o.Ino) {
		return false
	}
	p := &iv.c.leases.purge
	// No cache timeout: the result predates the purge.
	p.waits = append(p.waits, purgeWait{o.Ino, func() { iv.c.answer(r, result, nil) }})
	return true
}
