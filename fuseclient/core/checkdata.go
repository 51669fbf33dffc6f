package core

import "agentdrive/metaserver/meta"

// checkData is the part of CheckInvariants for buffered data and extent maps.
// It describes a violation, or returns "".
func (c *Client) checkData() (bad string) {
	if n := c.wb.buf.queue.Len(); n != c.wb.buf.parts {
		return "parts being published are not in the queue by age"
	}
	for _, ino := range c.reads.maps.Files() {
		if n := c.leases.nodeOf(ino); n == nil || n.lease < meta.LeaseRead {
			return "a map is kept without a lease"
		}
	}
	if err := c.reads.maps.Check(); err != nil {
		return err.Error()
	}
	c.wb.files.Scan(func(_ meta.Ino, f *file) bool {
		bad = c.checkLoggedParts(f)
		return bad == ""
	})
	return bad
}

// checkLoggedParts checks one file's parts against their log records.
func (c *Client) checkLoggedParts(f *file) string {
	if f.loggedParts > len(f.parts) {
		return "more parts are logged than exist"
	}
	for i, p := range f.parts {
		switch r := p.rec; {
		case (r != nil) != (i < f.loggedParts):
			return "logged parts do not come first"
		case r == nil:
		case r.seq <= c.log.acked || r.seq > c.log.last:
			return "the record of a part is not in the log"
		case i > 0 && f.parts[i-1].rec.seq > r.seq:
			return "records of a file are out of order"
		case r.ready && !p.ready:
			return "a record is ready before its block"
		}
		for _, s := range p.visible {
			if len(s.data) == 0 || s.end() > p.end() {
				return "a part's visible spans exceed its data"
			}
		}
	}
	n := c.leases.nodeOf(f.ino)
	if f.dirty.bytes > 0 || len(f.parts) > f.loggedParts {
		if n == nil || n.lease != meta.LeaseWrite {
			return "unlogged data without a write lease"
		}
		if n.attrValid && n.attr.Size < f.dirty.end() {
			return "a file is shorter than its data"
		}
	}
	return ""
}
