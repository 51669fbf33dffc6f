package core

import (
	"slices"

	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
)

// purge is what goes on with pages that outlived what covered them: the session is
// over, or may be, others may have written since, and the kernel is told to forget
// them. That takes time where a READ holds some. A recall needs none of this: nothing
// changes elsewhere before its Ack.
//
// Whoever reads asks for attributes first, unless the kernel believes those it has.
// So while an inode is here, the answer to a GetAttr waits, and attributes get no
// lifetime.
type purge struct {
	inos  btree.Map[meta.Ino, int] // how many orders are out
	again []purgeAgain
	waits []purgeWait

	telling bool // while an order is given
}

// purgeAgain is an inode whose pages an own request may have held: the adapter leaves
// those until it is answered, and so the kernel is told once more then.
type purgeAgain struct {
	ino   meta.Ino
	tries int
}

// purgeTries bounds how often one who always writes can put that off.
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

// purgeLost makes the kernel forget what nothing covers any more.
func (iv *invalidator) purgeLost(items []Inval) {
	p := &iv.c.leases.purge
	var inos []meta.Ino
	for _, it := range items {
		if it.Ino != 0 && !it.Attr {
			inos = append(inos, it.Ino)
			n, _ := p.inos.Get(it.Ino)
			p.inos.Set(it.Ino, n+1)
		}
	}
	iv.startPurge(items, func() { iv.purged(inos, 1) })
}

// startPurge gives an order.
func (iv *invalidator) startPurge(items []Inval, fn func()) {
	iv.c.leases.purge.telling = true
	iv.invalidate(items, fn)
	iv.c.leases.purge.telling = false
}

// purged ends an order and lets those go on who waited for it.
func (iv *invalidator) purged(inos []meta.Ino, tries int) {
	p := &iv.c.leases.purge
	var held []meta.Ino
	if tries < purgeTries {
		held = iv.changingPages()
	}
	for _, ino := range inos {
		switch n, _ := p.inos.Get(ino); {
		case slices.Contains(held, ino):
			p.again = append(p.again, purgeAgain{ino, tries + 1})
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

// changingPages lists the inodes whose pages an open request changes.
func (iv *invalidator) changingPages() (inos []meta.Ino) {
	iv.c.reqs.Scan(func(_ ReqID, r *request) bool {
		switch o := r.what.(type) {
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

// purgeDue tells the kernel once more of pages that own requests held.
func (iv *invalidator) purgeDue() {
	p := &iv.c.leases.purge
	if len(p.again) == 0 {
		return
	}
	held, list := iv.changingPages(), p.again
	p.again = nil
	for _, x := range list {
		if slices.Contains(held, x.ino) {
			p.again = append(p.again, x)
		} else {
			iv.startPurge([]Inval{{Ino: x.ino}}, func() { iv.purged([]meta.Ino{x.ino}, x.tries) })
		}
	}
}

// afterPurge puts the answer to a GetAttr off until the kernel has forgotten the pages
// that are read next, and reports whether it must wait.
func (iv *invalidator) afterPurge(r *request, result any) bool {
	o, ok := r.what.(*meta.GetAttr)
	if !ok || !iv.c.leases.purge.has(o.Ino) {
		return false
	}
	p := &iv.c.leases.purge
	p.waits = append(p.waits, purgeWait{o.Ino, func() { iv.c.answer(r, result, nil) }}) // without a lifetime: it began before
	return true
}
