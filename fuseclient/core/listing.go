package core

import "agentdrive/metaserver/meta"

// Under a write lease of a directory a new name needs no server if it is known that
// nothing has it. A directory that was made here, or listed, is known whole. Of another
// one each new name would cost a question, so from the second on all names are asked
// for at once, a page at a time: a thousand of them cost little more than one.

const (
	namesPerMiss = 1000 // names that are worth a question less
	namesPerPage = 1024
	listPause    = 64 // look-ups after a listing that was of no use, before the next
)

// listFirst has the names of a directory listed before a look-up of one that is not
// known, where that is worth it. It reports whether the request goes on that way.
func (ic *inodeCache) listFirst(r *request, o *meta.Lookup) bool {
	n := ic.c.leases.nodeOf(o.Parent)
	if r.done || !ic.c.leases.owned(n) {
		return false
	}
	d := ic.dirOf(n)
	if d.misses++; d.listed == listedAll || d.misses < 2 || uint64(d.misses)*namesPerMiss < n.attr.Size {
		return false
	}
	ic.listMore(r, o, d.listed)
	return true
}

// listMore asks for the next page, and answers the look-up when it can.
func (ic *inodeCache) listMore(r *request, o *meta.Lookup, from uint64) {
	body := &meta.ReadDir{Dir: o.Parent, Cookie: from, Limit: namesPerPage}
	x := &op{body: body, after: ic.c.readAfter(body), forReq: true}
	ic.c.log.want = max(ic.c.log.want, x.after)
	x.done = func(res meta.Result, err error) {
		ic.learnRead(x, res, err)
		r.op = nil
		if r.done || err == nil && ic.readLocal(r, o) {
			return
		}
		if n := ic.c.leases.nodeOf(o.Parent); err == nil && ic.c.leases.owned(n) && n.dir != nil && n.dir.listed > from && n.dir.listed != listedAll {
			ic.listMore(r, o, n.dir.listed)
			return
		}
		if n := ic.c.leases.nodeOf(o.Parent); n != nil && n.dir != nil {
			n.dir.misses = -listPause // others want the directory, too
		}
		ic.c.call(r, o)
	}
	r.op = x
	ic.c.ops.submit(x)
}
