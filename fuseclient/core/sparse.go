package core

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// fallocate has the servers execute x after the file's buffered writes, in as many
// steps as they need. The adapter has checked the cluster version.
func (c *Client) fallocate(r *request, x *meta.Fallocate) {
	if r.done {
		return
	}
	if f, ok := c.wb.files.Get(x.Ino); ok && f.stickyErr != nil {
		c.answer(r, nil, f.stickyErr)
		return
	}
	r.op = &op{body: x, awaited: true, req: r.id, done: func(res meta.Result, err error) {
		a, ok := res.(*meta.AttrResult)
		if err == nil && (!ok || a.Off < x.Off) {
			err = errs.E("fallocate", errs.Corrupt, "unexpected result", nil)
		}
		if x.Punch && (err != nil || r.done) {
			// Part of the range may be gone, but the kernel drops pages only on success.
			c.inval.invalidate([]Inval{{Ino: x.Ino}}, nil)
		}
		if err != nil {
			c.reads.dropMap(x.Ino)
			c.answer(r, nil, err)
			return
		}
		c.wb.raiseMinMapVersion(a.Attr)
		c.reads.punchMap(x, a)
		if end := x.Off + x.Len; a.Off < end {
			rest := *x
			rest.Off, rest.Len = a.Off, end-a.Off
			c.fallocate(r, &rest)
			return
		}
		c.answer(r, c.acceptResult(a, true), nil)
	}}
	c.submitMutation(r.op)
}

// afterWrites calls fn once the servers have all earlier writes to a file. If those
// are lost instead, the request fails.
func (c *Client) afterWrites(ino meta.Ino, r *request, fn func()) {
	c.wb.afterDeferredWrites(ino, r, func() {
		c.wb.afterPublish(ino, r, func(err error) {
			if err != nil {
				c.answer(r, nil, err)
			} else if !r.done {
				fn()
			}
		})
	})
}

// SeekFile finds the first data at or after Off, or with Hole the first hole. The
// end of the file counts as a hole. Answer: *SeekResult.
type SeekFile struct {
	Ino  meta.Ino
	Off  uint64
	Hole bool
	// Stop, unless 0, lets the search end at any offset from there on, as if it had found a match.
	Stop uint64
}

// SeekResult answers SeekFile.
type SeekResult struct {
	Off   uint64
	Found bool // false is ENXIO: the search began at or past the end, or no data follows
}

func (c *Client) seekFile(r *request, s SeekFile) {
	n := c.leases.nodeOf(s.Ino)
	if !c.leases.canRead(n) || !n.attrValid || n.bytesEstimated || n.attr.Bytes != n.attr.Size {
		c.afterWrites(s.Ino, r, func() { c.seekFrom(r, s, s.Off, 1) })
		return
	}
	// No holes. grep and cp ask this of ordinary files, so it must cost no round trip.
	res := &SeekResult{Off: s.Off, Found: s.Off < n.attr.Size}
	if s.Hole {
		res.Off = n.attr.Size
	}
	c.answer(r, res, nil)
}

// seekFrom scans the extent map from pos on, in pages of growing size.
func (c *Client) seekFrom(r *request, s SeekFile, pos uint64, limit uint32) {
	o := &op{body: &meta.ReadMap{Ino: s.Ino, Off: pos, Len: meta.MaxSize, Limit: limit}, awaited: true}
	o.done = func(res meta.Result, err error) {
		c.cache.cacheReadResult(o, res, err)
		m, ok := res.(*meta.MapResult)
		if err == nil && (!ok || pos < m.Attr.Size && m.Covered <= pos) {
			err = errs.E("seek", errs.Corrupt, "unexpected result", nil)
		}
		if err != nil || r.done {
			c.answer(r, nil, err)
			return
		}
		size, at := m.Attr.Size, s.search(m, pos)
		if at >= m.Covered && at < size && (s.Stop == 0 || at < s.Stop) {
			c.seekFrom(r, s, at, min(16*limit, mapLimit))
			return
		}
		c.answer(r, &SeekResult{Off: min(at, size), Found: s.Off < size && (s.Hole || at < size)}, nil)
	}
	r.op = o
	c.ops.submit(o)
}

// search returns the first match at or after pos, or m.Covered if the page has none.
func (s SeekFile) search(m *meta.MapResult, pos uint64) uint64 {
	if !s.Hole {
		if len(m.Extents) == 0 {
			return m.Covered
		}
		return max(pos, m.Extents[0].Off)
	}
	for i := 0; i < len(m.Extents) && m.Extents[i].Off <= pos; i++ {
		pos = m.Extents[i].Off + uint64(m.Extents[i].Len)
	}
	return pos
}
