package textmerge

import (
	"bytes"
	"slices"
	"strings"
)

// Result is a merged text, which may have conflicts.
type Result struct{ sections []section }

// section is a part of a Result. Only a conflict has lines in theirs.
type section struct {
	kind         sectionKind
	ours, theirs []string
}

type sectionKind int

const (
	common   sectionKind = iota // both sides have these lines
	change                      // one side has changed the lines
	conflict                    // both sides have changed the lines, differently
)

// maxGap is the number of common lines up to which two conflicts count as one, as in git.
const maxGap = 3

func (r *Result) addCommon(lines []string) {
	if n := len(r.sections); n > 0 && r.sections[n-1].kind == common {
		r.sections[n-1].ours = append(r.sections[n-1].ours, lines...)
	} else {
		r.sections = append(r.sections, section{kind: common, ours: slices.Clone(lines)})
	}
}

// addConflicts adds a range that both sides have changed. The lines on which they agree are no conflict.
func (r *Result) addConflicts(ours, theirs []string) {
	done := 0
	for _, h := range diff(ours, theirs) {
		r.addCommon(ours[done:h.Start])
		x, y := ours[h.Start:h.End], theirs[h.ReplStart:h.ReplEnd]
		if n := len(r.sections); n >= 2 && r.sections[n-2].kind == conflict && len(r.sections[n-1].ours) <= maxGap {
			last, gap := &r.sections[n-2], r.sections[n-1].ours
			last.ours, last.theirs = append(append(last.ours, gap...), x...), append(append(last.theirs, gap...), y...)
			r.sections = r.sections[:n-1]
		} else {
			r.sections = append(r.sections, section{conflict, slices.Clone(x), slices.Clone(y)})
		}
		done = h.End
	}
	r.addCommon(ours[done:])
}

// IsClean reports whether the result has no conflict. All its texts are then the same.
func (r Result) IsClean() bool {
	return !slices.ContainsFunc(r.sections, func(s section) bool { return s.kind == conflict })
}

// Ours returns the text with our lines for each conflict, like "git merge -X ours".
func (r Result) Ours() []byte { return r.text(func(ours, _ string) string { return ours }) }

// Theirs returns the text with their lines for each conflict.
func (r Result) Theirs() []byte { return r.text(func(_, theirs string) string { return theirs }) }

// Union returns the text with our lines and then their lines for each conflict, like git's "merge=union".
func (r Result) Union() []byte {
	return r.text(func(ours, theirs string) string { return terminated(ours) + theirs })
}

// WithMarkers returns the text with both sides of each conflict between markers, which carry the labels.
func (r Result) WithMarkers(ourLabel, theirLabel string) []byte {
	return r.text(func(ours, theirs string) string {
		return "<<<<<<< " + ourLabel + "\n" + terminated(ours) + "=======\n" + terminated(theirs) + ">>>>>>> " + theirLabel + "\n"
	})
}

// HasMarkers reports whether data has a conflict that WithMarkers has marked with these labels.
func HasMarkers(data []byte, ourLabel, theirLabel string) bool {
	_, rest, _ := bytes.Cut(data, []byte("<<<<<<< "+ourLabel+"\n"))
	return bytes.Contains(rest, []byte("\n>>>>>>> "+theirLabel+"\n"))
}

func (r Result) text(resolve func(ours, theirs string) string) []byte {
	text := []byte{}
	for _, s := range r.sections {
		lines := strings.Join(s.ours, "")
		if s.kind == conflict {
			lines = resolve(lines, strings.Join(s.theirs, ""))
		}
		text = append(text, lines...)
	}
	return text
}

// terminated adds a missing newline to the last line of a text.
func terminated(text string) string {
	if text != "" && !strings.HasSuffix(text, "\n") {
		return text + "\n"
	}
	return text
}
