// Package ignore matches paths against patterns in the syntax of .gitignore. Every command that reads
// such patterns uses this package, and a test compares it with git.
package ignore

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"agentdrive/internal/errs"
)

// Rules is a list of patterns, of which the last that matches decides.
type Rules []rule

type rule struct {
	dir              string
	glob             glob
	negated, dirOnly bool
	anchored         bool // the glob is for the path below dir, not for the last name
}

// With returns r followed by the lines of a file in the directory dir, which is "" for the root.
// As in git, a malformed pattern matches nothing.
func (r Rules) With(dir, text string) Rules {
	r, dir = slices.Clip(r), dir+"/"
	for line := range strings.Lines(strings.TrimPrefix(text, "\ufeff")) {
		line = trimSpaces(strings.TrimSuffix(strings.TrimSuffix(line, "\n"), "\r"))
		if line == "" || line[0] == '#' {
			continue
		}
		x := rule{dir: dir}
		line, x.negated = strings.CutPrefix(line, "!")
		line, x.dirOnly = strings.CutSuffix(line, "/")
		x.anchored = strings.Contains(line, "/")
		var ok bool
		if x.glob, ok = parseGlob(strings.TrimPrefix(line, "/"), !x.negated); ok { // where git's versions differ, ignoring is safer
			r = append(r, x)
		}
	}
	return r
}

// trimSpaces removes the trailing spaces that no backslash escapes.
func trimSpaces(line string) string {
	trimmed := strings.TrimRight(line, " ")
	if backslashes := len(trimmed) - len(strings.TrimRight(trimmed, `\`)); backslashes%2 == 1 && trimmed != line {
		return trimmed + " "
	}
	return trimmed
}

// Valid reports whether pattern is one well-formed line that is no comment.
func Valid(pattern string) bool { return len(Rules{}.With("", pattern)) == 1 }

// CheckFile refuses a file in UTF-16, or with CR as its line end. Its patterns would match nothing,
// and the command would take the files that the author meant to leave out.
func CheckFile(name, text string) error {
	if strings.Contains(text, "\x00") || !strings.Contains(text, "\n") && strings.Contains(strings.TrimSpace(text), "\r") {
		return errs.E("", errs.Invalid, fmt.Sprintf("%q has an encoding or line ends that git cannot read", name), nil).
			WithHint("save it as UTF-8, with LF or CRLF")
	}
	return nil
}

// Match reports whether an absolute path is ignored, given that no directory above it is.
func (r Rules) Match(file string, isDir bool) bool {
	name := path.Base(file)
	for _, x := range slices.Backward(r) {
		rest, below := strings.CutPrefix(file, x.dir)
		if !x.anchored {
			rest = name
		}
		if below && (isDir || !x.dirOnly) && x.glob.match(rest) {
			return !x.negated
		}
	}
	return false
}
