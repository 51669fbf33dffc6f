package textmerge

import "github.com/aymanbagabas/go-udiff/lcs"

// hunk replaces the lines from Start to End of the old text by the lines from ReplStart to ReplEnd of the new text.
type hunk = lcs.Diff

// diff returns the hunks from a to b. The library searches only to a limited number of edits, so diff
// first removes the lines that only one text has. They cannot match anyway, and are most of the edits.
func diff(a, b []string) (hunks []hunk) {
	sharedA, indexA := shared(a, b)
	sharedB, indexB := shared(b, a)
	var nextA, nextB int
	keep := func(i, j int) {
		if i > nextA || j > nextB {
			hunks = append(hunks, hunk{Start: nextA, End: i, ReplStart: nextB, ReplEnd: j})
		}
		nextA, nextB = i+1, j+1
	}
	match(sharedA, sharedB, 0, func(i, j int) { keep(indexA[i], indexB[j]) })
	keep(len(a), len(b))
	widen(hunks, a, b)
	return hunks
}

// shared returns the lines of a that b has too, and their positions in a.
func shared(a, b []string) (lines []string, index []int) {
	inB := make(map[string]bool, len(b))
	for _, line := range b {
		inB[line] = true
	}
	for i, line := range a {
		if inB[line] {
			lines, index = append(lines, line), append(index, i)
		}
	}
	return lines, index
}

// maxDepth bounds the recursion of match, and so its time. Beyond it, the remaining lines count as replaced.
const maxDepth = 100

// match calls keep with the positions in a and b of each line that stays, in order. After a hundred
// edits the library gives up, and returns the middle of the texts as one hunk. match therefore
// searches inside each hunk again.
func match(a, b []string, depth int, keep func(i, j int)) {
	if len(a) == 0 || len(b) == 0 || depth > maxDepth {
		return
	}
	var i, j int
	for _, h := range append(lcs.DiffLines(a, b), hunk{Start: len(a), End: len(a), ReplStart: len(b), ReplEnd: len(b)}) {
		for ; i < h.Start; i, j = i+1, j+1 {
			keep(i, j)
		}
		if h.End-h.Start < len(a) || h.ReplEnd-h.ReplStart < len(b) {
			match(a[h.Start:h.End], b[h.ReplStart:h.ReplEnd], depth+1, func(i, j int) { keep(h.Start+i, h.ReplStart+j) })
		}
		i, j = h.End, h.ReplEnd
	}
}

// widen extends each hunk over the repeated lines along which it could slide. For example, from
// "a x x b" to "a x b", either x may be the removed one. The widened hunk replaces "x x" by "x".
// A change of the other side next to either x is then a conflict, and does not depend on a guess.
func widen(hunks []hunk, a, b []string) {
	for i := range hunks {
		h, floor, ceiling := hunks[i], 0, len(a)
		if i > 0 {
			floor = hunks[i-1].End
		}
		if i+1 < len(hunks) {
			ceiling = hunks[i+1].Start
		}
		removes, adds := h.End > h.Start, h.ReplEnd > h.ReplStart
		up, down := 0, 0
		for h.Start-up > floor && (removes && a[h.Start-up-1] == a[h.End-up-1] || adds && b[h.ReplStart-up-1] == b[h.ReplEnd-up-1]) {
			up++
		}
		for h.End+down < ceiling && (removes && a[h.Start+down] == a[h.End+down] || adds && b[h.ReplStart+down] == b[h.ReplEnd+down]) {
			down++
		}
		hunks[i] = hunk{Start: h.Start - up, End: h.End + down, ReplStart: h.ReplStart - up, ReplEnd: h.ReplEnd + down}
	}
}
