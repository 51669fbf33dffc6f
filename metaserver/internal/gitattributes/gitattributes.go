// Package gitattributes finds how a .gitattributes file says that a path is to be merged.
package gitattributes

import (
	"slices"
	"strconv"
	"strings"

	"agentdrive/internal/ignore"
)

// Driver is the value of the attribute "merge". Other values than the constants name a program in git's configuration.
type Driver string

// The drivers that are built into git.
const (
	Text   Driver = "text"   // merges by lines; the default
	Binary Driver = "binary" // does not merge, as with "-merge"
	Union  Driver = "union"  // keeps the lines of both sides where they conflict
)

// Rules has the lines that set the driver. The last line that matches a path decides.
type Rules struct {
	lines  []line
	macros []macro
}

type line struct {
	pattern ignore.Rules
	driver  Driver
}

// macro is an attribute that stands for others, as defined by a line such as "[attr]generated -merge".
type macro struct {
	name   string
	driver Driver
}

// With returns r followed by the lines of a file in the directory dir, which is "" for the root.
func (r Rules) With(dir, text string) Rules {
	r.lines, r.macros = slices.Clip(r.lines), slices.Clip(r.macros)
	for text := range strings.Lines(strings.TrimPrefix(text, "\ufeff")) {
		pattern, attributes := splitLine(strings.TrimSpace(text))
		var driver Driver
		for _, attribute := range attributes {
			if d := r.driverOf(attribute); d != "" {
				driver = d
			}
		}
		if name, isMacro := strings.CutPrefix(pattern, "[attr]"); isMacro {
			r.macros = append(r.macros, macro{name, driver})
		} else if driver != "" {
			r.lines = append(r.lines, line{ignore.Rules{}.With(dir, pattern), driver})
		}
	}
	return r
}

// splitLine separates the pattern from the attributes. A pattern with spaces is in double quotes.
func splitLine(text string) (pattern string, attributes []string) {
	if quoted, err := strconv.QuotedPrefix(text); err == nil && text[0] == '"' {
		pattern, _ = strconv.Unquote(quoted) // QuotedPrefix has checked it
		return pattern, strings.Fields(text[len(quoted):])
	}
	if words := strings.Fields(text); len(words) > 0 {
		return words[0], words[1:]
	}
	return "", nil
}

// driverOf returns the driver that an attribute sets, or "".
func (r Rules) driverOf(attribute string) Driver {
	switch attribute {
	case "merge", "!merge":
		return Text
	case "-merge", "binary":
		return Binary
	}
	for _, m := range slices.Backward(r.macros) {
		if m.name == attribute {
			return m.driver
		}
	}
	if name, ok := strings.CutPrefix(attribute, "merge="); ok {
		return Driver(name)
	}
	return ""
}

// Driver returns the driver for the absolute path of a file.
func (r Rules) Driver(path string) Driver {
	for _, l := range slices.Backward(r.lines) {
		if l.pattern.Match(path, false) {
			return l.driver
		}
	}
	return Text
}
