package transfer

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"agentdrive/internal/errs"
)

// Patterns are those of rsync's --exclude. Libraries for globs and ignore files differ from
// them in anchoring, in braces and in "**" within a name.
type Patterns []*regexp.Regexp

// patternToken matches an escape, a run of stars, a character class or any other character.
var patternToken = regexp.MustCompile(`(?s)\\.|\*+|\[[!^]?\]?(?:\[:[a-z]+:\]|\\.|[^\]])*\]|.`)

// ParsePatterns refuses what it would otherwise have to ignore.
func ParsePatterns(texts []string) (patterns Patterns, _ error) {
	for _, text := range texts {
		expr, ok := translatePattern(text)
		re, err := regexp.Compile(expr)
		if !ok || err != nil {
			return nil, errs.E("", errs.Usage, fmt.Sprintf("%q is not a pattern to exclude", text), nil).
				WithHint("write one like *.log, build/ or /docs/**.pdf, without ./ or rsync's rule prefixes")
		}
		patterns = append(patterns, re)
	}
	return patterns, nil
}

// translatePattern returns an expression for paths that start with a slash, and end in one
// if they are directories.
func translatePattern(text string) (expr string, ok bool) {
	start, end := "/", "/?$"
	if rest, found := strings.CutSuffix(text, "/***"); found {
		text, end = rest, "/"
	} else if rest, found := strings.CutSuffix(text, "/"); found {
		text, end = rest, "/$"
	}
	if text == "!" || strings.HasPrefix(text, "+ ") || strings.HasPrefix(text, "- ") {
		return "", false
	}
	if rest, found := strings.CutPrefix(text, "/"); found {
		text, start = rest, "^/"
	} else if strings.HasPrefix(text, "**") {
		start = "^"
	}
	if slices.ContainsFunc(strings.Split(text, "/"), meansInside) {
		return "", false
	}
	if !strings.ContainsAny(text, "*?[") { // a backslash is then an ordinary character
		return start + regexp.QuoteMeta(text) + end, true
	}
	tokens := patternToken.FindAllString(text, -1)
	for i, token := range tokens {
		// A final star is not empty if it is a whole name, or dir/* would match dir.
		name := i == len(tokens)-1 && (i == 0 || tokens[i-1] == "/")
		switch {
		case token == "[":
			return "", false
		case token == "*" && name:
			expr += "[^/]+"
		case token == "*":
			expr += "[^/]*"
		case token[0] == '*' && name:
			expr += ".+"
		case token[0] == '*':
			expr += ".*"
		case token == "?":
			expr += "[^/]"
		case strings.HasPrefix(token, "[!"), strings.HasPrefix(token, "[^"):
			expr += negatedClass(token[2 : len(token)-1])
		case token[0] == '[':
			expr += token
		default:
			expr += regexp.QuoteMeta(strings.TrimPrefix(token, `\`))
		}
	}
	return "(?s)" + start + expr + end, true
}

// negatedClass matches neither the members nor a slash.
func negatedClass(members string) string {
	if rest, found := strings.CutSuffix(members, "-"); found {
		return "[^" + rest + "/-]"
	}
	return "[^" + members + "/]"
}

// match reports whether e is excluded. name is its path below the top of the copy.
func (p Patterns) match(name string, e entry) bool {
	name = "/" + name
	if e.isDir() {
		name += "/"
	}
	return slices.ContainsFunc(p, func(re *regexp.Regexp) bool { return re.MatchString(name) })
}
