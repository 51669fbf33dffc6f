package core

import "agentdrive/metaserver/meta"

// Under a directory's write lease, creating a name needs no round trip if the
// name is known not to exist. That is known for a directory that this client
// created or listed. In any other directory each new name would cost a Lookup.
// So from the second miss on, the client lists the directory instead, a page at
// a time: a thousand names cost little more than one.

const (
	namesPerMiss = 1000 // names worth listing to save one Lookup
	namesPerPage = 1024
	listBackoff  = 64 // misses to ignore after a listing that did not help
)

// listBeforeLookup lists a directory to answer a Lookup that missed the cache,
// if that is worthwhile. It reports whether it took over the request.
func (ic *inodeCache) listBeforeLookup(r *request, o *meta.Lookup) bool {
	n := ic.c.leases.nodeOf(o.Parent)
	if r.done || !ic.c.leases.canMutate(n) {
		return false
	}
	d := ic.ensureDir(n)
	d.misses++
	worthwhile := d.misses >= 2 && uint64(d.misses)*namesPerMiss >= n.attr.Size || ic.listsAtOnce(n)
	if d.listedTo == listedAll || !worthwhile {
		return false
	}
	ic.listNextPage(r, o, d.listedTo)
	return true
}

// listsAtOnce reports whether the first miss in a directory should list it. The
// cache is empty at the start of each time slice, so more misses will follow, and
// a later listing would have to wait for the log.
func (ic *inodeCache) listsAtOnce(n *node) bool {
	return ic.c.slicer.isBusy(n.ino) && n.attr.Size <= namesPerPage && ic.ensureDir(n).listedTo == 0 && n.dir.misses >= 0
}

// listNextPage fetches the next page, and answers the Lookup once the cache
// can.
func (ic *inodeCache) listNextPage(r *request, o *meta.Lookup, from uint64) {
	body := &meta.ReadDir{Dir: o.Parent, Cookie: from, Limit: namesPerPage}
	x := &op{body: body, afterSeq: ic.c.seqBeforeRead(body), awaited: true}
	ic.c.log.flushTo = max(ic.c.log.flushTo, x.afterSeq)
	x.done = func(res meta.Result, err error) {
		ic.cacheReadResult(x, res, err)
		r.op = nil
		if r.done || err == nil && ic.readLocal(r, o) {
			return
		}
		if n := ic.c.leases.nodeOf(o.Parent); err == nil && ic.c.leases.canMutate(n) && n.dir != nil &&
			n.dir.listedTo > from && n.dir.listedTo != listedAll {
			ic.listNextPage(r, o, n.dir.listedTo)
			return
		}
		if n := ic.c.leases.nodeOf(o.Parent); n != nil && n.dir != nil {
			n.dir.misses = -listBackoff // the directory is contended
		}
		ic.c.callServer(r, o)
	}
	r.op = x
	ic.c.ops.submit(x)
}
