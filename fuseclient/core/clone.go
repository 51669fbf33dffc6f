package core

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// clone has the servers execute x after the buffered writes of both files. The
// adapter has checked the cluster version.
func (c *Client) clone(r *request, x *meta.Clone) {
	send := func() { c.afterWrites(x.Ino, r, func() { c.sendClone(r, x) }) }
	if meta.SourceSessionOf(x) != nil {
		send()
		return
	}
	c.afterWrites(x.Source, r, send)
}

func (c *Client) sendClone(r *request, x *meta.Clone) {
	if f, ok := c.wb.files.Get(x.Ino); ok && f.stickyErr != nil {
		c.answer(r, nil, f.stickyErr)
		return
	}
	r.op = &op{body: x, awaited: true, req: r.id, done: func(res meta.Result, err error) {
		a, ok := res.(*meta.AttrResult)
		if err == nil && (!ok || a.Off < x.Off || a.Off-x.Off > x.Len) {
			err = errs.E("clone", errs.Corrupt, "unexpected result", nil)
		}
		c.reads.dropMap(x.Ino) // maps fetched meanwhile may be older
		if err != nil {
			c.answer(r, nil, err)
			return
		}
		if r.done { // interrupted, and the kernel drops pages only on success
			c.inval.invalidate([]Inval{{Ino: x.Ino}}, nil)
		}
		c.wb.raiseMinMapVersion(a.Attr)
		c.answer(r, c.acceptResult(a, true), nil)
	}}
	c.submitMutation(r.op)
}
