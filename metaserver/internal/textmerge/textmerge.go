// Package textmerge merges two versions of a text by lines, against their common base.
//
// It compares each version with the base, which gives a list of hunks: ranges of the base's lines,
// each with the lines that replace it. Hunks that lie apart are all applied. Hunks of the two sides
// that overlap or touch are a conflict, as in git, unless they make the same change. For example,
// with one letter for each line:
//
//	base    a b c d e    a b c d e
//	ours    X b c d e    X b c d e
//	theirs  a b c d Y    a Y c d e
//	result  X b c d Y    a conflict, because the hunks touch
package textmerge

import (
	"bytes"
	"slices"
	"strings"
)

// maxLines bounds the memory of a merge.
const maxLines = 200_000

// IsText reports whether data may be merged by lines: it has no NUL byte, and not too many lines.
func IsText(data []byte) bool {
	return bytes.IndexByte(data, 0) < 0 && bytes.Count(data, []byte("\n")) <= maxLines
}

// Merge returns base with the changes of both sides.
func Merge(base, ours, theirs []byte) (r Result) {
	old := splitLines(base)
	a, b := newVersion(old, ours), newVersion(old, theirs)
	done := 0
	for len(a.hunks)+len(b.hunks) > 0 {
		// Take the next range of the base in which hunks overlap or touch. x and y are that range on the two sides.
		start := min(a.nextStart(), b.nextStart())
		fromA, fromB, end := start+a.shift, start+b.shift, start
		for a.nextStart() <= end || b.nextStart() <= end {
			end = b.advance(a.advance(end))
		}
		x, y := a.lines[fromA:end+a.shift], b.lines[fromB:end+b.shift]
		r.addCommon(old[done:start])
		switch {
		case slices.Equal(x, old[start:end]):
			r.sections = append(r.sections, section{kind: change, ours: y})
		case slices.Equal(y, old[start:end]):
			r.sections = append(r.sections, section{kind: change, ours: x})
		default:
			r.addConflicts(x, y)
		}
		done = end
	}
	r.addCommon(old[done:])
	return r
}

func splitLines(data []byte) []string { return slices.Collect(strings.Lines(string(data))) }

// version is the text of one side, with the hunks that are not merged yet.
type version struct {
	lines []string
	hunks []hunk
	shift int // the lines that the merged hunks have added, less the lines that they have removed
}

func newVersion(old []string, data []byte) *version {
	lines := splitLines(data)
	return &version{lines: lines, hunks: diff(old, lines)}
}

// nextStart returns the base's line at which the next hunk starts, or a line beyond any text.
func (v *version) nextStart() int {
	if len(v.hunks) == 0 {
		return 1 << 30
	}
	return v.hunks[0].Start
}

// advance takes the end of a range of the base. If the next hunk overlaps or touches the range,
// advance consumes the hunk, and returns the end of the range that includes it.
func (v *version) advance(end int) int {
	if v.nextStart() > end {
		return end
	}
	h := v.hunks[0]
	v.hunks, v.shift = v.hunks[1:], h.ReplEnd-h.End
	return max(end, h.End)
}

// RevertBeforeAppended is for an undo whose Merge has a conflict. base has the changes to undo, earlier is
// base without them, and later is base with what others have changed since. Text that others have appended
// stays at the end, although it touches the changes. All other changes must merge cleanly.
//
// For example, A has appended "a" to a log, and B has then appended "b". The base is "1 a", earlier is
// "1", and later is "1 a b". Removing "a" touches B's line, so Merge conflicts. This function returns "1 b".
//
// Text that starts with an indented line continues what is above it, like the body of a function. Without
// that, it would be wrong or belong to something else, so it stays a conflict.
func RevertBeforeAppended(base, earlier, later []byte) (merged []byte, clean bool) {
	old := splitLines(base)
	v := newVersion(old, later)
	if len(v.hunks) == 0 || v.hunks[len(v.hunks)-1].Start < len(old) {
		return nil, false
	}
	appended := strings.Join(v.lines[v.hunks[len(v.hunks)-1].ReplStart:], "")
	if strings.IndexAny(strings.TrimLeft(appended, "\r\n"), " \t") == 0 {
		return nil, false
	}
	r := Merge(base, later[:len(later)-len(appended)], earlier)
	return []byte(terminated(string(r.Ours())) + appended), r.IsClean()
}
