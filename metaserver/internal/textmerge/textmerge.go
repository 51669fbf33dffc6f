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

// Merge returns base with the changes of both sides. If clean is false, the result has
// conflict markers, which carry the labels.
func Merge(base, ours, theirs []byte, ourLabel, theirLabel string) (merged []byte, clean bool) {
	old := splitLines(base)
	a, b := newVersion(old, ours), newVersion(old, theirs)
	var out []string
	clean, done := true, 0
	for len(a.hunks)+len(b.hunks) > 0 {
		// Take the next range of the base in which hunks overlap or touch. x and y are that range on the two sides.
		start := min(a.nextStart(), b.nextStart())
		fromA, fromB, end := start+a.shift, start+b.shift, start
		for a.nextStart() <= end || b.nextStart() <= end {
			end = b.advance(a.advance(end))
		}
		x, y := a.lines[fromA:end+a.shift], b.lines[fromB:end+b.shift]
		out = append(out, old[done:start]...)
		switch {
		case slices.Equal(x, old[start:end]):
			out = append(out, y...)
		case slices.Equal(y, old[start:end]), slices.Equal(x, y):
			out = append(out, x...)
		default:
			out, clean = appendConflict(out, x, y, ourLabel, theirLabel), false
		}
		done = end
	}
	return []byte(strings.Join(append(out, old[done:]...), "")), clean
}

// HasMarkers reports whether data has a conflict that Merge has marked with these labels.
func HasMarkers(data []byte, ourLabel, theirLabel string) bool {
	_, rest, _ := bytes.Cut(data, []byte("<<<<<<< "+ourLabel+"\n"))
	return bytes.Contains(rest, []byte("\n>>>>>>> "+theirLabel+"\n"))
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

// appendConflict appends our lines x and their lines y between markers. Lines with which both begin or end stay outside the markers.
func appendConflict(out, x, y []string, ourLabel, theirLabel string) []string {
	for len(x) > 0 && len(y) > 0 && x[0] == y[0] {
		out, x, y = append(out, x[0]), x[1:], y[1:]
	}
	n := 0
	for n < min(len(x), len(y)) && x[len(x)-1-n] == y[len(y)-1-n] {
		n++
	}
	section := func(lines []string) string {
		text := strings.Join(lines[:len(lines)-n], "")
		if text != "" && !strings.HasSuffix(text, "\n") {
			text += "\n"
		}
		return text
	}
	out = append(out, "<<<<<<< "+ourLabel+"\n", section(x), "=======\n", section(y), ">>>>>>> "+theirLabel+"\n")
	return append(out, x[len(x)-n:]...)
}

// Revert is a more lenient Merge, for an undo. base has the changes to undo, earlier is base without
// them, and later is base with what others have changed since. Unlike Merge, Revert accepts hunks that
// only touch. If both sides append to the text, the lines of later come last.
//
// For example, A has appended "a" to a log, and B has then appended "b". The base is "1 a", earlier is
// "1", and later is "1 a b". Removing "a" touches B's line, so Merge would conflict. Revert returns "1 b".
func Revert(base, earlier, later []byte) (merged []byte, clean bool) {
	old := splitLines(base)
	a, b := newVersion(old, earlier), newVersion(old, later)
	var out []string
	done := 0
	for len(a.hunks)+len(b.hunks) > 0 {
		next := a
		if b.nextStart() < a.nextStart() {
			next = b
		} else if b.nextStart() == a.nextStart() {
			x, y := a.hunks[0], b.hunks[0]
			if x.End == y.End && x.Start < len(old) {
				return nil, false
			} else if y.End < x.End {
				next = b
			}
		}
		h := next.hunks[0]
		if h.Start < done {
			return nil, false
		}
		out = append(append(out, old[done:h.Start]...), next.lines[h.ReplStart:h.ReplEnd]...)
		next.hunks, done = next.hunks[1:], h.End
	}
	return []byte(strings.Join(append(out, old[done:]...), "")), true
}
