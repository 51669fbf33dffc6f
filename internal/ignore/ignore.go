// Package ignore matches paths against patterns in the syntax of .gitignore.
package ignore

import (
	"slices"
	"strings"

	"github.com/bmatcuk/doublestar/v4"
)

// Rules is a list of patterns, of which the last that matches decides.
type Rules []rule

type rule struct {
	dir, glob        string
	negated, dirOnly bool
}

// With returns r followed by the lines of a file in the directory dir, which is "" for the root.
func (r Rules) With(dir, text string) Rules {
	r = slices.Clip(r)
	for line := range strings.Lines(strings.TrimPrefix(text, "\ufeff")) {
		line = strings.TrimRight(line, "\r\n")
		for strings.HasSuffix(line, " ") && !strings.HasSuffix(line, `\ `) {
			line = line[:len(line)-1]
		}
		if line != "" && line[0] != '#' {
			r = append(r, parse(dir, line))
		}
	}
	return r
}

// Valid reports whether pattern is one well-formed line that is no comment.
func Valid(pattern string) bool {
	r := Rules{}.With("", pattern)
	return len(r) == 1 && doublestar.ValidatePattern(r[0].glob)
}

// noBraces turns off the alternatives, which git does not have.
var noBraces = strings.NewReplacer(`\\`, `\\`, `\{`, `\{`, `\}`, `\}`, "{", `\{`, "}", `\}`)

func parse(dir, line string) rule {
	r := rule{dir: dir + "/"}
	line, r.negated = strings.CutPrefix(line, "!")
	line, r.dirOnly = strings.CutSuffix(line, "/")
	if strings.HasSuffix(line, "/**") { // which leaves out the directory itself
		line += "/*"
	}
	if !strings.Contains(line, "/") {
		line = "**/" + line
	}
	r.glob = noBraces.Replace(strings.TrimPrefix(line, "/"))
	return r
}

// Match reports whether an absolute path is ignored, given that no directory above it is.
func (r Rules) Match(path string, isDir bool) bool {
	for _, x := range slices.Backward(r) {
		if rest, below := strings.CutPrefix(path, x.dir); below && (isDir || !x.dirOnly) && doublestar.MatchUnvalidated(x.glob, rest) {
			return !x.negated
		}
	}
	return false
}
