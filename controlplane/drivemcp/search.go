package drivemcp

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"path"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/guest/search"
	"agentdrive/internal/errs"
	"agentdrive/internal/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

const (
	searchTimeout = 20 * time.Second
	walkPage      = 10_000  // entries of a directory that a search holds
	maxLine       = 1 << 20 // that grep searches
	maxExcerpt    = 400     // bytes of a line that grep shows
	maxSkipped    = 20      // files that grep names
)

var errFull = errors.New("the answer is full")

type searchArgs struct {
	Path        string   `json:"path,omitempty" jsonschema:"Where to search; the default is /"`
	Glob        string   `json:"glob,omitempty" jsonschema:"For names, such as *.go, or with a slash for paths below path, such as src/**/*.ts"`
	ExcludeDirs []string `json:"excludeDirs,omitempty" jsonschema:"Names of directories to skip; the default is .git and node_modules"`
	inFork
}

type found struct {
	Paths     []string `json:"paths"`
	Truncated string   `json:"truncated,omitempty"`
}

func (f *files) find(in searchArgs) (out found, err error) {
	var room budget
	out.Paths = []string{}
	out.Truncated, err = f.search(in, func(_ context.Context, name string, mode uint32, _ meta.Ino) error {
		if pathfs.TypeName(mode) == "directory" {
			name += "/"
		}
		if !room.take(len(name)) {
			return errFull
		}
		out.Paths = append(out.Paths, name)
		return nil
	})
	return out, err
}

// visitor gets a path, its type, and the directory that has it.
type visitor func(ctx context.Context, name string, mode uint32, dir meta.Ino) error

// search visits the selected paths in order, and says why it has stopped early, if it has.
func (f *files) search(in searchArgs, visit visitor) (truncated string, _ error) {
	w := walker{Scope: f.Scope, visit: visit, scope: search.Scope{ExcludeDirs: in.ExcludeDirs}}
	if in.ExcludeDirs == nil {
		w.scope.ExcludeDirs = []string{".git", "node_modules"}
	}
	if in.Glob != "" {
		w.scope.Patterns = []string{strings.TrimPrefix(in.Glob, "./")}
	}
	if err := w.scope.Check(); err != nil {
		return "", err
	}
	name, a, err := f.lookup(in.Path)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(f.ctx, searchTimeout)
	defer cancel()
	switch w.scope.Dir = name; {
	case a.IsDir():
		err = w.walk(ctx, a.Ino, "")
	case !a.IsRegular():
		err = f.CheckType(ctx, name, a, meta.ModeRegular)
	case w.scope.Wants(path.Base(name)):
		var p pathfs.Place
		if p, err = f.Place(ctx, name); err == nil {
			err = visit(ctx, name, a.Mode, p.Dir.Ino)
		}
	}
	switch {
	case err == errFull:
		return "there are more matches; narrow the search", nil
	case err != nil && ctx.Err() != nil && f.ctx.Err() == nil:
		return "the search was stopped after 20 s; narrow path or glob", nil
	}
	return "", err
}

type walker struct {
	*pathfs.Scope
	scope search.Scope
	visit visitor
}

// walk passes over what others remove meanwhile.
func (w walker) walk(ctx context.Context, dir meta.Ino, below string) error {
	if len(below) > meta.MaxPath {
		return errs.Invalidf("%.300q has paths longer than 4096 bytes; skip it with excludeDirs", below)
	}
	for after := ""; ; {
		page, err := pathfs.SortedPage(w.Names(ctx, dir), byName, after, walkPage)
		if err != nil && !pathfs.IsGone(err) {
			return err
		}
		for _, e := range page {
			rel := path.Join(below, e.Name)
			if e.Attr.IsDir() && slices.Contains(w.scope.ExcludeDirs, e.Name) {
				continue
			}
			if w.scope.Wants(rel) {
				if err := w.visit(ctx, path.Join(w.scope.Dir, rel), e.Attr.Mode, dir); err != nil && !pathfs.IsGone(err) {
					return err
				}
			}
			if e.Attr.IsDir() {
				if err := w.walk(ctx, e.Attr.Ino, rel); err != nil {
					return err
				}
			}
		}
		if len(page) < walkPage {
			return nil
		}
		after = page[walkPage-1].Name
	}
}

