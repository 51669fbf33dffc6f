package planner

import (
	"bytes"
	"slices"
)

// An installer such as npm removes a tree and writes it again, mostly with the same bytes. If ours took
// the data of those files, its history and its snapshots would keep one more copy after each merge.
//
// So our inode stays, with its data. It takes all else as from any file that theirs has written: the attributes, the
// time of the merge, and the stamp. The stamp lets the next merge of the two drives see that ours has not changed the file.
//
// This only saves space, so it never fails a merge: a file that cannot be compared counts as different.

// comparedAtOnce is the number of bytes after which a comparison can end.
const comparedAtOnce = 1 << 20

// rewrites is what a Contents remembers of these comparisons.
type rewrites struct {
	same   map[[2]contentID]bool
	spent  uint64 // bytes. They do not count in Contents.read, on which conflicts depend
	failed bool   // a block was unreadable. The next might take as long to fail
}

// keepRewritten reserves our inode for each of their files that replaces it with the same bytes, and corrects the counts.
// An undo and a rollback need no such rule, because they bring back data that the drive still stores.
func keepRewritten(in *input, out *decisions) {
	if in.undo != nil || in.options.Contents == nil || in.options.WholeFiles {
		return
	}
	for _, r := range out.replacements {
		ours, theirs := r.ours, r.theirs
		if !ours.isRegular() || !theirs.isRegular() || ours.IsLinked() || theirs.IsLinked() || theirs.IsUnwritten() || SameContent(ours, theirs) {
			continue
		}
		// A rename may need our inode at another path, or bring another inode to this one.
		isFree := !out.moved[ours.Ino] && out.moves[theirs.Ino] == nil && out.matched[ours.Ino] == (out.counterparts[theirs.Ino].ours != nil)
		if c := out.counterparts[theirs.Ino].ours; !isFree || c != nil && c.Ino != ours.Ino || !in.options.Contents.isRewrite(in, ours, theirs) {
			continue
		}
		out.counterparts[theirs.Ino], out.matched[ours.Ino] = counterpart{ours: ours, sameBytes: true}, true
		if SameAttributes(ours, theirs) {
			out.summary.Modified--
		}
	}
}

// isRewrite reports whether two stored files have the same bytes, and take the same space. Unlike equal,
// it reads only the ranges that have changed, and stops at the first difference.
func (c *Contents) isRewrite(in *input, ours, theirs *File) bool {
	if ours.Size != theirs.Size || ours.Bytes != theirs.Bytes {
		return false
	}
	pair := [2]contentID{ours.contentID(), theirs.contentID()}
	same, known := c.rewrites.same[pair]
	if known {
		return same
	}
	ranges, err := in.store.family.ChangedRanges(in.ours.Point, &ours.Inode, in.theirs.ref(theirs.Ino).Point, &theirs.Inode)
	in.store.fail(err)
	var total uint64
	for _, r := range ranges {
		total += r.To - r.From
	}
	same = total <= maxComparedFile
	for _, r := range ranges {
		for ; same && r.From < r.To; r.From += comparedAtOnce {
			part := Range{r.From, min(r.From+comparedAtOnce, r.To)}
			same = c.sameData(in.ours.piecesOf(ours, part), in.theirs.piecesOf(theirs, part), part.To-part.From)
		}
	}
	if in.store.failed() {
		return false
	}
	c.rewrites.same[pair] = same
	return same
}

// sameData compares two ranges of one size. It reads nothing from the cold tier, which is slow, and which includes
// the objects of an imported bucket: their owner may delete them, so they cannot stand in for a copy of the cluster's.
func (c *Contents) sameData(a, b []piece, size uint64) bool {
	if slices.EqualFunc(a, b, func(x, y piece) bool {
		return x.Off == y.Off && x.Len == y.Len && x.Block == y.Block && x.BlockOff == y.BlockOff && bytes.Equal(x.Inline, y.Inline)
	}) {
		return true
	}
	isCold, r := func(p piece) bool { return p.block.Cold() }, &c.rewrites
	if r.failed || r.spent > maxReadBytes || slices.ContainsFunc(a, isCold) || slices.ContainsFunc(b, isCold) {
		return false
	}
	x, y := make([]byte, size), make([]byte, size)
	r.spent += 2 * size
	r.failed = c.readPieces(a, x) != nil || c.readPieces(b, y) != nil
	return !r.failed && bytes.Equal(x, y)
}
