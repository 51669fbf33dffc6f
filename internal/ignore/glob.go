package ignore

import (
	"slices"
	"strings"
)

// glob is a pattern with git's wildcards. Glob libraries differ from git in character classes, in "**",
// and in matching characters instead of bytes.
type glob []token

// token is a run of stars, or matches one byte of a set.
type token struct {
	count     count
	ranges    string // the first and the last byte of each range
	negated   bool
	isLiteral bool // other sets never have the slash
}

// count says how many bytes a token matches.
type count uint8

const (
	one         count = iota
	withinName        // "*"
	acrossNames       // a final "/**"
	directories       // "**/": nothing, or any text that ends in a slash
)

// namedClasses has the ranges of each [:name:].
var namedClasses = map[string]string{
	"alnum": "09AZaz", "alpha": "AZaz", "blank": "  \t\t", "cntrl": "\x00\x1f\x7f\x7f", "digit": "09", "graph": "!~",
	"lower": "az", "print": " ~", "punct": "!/:@[`{~", "space": "  \t\n\r\r", "upper": "AZ", "xdigit": "09AFaf",
}

// parseGlob reports false for an unclosed class, an unknown class name or a final backslash.
//
// Before 2.52, git lets a "**" after the literal start of a pattern match slashes, so that "foo**/b" matches foo/a/b.
// broad selects that reading, which matches all that the newer reading does.
func parseGlob(pattern string, broad bool) (g glob, ok bool) {
	for rest := pattern; rest != ""; {
		var t token
		switch before := pattern[:len(pattern)-len(rest)]; rest[0] {
		case '*':
			t.count, rest = parseStars(rest, before == "" || strings.HasSuffix(before, "/") || broad && !strings.ContainsAny(before, `*?[\`))
		case '?':
			t.negated, rest = true, rest[1:]
		case '[':
			if t, rest, ok = parseClass(rest[1:]); !ok {
				return nil, false
			}
		default:
			var c string
			if c, rest = cutByte(rest); c == "" {
				return nil, false
			}
			t.ranges, t.isLiteral = c+c, true
		}
		g = append(g, t)
	}
	return g, true
}

// cutByte returns the first byte of text, or the byte that a leading backslash escapes. It returns "" if there is none.
func cutByte(text string) (c, rest string) {
	text = strings.TrimPrefix(text, `\`)
	n := min(1, len(text))
	return text[:n], text[n:]
}

// parseStars reads a run of stars. Several stars match slashes only if they are a whole name.
func parseStars(text string, startsName bool) (_ count, rest string) {
	rest = strings.TrimLeft(text, "*")
	switch {
	case !startsName || len(text)-len(rest) == 1:
	case strings.HasPrefix(rest, "/"):
		return directories, rest[1:]
	case rest == "" || strings.HasPrefix(rest, `\/`):
		return acrossNames, rest
	}
	return withinName, rest
}

// parseClass reads what follows a "[". A "]" is an ordinary member if it comes first.
func parseClass(text string) (t token, rest string, ok bool) {
	if t.negated = strings.HasPrefix(text, "!") || strings.HasPrefix(text, "^"); t.negated {
		text = text[1:]
	}
	var ranges strings.Builder
	for rest = text; rest == text || !strings.HasPrefix(rest, "]"); {
		if name, after, isNamed := cutClassName(rest); isNamed {
			if namedClasses[name] == "" {
				return t, "", false
			}
			ranges.WriteString(namedClasses[name])
			rest = after
			continue
		}
		var first string
		first, rest = cutByte(rest)
		last := first
		if len(rest) > 1 && rest[0] == '-' && rest[1] != ']' {
			last, rest = cutByte(rest[1:])
		}
		if last == "" {
			return t, "", false
		}
		ranges.WriteString(first + max(first, last)) // [z-a] matches z
	}
	t.ranges = ranges.String()
	return t, rest[1:], true
}

// cutClassName reads a leading [:name:].
func cutClassName(text string) (name, rest string, found bool) {
	if text, found = strings.CutPrefix(text, "[:"); !found {
		return "", "", false
	}
	name, rest, closed := strings.Cut(text, "]")
	name, found = strings.CutSuffix(name, ":")
	return name, rest, found && closed
}

func (t token) has(c byte) bool {
	for i := 0; i < len(t.ranges); i += 2 {
		if t.ranges[i] <= c && c <= t.ranges[i+1] {
			return !t.negated && (c != '/' || t.isLiteral)
		}
	}
	return t.negated && c != '/'
}

// match does not backtrack, so no pattern can keep a server busy for more than len(g) * len(text) steps.
func (g glob) match(text string) bool {
	// ends[i] says that the tokens so far match text[:i].
	ends := append(make([]bool, 0, 128), make([]bool, len(text)+1)...)
	ends[0] = true
	for _, t := range g {
		first := slices.Index(ends, true)
		if first < 0 {
			return false
		}
		if t.count == one {
			for i := len(text); i > first; i-- {
				ends[i] = ends[i-1] && t.has(text[i-1])
			}
			ends[first] = false
			continue
		}
		for i := first + 1; i <= len(text); i++ {
			isSlash := text[i-1] == '/'
			ends[i] = ends[i] || t.count == acrossNames || t.count == directories && isSlash || t.count == withinName && ends[i-1] && !isSlash
		}
	}
	return ends[len(text)]
}
