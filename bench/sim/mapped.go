package sim

import (
	"slices"

	"agentdrive/metaserver/meta"

	client_core "agentdrive/fuseclient/core"
)

// Mappings: a load or store takes the page as it is and asks nobody; one that
// is not there is read. Dirty pages are written back after a while, by msync,
// fsync and close, and before the kernel forgets them.

// mappings is the part of a ref that has to do with mappings.
type mappings struct {
	dirty   map[uint32]bool
	writing map[uint32]bool // pages whose WRITE is in flight
	settled []func()        // wait for those
	frozen  int             // own appends and SETATTRs of the size: no WRITE leaves meanwhile
	held    bool            // a WRITE was kept back
	doomed  map[uint32]bool // pages to be forgotten once they are written
}

func (r *ref) isDirty(off, end uint32) bool {
	for u := range r.maps.dirty {
		if u >= off && u < end {
			return true
		}
	}
	return r.isWriting(off, end)
}

func (r *ref) isWriting(off, end uint32) bool {
	for u := range r.maps.writing {
		if u >= off && u < end {
			return true
		}
	}
	return false
}

// mapped carries out a step about a mapping of an open file.
func (k *kernel) mapped(h *handle, x Step) {
	u := x.B % 24
	switch x.Kind {
	case Load:
		k.load(h, u)
	case Store:
		k.store(h, u)
	case Msync:
		k.sync(h, client_core.Fsync{Ino: h.ref.ino}, nil)
	}
}

// mayLoad reports whether a page that is loaded now must be the truth: not while
// the daemon is stopped or was just now, nor while pages without a lease are
// there, which live for about a millisecond (rule C6).
func (k *kernel) mayLoad(ino meta.Ino) bool {
	c := k.c
	return !k.dead && !c.paused && c.w.now > c.woken+lossGrace && !k.ad.pagesPending(ino)
}

// load reads one unit through a mapping.
func (k *kernel) load(h *handle, u uint32) {
	a := k.begin(h.ref)
	h.busy++
	a.fault(h, u, 0, func(p page) {
		if p != nil && k.mayLoad(h.ref.ino) && a.lost == k.c.lost {
			k.c.w.history.loads++
			k.c.w.data.check(k.c, h.ref.ino, a.inv, u, 1, p)
		}
		h.busy--
		a.end()
	})
}

// store writes one unit through a mapping.
func (k *kernel) store(h *handle, u uint32) {
	a := k.begin(h.ref)
	h.busy++
	r := h.ref
	end := func() {
		h.busy--
		a.end()
	}
	a.fault(h, u, 0, func(p page) {
		// A read can leave pages beyond the cached size. A store there raises SIGBUS.
		if p == nil || r.pages[u] == nil || r.isWriting(u, u+1) || uint64(u)*unit >= r.attr.Size {
			end()
			return
		}
		x := k.c.w.data.begin(k.c, r.ino, u, 1)
		x.known, x.mapped = true, true
		r.pages[u] = x.content()
		r.markDirty(u)
		x.resp = k.c.w.observe()
		k.c.w.note("%s stores write %d in unit %d of inode %d", k.c.name, x.id, u, r.ino)
		k.writeBackLater(r)
		end()
	})
}

func (r *ref) markDirty(u uint32) {
	if r.maps.dirty == nil {
		r.maps.dirty, r.maps.writing, r.maps.doomed = map[uint32]bool{}, map[uint32]bool{}, map[uint32]bool{}
	}
	r.maps.dirty[u] = true
}

func (k *kernel) writeBackLater(r *ref) {
	k.c.w.after(span(k.c.rng, 5*ms, 300*ms), func() { k.writeBack(r, 0, ^uint32(0)) })
}

// faults bounds how often a page that vanishes is read again.
const faults = 20

// fault gives the page of a unit, or nil: beyond the end of file (SIGBUS), or
// it could not be read.
func (a *app) fault(h *handle, u uint32, try int, fn func(page)) {
	k, r := a.k, h.ref
	k.pagesFree(r, u, u+1, func() {
		switch {
		case r.pages[u] != nil:
			fn(r.pages[u])
		case uint64(u)*unit >= r.attr.Size || k.dead || try == faults:
			fn(nil)
		default:
			k.lockPages(r, u, u+1, func() {
				a.fetch(h, u, u+1, func(data []byte, err error) {
					if err != nil || len(data) == 0 {
						fn(nil)
						return
					}
					a.fault(h, u, try+1, fn)
				})
			})
		}
	})
}

