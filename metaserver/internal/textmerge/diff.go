package textmerge

import "github.com/aymanbagabas/go-udiff/lcs"

// Two texts often have several equally short diffs, and the choice decides whether the changes of two
// sides touch. To conflict exactly where git does, diff chooses as git's merge does: it matches lines
// with the histogram algorithm, and then slides each change to a canonical position.

// hunk replaces the lines from Start to End of the old text by the lines from ReplStart to ReplEnd of the new text.
type hunk = lcs.Diff

// diff returns the hunks from a to b.
func diff(a, b []string) (hunks []hunk) {
	removed, added := changedLines(a, b)
	slide(a, removed, added)
	slide(b, added, removed)
	for i, j := 0, 0; i < len(a) || j < len(b); i, j = i+1, j+1 {
		h := hunk{Start: i, End: runEnd(removed, i), ReplStart: j, ReplEnd: runEnd(added, j)}
		if h.End > i || h.ReplEnd > j {
			hunks = append(hunks, h)
		}
		i, j = h.End, h.ReplEnd
	}
	return hunks
}

// runEnd returns the first line from start on that is not changed.
func runEnd(changed []bool, start int) int {
	for start < len(changed) && changed[start] {
		start++
	}
	return start
}

// run is a range of changed lines of one text.
type run struct {
	lines      []string
	changed    []bool
	start, end int
	kept       int // the number of unchanged lines before the run
}

// up moves the run up by a line, if that describes the same change. It absorbs a run that it meets.
func (r *run) up() bool {
	if r.start == 0 || r.lines[r.start-1] != r.lines[r.end-1] {
		return false
	}
	r.start, r.end, r.kept = r.start-1, r.end-1, r.kept-1
	r.changed[r.start], r.changed[r.end] = true, false
	for r.start > 0 && r.changed[r.start-1] {
		r.start--
	}
	return true
}

// down is the opposite of up.
func (r *run) down() bool {
	if r.end == len(r.lines) || r.lines[r.start] != r.lines[r.end] {
		return false
	}
	r.changed[r.start], r.changed[r.end] = false, true
	r.start, r.end, r.kept = r.start+1, runEnd(r.changed, r.end), r.kept+1
	return true
}

// slide moves each run of changed lines down as far as possible. For example, from "a x x b" to "a x b",
// either x may be the removed line, and slide chooses the second. If a run passes a change of the other
// text on its way, it stops at the last such change, so that a replacement stays one hunk.
func slide(lines []string, changed, otherChanged []bool) {
	facesChange := []bool{false} // by the number of unchanged lines before it
	for _, c := range otherChanged {
		if c {
			facesChange[len(facesChange)-1] = true
		} else {
			facesChange = append(facesChange, false)
		}
	}
	for r := (run{lines: lines, changed: changed}); r.start < len(lines); r.start, r.kept = r.end+1, r.kept+1 {
		r.end = runEnd(changed, r.start)
		passed := false
		for size := 0; size != r.end-r.start; { // a run that has grown may be able to move further
			size = r.end - r.start
			for r.up() {
			}
			for passed = facesChange[r.kept]; r.down(); {
				passed = passed || facesChange[r.kept]
			}
		}
		for passed && !facesChange[r.kept] && r.up() {
		}
	}
}
