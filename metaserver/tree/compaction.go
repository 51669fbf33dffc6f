package tree

import (
	"cmp"
	"math"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

const (
	// Window is the aligned range of a file that compaction judges at a time. An
	// extent belongs to the window of its last byte.
	Window = chunk.MaxBlock
	// MaxPlanExtents bounds the extents of one Plan.
	MaxPlanExtents = 1024
	// TinyFile is the size up to which a file stays inline until it is cold:
	// reading it then takes one round trip less.
	TinyFile = 4 << 10
	// minPacked is the least inline data of a tiny file that is worth a reference to a block.
	minPacked = 64
	// minFragments is the least number of extents that merging must remove.
	minFragments = 4
)

// Policy says when data is worth rewriting.
type Policy struct {
	// LivePercent: extents leave a block of which less than this is live.
	LivePercent uint64
	// MergeBytes: a whole window is rewritten if that costs at most this many
	// bytes for each extent that it removes.
	MergeBytes uint64
	// MergeBudget: so is a window of up to this many bytes, if that removes half
	// of its extents.
	MergeBudget uint64
	// InlineBytes: a window's inline data moves once there is this much.
	InlineBytes uint64
	// PackBefore: that of a tiny file moves if its ctime is earlier. 0 means never.
	PackBefore int64
}

// Plan lists the extents of one window that are worth rewriting.
type Plan struct {
	Ino     meta.Ino
	Parent  meta.Ino // 0 if the file has several names or none
	Version uint64   // DataVersion
	Extents []meta.Extent
	Blocks  map[chunk.BlockID]BlockRec // includes those that Extents name
	Next    uint64                     // where to continue; meta.MaxSize at the end

	Tiny      bool // the file has at most TinyFile bytes
	Unpacked  bool // it is tiny, and only Policy.PackBefore keeps its data inline
	Ctime     int64
	ListOrder uint32 // ascends in a listing of Parent
}

// PlanCompaction judges the first window that has data in [from, to), by the
// policy for its number. errs.Again: the file has a trim pending.
func (s Space) PlanCompaction(v kv.View, ino meta.Ino, from, to uint64, policyOf func(window uint64) Policy) (Plan, error) {
	v = s.view(v)
	p := Plan{Ino: ino, Next: meta.MaxSize, Blocks: map[chunk.BlockID]BlockRec{}}
	n, err := s.inode(v, ino)
	switch {
	case errs.Is(err, errs.Stale):
		return p, nil
	case err != nil:
		return p, err
	case n.Trim.To != 0:
		return p, fail("tree.compact", errs.Again, "inode %d has a trim pending", ino)
	}
	p.Parent, p.Version = n.Parent, n.DataVersion
	p.Tiny, p.Ctime, p.ListOrder = n.Bytes <= TinyFile, n.Ctime, n.NameHint
	window := uint64(math.MaxUint64)
	found, _, err := s.collect(v, n, from, MaxPlanExtents, func(e *extent) bool {
		window = min(window, (e.end()-1)/Window)
		return e.end() <= min(to, (window+1)*Window)
	})
	if err != nil || len(found) == 0 {
		return p, err
	}
	if end := found[len(found)-1].end(); end < n.Size {
		p.Next = end
	}
	var own []extent
	var total, inline, mergeable uint64
	shared := map[uint64]bool{} // by offset. Merging these would only add bytes.
	for _, e := range found {
		sharing, err := layered(v).SharingOf(s.extentKey(n.Content, e.end()-1))
		if err != nil {
			return p, err
		}
		if sharing == layers.Inherited {
			continue
		}
		if _, known := p.Blocks[e.Block]; !known && e.Kind == meta.ExtentBlock {
			if p.Blocks[e.Block], _, err = block(v, e.Block); err != nil {
				return p, err
			}
		}
		rec := p.Blocks[e.Block]
		if rec.Source() != nil { // it takes no space here, and a copy would no longer name its object
			continue
		}
		if sharing == layers.Pinned || rec.Live > uint64(rec.Len) {
			shared[e.Off] = true
		} else {
			total += uint64(e.Len)
			if last := len(own) - 1; last >= 0 && own[last].end() == e.Off && !shared[own[last].Off] {
				mergeable++
			}
		}
		own = append(own, e)
		inline += uint64(len(e.Inline))
	}
	policy := policyOf(window)
	merge := mergeable >= minFragments &&
		(total <= mergeable*policy.MergeBytes || total <= policy.MergeBudget && 2*mergeable >= uint64(len(own)))
	moveInline := !p.Tiny && inline >= policy.InlineBytes
	if p.Tiny && inline >= minPacked {
		moveInline = policy.PackBefore != 0 && n.Ctime < policy.PackBefore
		p.Unpacked = !moveInline
	}
	for _, e := range own {
		worthwhile := moveInline
		rec := p.Blocks[e.Block]
		if e.Kind == meta.ExtentBlock {
			worthwhile = rec.Live*100 < uint64(rec.Len)*policy.LivePercent
		}
		if merge && !shared[e.Off] || worthwhile {
			p.Extents = append(p.Extents, e.Extent)
		}
	}
	return p, nil
}

// FilesWithData looks at up to limit inodes, beginning with from, and lists those
// that have extents. next is where to continue, or 0 at the end. It skips inodes that a fork inherits.
func (s Space) FilesWithData(v kv.View, from meta.Ino, limit int) (files []meta.Ino, next meta.Ino, err error) {
	return s.filesUpTo(v, from, math.MaxUint64, limit, math.MaxUint64)
}

// TinyFiles is FilesWithData for tiny files with numbers up to last.
func (s Space) TinyFiles(v kv.View, from, last meta.Ino, limit int) (files []meta.Ino, next meta.Ino, err error) {
	return s.filesUpTo(v, from, last, limit, TinyFile)
}

// InodeOfKey returns the number of the inode whose record has this key.
func InodeOfKey(k []byte) (ino meta.Ino, ok bool) {
	return meta.Ino(keyInt(k, 1)), len(k) > 0 && k[0] == prefixInode
}

func (s Space) filesUpTo(v kv.View, from, last meta.Ino, limit int, maxBytes uint64) (files []meta.Ino, next meta.Ino, err error) {
	var failed error
	err = v.Scan(s.inodeKey(from), kv.PrefixEnd(s.inodeKey(last)), func(k, val []byte) bool {
		ino := meta.Ino(keyInt(k, 1))
		if limit--; limit < 0 {
			next = ino
			return false
		}
		if val = layers.Value(k, val); len(val) == 0 { // a tombstone
			return true
		}
		var n inode
		failed = decode(k, val, &n)
		if n.Extents > 0 && n.Bytes <= maxBytes {
			files = append(files, ino)
		}
		return failed == nil
	})
	return files, next, cmp.Or(err, failed)
}