type grepArgs struct {
	Pattern    string `json:"pattern" jsonschema:"A regular expression in RE2 syntax"`
	IgnoreCase bool   `json:"ignoreCase,omitempty"`
	searchArgs
}

type match struct {
	Path string `json:"path"`
	Line int    `json:"line"`
	Text string `json:"text"`
	Cut  bool   `json:"cut,omitempty" jsonschema:"The text is only a part of the line"`
}

type matches struct {
	Matches      []match  `json:"matches"`
	SkippedCount int      `json:"skippedCount,omitempty" jsonschema:"Files not searched to their end: binary, shrinking, or with a line over 1 MiB"`
	Skipped      []string `json:"skipped,omitempty" jsonschema:"The first 20 of them"`
	Truncated    string   `json:"truncated,omitempty"`
}

// grepper collects the matches of one call.
type grepper struct {
	scope   *pathfs.Scope
	pattern *regexp.Regexp
	room    budget
	out     matches
}

func (f *files) grep(in grepArgs) (_ matches, err error) {
	g := &grepper{scope: f.Scope.Sub(), out: matches{Matches: []match{}}}
	if in.IgnoreCase {
		in.Pattern = "(?i)" + in.Pattern
	}
	if g.pattern, err = regexp.Compile(in.Pattern); err != nil {
		return g.out, errs.Invalidf("%.300s; escape special characters with a backslash", err)
	}
	if tree, err := syntax.Parse(in.Pattern, syntax.Perl); err == nil && needsNewline(tree) {
		return g.out, errs.Invalidf("grep searches each line alone, so the pattern cannot match; leave out its line break")
	}
	g.out.Truncated, err = f.search(in.searchArgs, g.searchFile)
	return g.out, err
}

// needsNewline reports whether every match has a literal line break.
func needsNewline(re *syntax.Regexp) bool {
	switch re.Op {
	case syntax.OpLiteral:
		return slices.Contains(re.Rune, '\n')
	case syntax.OpConcat, syntax.OpCapture, syntax.OpPlus:
		return slices.ContainsFunc(re.Sub, needsNewline)
	}
	return false
}

func (g *grepper) searchFile(ctx context.Context, name string, mode uint32, dir meta.Ino) error {
	if pathfs.TypeName(mode) != "file" {
		return nil
	}
	defer g.scope.Release()
	a, err := g.scope.Lookup(ctx, dir, path.Base(name))
	if err != nil || !a.IsRegular() {
		return err
	}
	file := pathfs.NewReader(ctx, g.scope.Open(a.Ino), 0, a.Size)
	defer file.Close()
	lines := bufio.NewScanner(file)
	lines.Buffer(nil, maxLine)
	for n := 1; lines.Scan(); n++ {
		line := lines.Bytes()
		if bytes.IndexByte(line, 0) >= 0 {
			return g.skip(name)
		} else if n == 1 {
			line = bytes.TrimPrefix(line, []byte("\ufeff"))
		}
		if at := g.pattern.FindIndex(line); at != nil {
			start := max(0, min(at[0]-maxExcerpt/4, len(line)-maxExcerpt))
			text := string(line[start:min(len(line), start+maxExcerpt)])
			if !g.room.take(len(name) + len(text)) {
				return errFull
			}
			g.out.Matches = append(g.out.Matches, match{name, n, text, len(text) < len(line)})
		}
	}
	if err = explainRead(lines.Err()); err == bufio.ErrTooLong || err == pathfs.ErrChanged {
		return g.skip(name)
	}
	return err
}

func (g *grepper) skip(name string) error {
	if g.out.SkippedCount++; g.out.SkippedCount <= maxSkipped {
		if !g.room.take(len(name)) {
			return errFull
		}
		g.out.Skipped = append(g.out.Skipped, name)
	}
	return nil
}
