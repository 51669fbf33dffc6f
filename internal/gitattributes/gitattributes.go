// Package gitattributes finds the attributes that .gitattributes files give a path.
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

// The states of an attribute without a value. No value has a space.
const (
	Set         = "is set"         // as by "text"
	Unset       = "is unset"       // as by "-text"
	Unspecified = "is unspecified" // as by "!text"
)

// maxSettings bounds a line after the expansion of its macros.
const maxSettings = 256

// Rules has the lines of some files. The last line that matches a path and names an attribute decides.
type Rules struct {
	lines  []line
	macros []macro
}

type line struct {
	pattern  ignore.Rules
	settings []setting
}

type setting struct{ name, value string }

// macro is an attribute that stands for others, as defined by a line such as "[attr]generated -merge".
type macro struct {
	name     string
	settings []setting
}

// With returns r followed by the lines of a file in the directory dir, which is "" for the root.
func (r Rules) With(dir, text string) Rules {
	r.lines, r.macros = slices.Clip(r.lines), slices.Clip(r.macros)
	for text := range strings.Lines(strings.TrimPrefix(text, "\ufeff")) {
		pattern, attributes := splitLine(strings.TrimSpace(text))
		var settings []setting
		for _, attribute := range attributes {
			settings = append(settings, r.expand(attribute)...)
			settings = settings[max(0, len(settings)-maxSettings):]
		}
		if name, isMacro := strings.CutPrefix(pattern, "[attr]"); isMacro {
			r.macros = append(r.macros, macro{name, settings})
		} else if settings != nil {
			r.lines = append(r.lines, line{ignore.Rules{}.With(dir, pattern), settings})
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

// expand returns what one word of a line sets.
func (r Rules) expand(attribute string) []setting {
	if name, ok := strings.CutPrefix(attribute, "-"); ok {
		return []setting{{name, Unset}}
	} else if name, ok := strings.CutPrefix(attribute, "!"); ok {
		return []setting{{name, Unspecified}}
	} else if name, value, ok := strings.Cut(attribute, "="); ok {
		return []setting{{name, value}}
	} else if attribute == "binary" {
		return []setting{{"diff", Unset}, {"merge", Unset}, {"text", Unset}}
	}
	for _, m := range slices.Backward(r.macros) {
		if m.name == attribute {
			return m.settings
		}
	}
	return []setting{{attribute, Set}}
}

// Value returns the value or state of an attribute for the absolute path of a file, or "" if no line decides.
func (r Rules) Value(path, name string) string {
	for _, l := range slices.Backward(r.lines) {
		for _, s := range slices.Backward(l.settings) {
			if s.name == name && s.value != "" && l.pattern.Match(path, false) {
				return s.value
			}
		}
	}
	return ""
}

// Driver returns the driver for the absolute path of a file.
func (r Rules) Driver(path string) Driver {
	switch value := r.Value(path, "merge"); value {
	case "", Set, Unspecified:
		return Text
	case Unset:
		return Binary
	default:
		return Driver(value)
	}
}
