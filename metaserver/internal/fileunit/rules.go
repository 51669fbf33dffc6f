package fileunit

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
)

const (
	// RulesFile is the name of the files in which users list their own units.
	RulesFile = ".merge-units"
	// MaxRulesSize is the size of the largest RulesFile.
	MaxRulesSize = 16 << 10
)

// Rule is a line of a RulesFile.
type Rule struct {
	dir      string // "" or an absolute path
	below    bool   // it also applies to the directories below dir
	patterns Unit
}

var word = regexp.MustCompile(`"[^"]*"|\S+`)

// ParseRules reads the RulesFile of a directory, which is "" for the root.
func ParseRules(dir string, data []byte) (rules []Rule, err error) {
	if slices.Contains(data, 0) {
		return nil, errors.New("it is not UTF-8 text; save it as that")
	}
	for i, line := range strings.Split(strings.TrimPrefix(string(data), "\ufeff"), "\n") {
		words := word.FindAllString(line, -1)
		if comment := slices.IndexFunc(words, func(w string) bool { return w[0] == '#' }); comment >= 0 {
			words = words[:comment]
		}
		if len(words) > 0 {
			rule, err := parseRule(dir, words)
			if err != nil {
				return nil, fmt.Errorf("line %d: %w", i+1, err)
			}
			rules = append(rules, rule)
		}
	}
	return rules, nil
}

func parseRule(dir string, words []string) (r Rule, err error) {
	for i, w := range words {
		pattern := strings.TrimSuffix(strings.Trim(w, `"`), "/")
		parent, name := path.Split(pattern)
		at := strings.TrimSuffix(path.Join("/", dir, parent), "/")
		switch stars := strings.Count(name, "*"); {
		case strings.Count(w, `"`)%2 != 0:
			return r, fmt.Errorf("%s lacks a quotation mark; add it", w)
		case name == "" || name == "." || slices.Contains(strings.Split(pattern, "/"), ".."):
			return r, fmt.Errorf("%s is not below the file's directory; move the file up, and give a name", w)
		case stars > 1 || strings.Contains(parent, "*") || strings.ContainsAny(pattern, "?[") || pattern[0] == '!':
			return r, fmt.Errorf("%s is not supported; use at most one *, in the last part", w)
		case i > 0 && (at != r.dir || r.below != (parent == "")):
			return r, fmt.Errorf("%s and %s are in different directories; name a directory that has both", words[0], w)
		case i > 0 && stars != strings.Count(r.patterns[0].Name, "*"):
			return r, fmt.Errorf("only one of %s and %s has a *; give one to all names of a line, or to none", words[0], w)
		}
		r = Rule{at, parent == "", append(r.patterns, Member{Name: name})}
	}
	return r, nil
}

// Find returns the unit of the first rule that matches a name in a directory, or nil.
func Find(rules []Rule, dir, name string) Unit {
	for _, r := range rules {
		if dir != r.dir && !(r.below && strings.HasPrefix(dir, r.dir+"/")) {
			continue
		}
		// Of *.db and *.idx.db, the longer pattern gives the right stem.
		var best Unit
		longest := 0
		for i, m := range r.patterns {
			if unit := r.patterns.with(name, i); unit != nil && len(m.Name) > longest {
				best, longest = unit, len(m.Name)
			}
		}
		if best != nil {
			return best
		}
	}
	return nil
}
