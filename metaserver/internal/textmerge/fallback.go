package textmerge

import "github.com/aymanbagabas/go-udiff/lcs"

// matchAny calls keep with the positions in a and b of each line that stays, in order. It needs no rare
// lines. The library searches only to a limited number of edits, so matchAny first removes the lines
// that only one text has. They cannot match anyway, and are most of the edits.
func matchAny(a, b []string, keep func(i, j int)) {
	sharedA, indexA := shared(a, b)
	sharedB, indexB := shared(b, a)
	match(sharedA, sharedB, 0, func(i, j int) { keep(indexA[i], indexB[j]) })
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
