package tree

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// fallocate executes Fallocate.
func (u *unit) fallocate(x *meta.Fallocate) (meta.Result, error) {
	const op = "tree.fallocate"
	switch {
	case u.Version < meta.GateFallocate:
		return nil, fail(op, errs.Unsupported, "needs cluster version %d", meta.GateFallocate)
	case x.Len == 0:
		return nil, fail(op, errs.Invalid, "empty range")
	case x.Off > meta.MaxSize || x.Len > meta.MaxSize-x.Off:
		return nil, fail(op, errs.FileTooLarge, "range %d+%d", x.Off, x.Len)
	}
	n, err := u.load(x.Ino)
	if err != nil {
		return nil, err
	}
	if err := rules.CheckWrite(&n.Attr); err != nil {
		return nil, err
	}
	end := x.Off + x.Len
	reached := end
	if x.Punch {
		if reached, err = u.punchHole(n, x.Off, end); err != nil {
			return nil, err
		}
	} else {
		// A lower bound that needs no scan: assume that the file's data is in the range.
		u.needed = x.Len - min(x.Len, n.Bytes, n.Size-min(n.Size, x.Off))
	}
	if x.KeepSize {
		end = 0
	}
	u.stamp().Wrote(&n.Attr, x.Cred, end, false)
	changed(n)
	return &meta.AttrResult{Attr: n.Attr, Off: reached}, nil
}

// punchHole removes up to maxCut extents from [lo, hi) and returns the offset up to
// which the range is now a hole. It leaves no trim behind: a file can have only
// one, and writes into a large trim are expensive.
func (u *unit) punchHole(n *node, lo, hi uint64) (reached uint64, err error) {
	if hi, _, err = u.reach(n.Content, lo, hi, u.maxCut()); err != nil {
		return 0, err
	}
	// An extent that ends at lo is included: if it is dead, it has the key that
	// the remainder of a cut extent needs.
	found, more, err := u.collectUpTo(u.tx, &n.inode, max(lo, 1)-1, hi, max(u.maxCut(), 2), func(e *extent) bool {
		return e.Off < hi || e.isTrimmed(n.Trim)
	})
	if err != nil {
		return 0, err
	}
	var ch change
	reached = lo
	for i := range found {
		switch e := &found[i]; {
		case e.isTrimmed(n.Trim):
			ch.drop = append(ch.drop, *e)
		case e.end() > lo:
			ch.drop = append(ch.drop, *e)
			ch.put = append(ch.put, e.without(lo, hi)...)
			reached = min(e.end(), hi)
		}
	}
	if !more {
		reached = hi
	}
	u.execute(n, ch, nil)
	return reached, nil
}
