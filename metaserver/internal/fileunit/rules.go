package fileunit

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
)

// Users list their own units in a RulesFile, one unit on each line. For example:
//
//	*.shp *.dbf *.shx          # roads.shp, roads.dbf and roads.shx, here and in any directory below
//	data/index data/vectors    # these two names, only in the directory data
//	model/                     # each directory of that name, with all that is in it

const (
	// RulesFile is the name of the files in which users list their own units.
	RulesFile = ".merge-units"
	// MaxRulesSize is the size of the largest RulesFile.
	MaxRulesSize = 16 << 10
)

// Rule is a line of a RulesFile.
type Rule struct {
	dir      string // the directory of the unit: "" for the root, or like "/a/b"
	below    bool   // the rule also applies in the directories below dir
	patterns Unit
}

var word = regexp.MustCompile(`"[^"]*"|\S+`)

// ParseRules parses the RulesFile of the directory dir, which is "" for the root. Its errors tell the user what to correct.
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

// Find returns the unit of the first rule that matches a name in the directory dir, or nil.
func Find(rules []Rule, dir, name string) Unit {
	for _, r := range rules {
		if dir != r.dir && !(r.below && strings.HasPrefix(dir, r.dir+"/")) {
			continue
		}
		// The longest pattern decides. With *.db and *.idx.db, the name a.idx.db belongs to a.db, and not to a.idx.idx.db.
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
