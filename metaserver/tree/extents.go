package tree

import (
	"cmp"
	"math"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// change is what an operation does to the extents of one file.
type change struct {
	drop []extent // records that go
	put  []extent // records that come, or stay under another form
}

// collect reads extents of n in key order, beginning with the first that ends
// above from, as long as want says true. limit bounds how many it takes; more
// reports that the bound ended it.
func (s Space) collect(v kv.View, n *inode, from uint64, limit int, want func(*extent) bool) (list []extent, more bool, err error) {
	return s.collectUpTo(v, n, from, meta.MaxSize, limit, want)
}

// collectUpTo is collect for a caller that needs no extent which starts above to. In a fork,
// the next one may lie behind any number of tombstones.
func (s Space) collectUpTo(v kv.View, n *inode, from, to uint64, limit int, want func(*extent) bool) (list []extent, more bool, err error) {
	if n.Content == 0 {
		return nil, false, nil
	}
	end := key(prefixExtent, uint64(s.Layer), n.Content+1)
	if to < meta.MaxSize && layered(v) != nil {
		end = s.extentKey(n.Content, to+chunk.MaxBlock)
	}
	var failed error
	err = v.Scan(s.extentKey(n.Content, from), end, func(k, val []byte) bool {
		var e extent
		if e, failed = decodeExtent(k, val); failed != nil || !want(&e) {
			return false
		}
		if more = len(list) >= limit; more {
			return false
		}
		list = append(list, e)
		return true
	})
	return list, more, cmp.Or(err, failed)
}

// reach shortens the range [from, to) of a content so that reading its first limit extents passes at
// most maxCut tombstones, and returns its end and their number. For example, a fork that has truncated an
// inherited file of a million extents has a million tombstones behind the file's end.
func (u *unit) reach(content, from, to uint64, limit int) (end uint64, tombstones int, err error) {
	if u.layered == nil || u.st.Version < meta.GateBoundedScans || limit == math.MaxInt || from >= to {
		return to, 0, nil
	}
	tombstones, last, err := u.layered.CountHidden(u.extentKey(content, from), u.extentKey(content, to), limit, maxCut)
	if last != nil {
		to = keyInt(last, 2) + 1
	}
	return to, tombstones, err
}

// upTo is the bound of collectUpTo in a scan that had none before meta.ClusterV5.
func (u *unit) upTo(to uint64) uint64 {
	if u.st.Version < meta.GateBoundedScans {
		return meta.MaxSize
	}
	return to
}

// without gives the parts of e outside [lo, hi). Their versions stay.
func (e *extent) without(lo, hi uint64) []extent {
	var parts []extent
	if e.Off < lo {
		parts = append(parts, e.part(e.Off, min(lo, e.end())))
	}
	if e.end() > hi {
		parts = append(parts, e.part(max(hi, e.Off), e.end()))
	}
	return parts
}

// part gives the range [lo, hi) of e as an extent.
func (e *extent) part(lo, hi uint64) extent {
	p := *e
	skip := uint32(lo - e.Off)
	p.Off, p.Len = lo, uint32(hi-lo)
	if e.Kind == meta.ExtentInline {
		p.Inline = e.Inline[skip : skip+p.Len]
	} else {
		p.BlockOff += skip
	}
	return p
}

// execute writes a change of n's extents and books blocks and bytes. Dead
// extents were counted in Bytes while they waited, so every dropped byte is
// subtracted.
func (u *unit) execute(n *node, ch change, fresh []newBlock) {
	u.fresh = append(u.fresh, fresh...)
	var add, sub uint64
	for i := range ch.put {
		e := &ch.put[i]
		add += uint64(e.Len)
		if e.Kind == meta.ExtentBlock {
			u.deltas = append(u.deltas, delta{e.Block, int64(e.Len)})
		}
	}
	for i := range ch.drop {
		e := &ch.drop[i]
		sub += uint64(e.Len)
		if e.Kind == meta.ExtentBlock {
			u.deltas = append(u.deltas, delta{e.Block, -int64(e.Len)})
		}
	}
	for i := range ch.drop {
		u.del(u.extentKey(n.Content, ch.drop[i].end()-1))
	}
	for i := range ch.put {
		u.set(u.extentKey(n.Content, ch.put[i].end()-1), encode(&ch.put[i]))
	}
	n.Extents += uint64(len(ch.put)) - uint64(len(ch.drop))
	u.resize(n, add, sub)
}

// dropDirectly is the largest number of extents that an operation which ends a
// whole content removes itself.
const dropDirectly = 16

// dropContent ends the content of n: at once if it is small, else by handing
// it to the queue under its content id.
func (u *unit) dropContent(n *node) error {
	all, small, err := u.fewExtents(n)
	if err != nil {
		return err
	}
	if small {
		u.execute(n, change{drop: all}, nil)
	} else {
		u.enqueueGC(gcContent, n.Content, gcTask{})
		u.resize(n, 0, n.Bytes)
		n.Content, n.Extents = 0, 0
	}
	n.Trim = trim{}
	return nil
}

// fewExtents returns all extents of n, unless they are many or lie among many tombstones.
func (u *unit) fewExtents(n *node) (all []extent, ok bool, err error) {
	if n.Extents > dropDirectly {
		return nil, false, nil
	}
	if all, err = u.extentsFromEnd(n); err != nil || uint64(len(all)) == n.Extents {
		return all, true, err
	}
	end, _, err := u.reach(n.Content, 0, meta.MaxSize, dropDirectly)
	if err != nil || end < meta.MaxSize {
		return nil, false, err
	}
	all, _, err = u.collect(u.tx, &n.inode, 0, math.MaxInt, func(*extent) bool { return true })
	return all, true, err
}

// extentsFromEnd returns the extents between the last hole of n and its end, ascending. The key of an extent
// is its last byte, so this needs no scan, which in a fork would merge two ranges of each layer.
func (u *unit) extentsFromEnd(n *node) (list []extent, _ error) {
	for end := n.Size; end > 0 && uint64(len(list)) < n.Extents; end = list[0].Off {
		k := u.extentKey(n.Content, end-1)
		val, ok, err := u.tx.Get(k)
		if err != nil || !ok {
			return list, err
		}
		e, err := decodeExtent(k, val)
		if err != nil {
			return nil, err
		}
		list = slices.Insert(list, 0, e)
	}
	return list, nil
}

// truncate removes the content of n, a regular file, from size on. The size
// itself is an attribute: rules.SetAttr sets it.
func (u *unit) truncate(n *node, size uint64) error {
	version := n.DataVersion + 1
	switch {
	case size == 0 && n.Extents > 0:
		return u.dropContent(n)
	case size < n.Size && n.Extents > 0:
		return u.cutTail(n, size, version)
	}
	return nil
}

// cutTail removes content from size on, and marks it dead if it is much.
func (u *unit) cutTail(n *node, size, version uint64) error {
	end, _, err := u.reach(n.Content, size, n.Size, min(u.maxCut(), maxCut))
	// An unbounded operation must not fail for a pending trim, so it then passes the tombstones.
	more := end < n.Size && (u.maxCut() < math.MaxInt || n.Trim.To == 0 || size <= n.Trim.From)
	var tail []extent
	if err == nil && !more { // dead extents beyond the file's end are left to their trim
		tail, more, err = u.collectUpTo(u.tx, &n.inode, size, u.upTo(n.Size), u.maxCut(), func(*extent) bool { return true })
	}
	if err != nil {
		return err
	}
	var ch change
	if !more {
		for i := range tail {
			ch.drop = append(ch.drop, tail[i])
			if !tail[i].isTrimmed(n.Trim) {
				ch.put = append(ch.put, tail[i].without(size, meta.MaxSize)...)
			}
		}
		u.execute(n, ch, nil)
		return nil
	}
	if tail, err = u.straddler(n, size); err != nil {
		return err
	}
	if err := u.mark(n, trim{From: size, To: meta.MaxSize, Version: version}); err != nil {
		return err
	}
	for i := range tail {
		ch.drop = append(ch.drop, tail[i])
		ch.put = append(ch.put, tail[i].without(size, meta.MaxSize)...)
	}
	u.execute(n, ch, nil)
	return nil
}

// mark notes that a range is dead. A range that contains the one marked
// before replaces it.
func (u *unit) mark(n *node, t trim) error {
	if n.Trim.To != 0 && (t.From > n.Trim.From || t.To < n.Trim.To) {
		return fail("tree.trim", errs.Again, "inode %d has a trim pending", n.Ino)
	}
	n.Trim = t
	n.dirty = true
	u.enqueueGC(gcTrim, uint64(n.Ino), gcTask{Next: t.From})
	return nil
}

// straddler gives the living extent that has bytes on both sides of at, if
// there is one. Dead ones in front of it are passed over, at most maxCut. Call
// it before the range behind or around at is marked.
func (u *unit) straddler(n *node, at uint64) ([]extent, error) {
	found, more, err := u.collectUpTo(u.tx, &n.inode, at, u.upTo(at), u.maxCut(), func(e *extent) bool {
		return e.isTrimmed(n.Trim) || e.Off < at
	})
	if err != nil {
		return nil, err
	}
	if more {
		return nil, fail("tree.trim", errs.Again, "inode %d has a trim pending", n.Ino)
	}
	return slices.DeleteFunc(found, func(e extent) bool { return e.isTrimmed(n.Trim) }), nil
}
