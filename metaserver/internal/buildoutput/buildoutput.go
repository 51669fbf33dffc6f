// Package buildoutput tells generated files from sources, by their names and by the .gitignore
// files and makefiles above them. A merge gives the two different times. The package also recognizes caches.
package buildoutput

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"agentdrive/internal/ignore"
)

// Kind is the part that a file has in a build.
type Kind int

// The kinds of files. Neither is for those of a git directory.
const (
	Source Kind = iota
	Output
	Neither
)

var compiled = []string{".o", ".obj", ".lo", ".a", ".so", ".gch", ".class", ".pyc"}

// Dir has the rules for the files of a directory. The zero value is above the root.
type Dir struct {
	all              Kind // of everything in it, unless that is Source
	ignored, targets ignore.Rules
	// Checkout is the nearest directory at or above this one that has a .git, or "".
	Checkout string
}

// Enter returns the directory at dir, which is in d. The root is "". read returns one of its entries.
func (d Dir) Enter(dir string, read func(name string) (text string, exists bool)) Dir {
	if d.all == Neither || path.Base(dir) == ".git" {
		return Dir{all: Neither}
	}
	if _, isRepository := read(".git"); isRepository {
		d = Dir{Checkout: dir}
	} else if d.all == Output || d.ignored.Match(dir, true) {
		return Dir{all: Output}
	}
	text, _ := read(".gitignore")
	d.ignored = d.ignored.With(dir, text)
	for _, name := range []string{"GNUmakefile", "makefile", "Makefile"} {
		if text, exists := read(name); exists {
			d.targets = d.targets.With(dir, targetPatterns(text))
			break
		}
	}
	return d
}

// KindOf takes the absolute path of a regular file in d.
func (d Dir) KindOf(file string) Kind {
	if d.all == Source && (slices.Contains(compiled, path.Ext(file)) || d.ignored.Match(file, false) || d.targets.Match(file, false)) {
		return Output
	}
	return d.all
}

// Ignores reports whether a .gitignore matches the absolute path of an entry in d, or a directory above it.
func (d Dir) Ignores(entry string, isDir bool) bool {
	return d.all == Output || d.ignored.Match(entry, isDir)
}

// ruleWithRecipe captures the targets. A rule without a recipe may name a source, such as a header.
var ruleWithRecipe = regexp.MustCompile(`(?m)^([^\t\n#:=][^\n#:=]*)::?(?:[^\n=;]*;|[^\n=]*\n\t)`)

// targetPatterns returns the targets of a makefile that have no variables, as lines of a .gitignore.
func targetPatterns(makefile string) string {
	var lines []string
	for _, rule := range ruleWithRecipe.FindAllStringSubmatch(strings.ReplaceAll(makefile, "\\\n", " "), -1) {
		for target := range strings.FieldsSeq(rule[1]) {
			if target != "%" && !strings.Contains(rule[1], "$") {
				lines = append(lines, path.Clean("/"+strings.Replace(target, "%", "*", 1)))
			}
		}
	}
	return strings.Join(lines, "\n")
}