// writeBack sends the dirty pages of [off, end).
func (k *kernel) writeBack(r *ref, off, end uint32) {
	if r.maps.frozen > 0 && !k.dead {
		r.maps.held = true
		return // sent when the append or SETATTR is over
	}
	var list []uint32
	for u := range r.maps.dirty {
		if u >= off && u < end && !r.maps.writing[u] {
			list = append(list, u)
		}
	}
	slices.Sort(list)
	for len(list) > 0 {
		n := 1
		for n < len(list) && list[n] == list[0]+uint32(n) {
			n++
		}
		k.writePages(r, list[:n])
		list = list[n:]
	}
}

// writePages sends one WRITE of dirty pages, up to the end of file.
func (k *kernel) writePages(r *ref, units []uint32) {
	var data []byte
	for _, u := range units {
		delete(r.maps.dirty, u)
		if uint64(u)*unit < r.attr.Size && r.pages[u] != nil {
			data = append(data, r.pages[u]...)
		}
	}
	if len(data) == 0 {
		k.c.w.after(0, func() { k.settle(r) })
		return
	}
	for _, u := range units {
		r.maps.writing[u] = true
	}
	k.c.w.driven += uint64(len(data))
	ids := k.c.w.data.inPages(data)
	k.issue(client_core.WriteFile{Ino: r.ino, Off: uint64(units[0]) * unit, Data: data, Writeback: true}, func(a client_core.Answer) {
		for _, u := range units {
			delete(r.maps.writing, u)
			if r.maps.doomed[u] && !r.maps.dirty[u] {
				delete(r.maps.doomed, u)
				delete(r.pages, u)
			}
		}
		if a.Err != nil {
			k.c.w.data.pagesLost(ids)
		}
		k.settle(r)
	}, r)
}

// settle lets those look again who wait for pages to be written.
func (k *kernel) settle(r *ref) {
	waiting := r.maps.settled
	r.maps.settled = nil
	for _, fn := range waiting {
		fn()
	}
}

// clean writes the dirty pages of [off, end) back and waits until none is left.
func (k *kernel) clean(r *ref, off, end uint32, fn func()) {
	if !r.isDirty(off, end) {
		fn()
		return
	}
	r.maps.settled = append(r.maps.settled, func() { k.clean(r, off, end, fn) })
	k.writeBack(r, off, end)
}

// purge makes a kernel forget pages of [off, end), once nobody has them locked
// and the dirty ones are written.
func (k *kernel) purge(r *ref, off, end uint32, fn func()) {
	k.pagesFree(r, off, end, func() {
		if r.isDirty(off, end) {
			k.clean(r, off, end, func() { k.purge(r, off, end, fn) })
			return
		}
		k.dropPages(r, off, end)
		fn()
	})
}

// freeze keeps WRITEs of dirty pages back, and waits for those in flight. The kernel does
// that for an own SETATTR of the size, and the adapter for an append.
func (k *kernel) freeze(r *ref, fn func()) {
	r.maps.frozen++
	var wait func()
	wait = func() {
		if !r.isWriting(0, ^uint32(0)) {
			fn()
			return
		}
		r.maps.settled = append(r.maps.settled, wait)
	}
	wait()
}

func (k *kernel) thaw(r *ref) {
	if r.maps.frozen--; r.maps.frozen == 0 {
		r.maps.held = false
		k.writeBack(r, 0, ^uint32(0))
		k.settle(r)
	}
}

// finishAppend ends the freeze of an append that began at the kernel's size. If the append has landed
// lower, the adapter drops its pages, and omits the appended bytes from their writeback.
func (k *kernel) finishAppend(r *ref, x *dataWrite, size uint32) {
	for u := x.off; x.known && x.off < size && u < x.off+x.n; u++ {
		if r.maps.dirty[u] {
			delete(r.maps.dirty, u)
			delete(r.pages, u)
		}
	}
	if r.maps.held {
		k.thaw(r)
	} else {
		r.maps.frozen--
	}
}

// inPages lists the writes whose content is in pages.
func (d *dataOracle) inPages(data []byte) (list []*dataWrite) {
	for i := 0; i+unit <= len(data); i += unit {
		if id := idOf(data[i:]); id != 0 && id <= uint64(len(d.all)) && d.all[id-1].mapped {
			list = append(list, d.all[id-1])
		}
	}
	return list
}

// pagesLost notes stores whose pages could not be written, with those that they had
// replaced there: the next msync says so.
func (d *dataOracle) pagesLost(list []*dataWrite) {
	for _, x := range list {
		for _, y := range d.files[x.ino] {
			if y.client == x.client && y.mapped && y.off == x.off && y.id <= x.id && y.pub == 0 {
				y.lost, y.reported = true, true
			}
		}
	}
}
