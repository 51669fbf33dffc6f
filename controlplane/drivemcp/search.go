package drivemcp

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/guest/search"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/internal/ignore"
	"agentdrive/metaserver/meta"
)

const (
	searchTimeout = 20 * time.Second
	walkPage      = 10_000 // entries of a directory that a search holds
	gitignore     = ".gitignore"
)

var errFull = errors.New("the answer is full")

type searchArgs struct {
	Path           string   `json:"path,omitempty" jsonschema:"Where to search; the default is /"`
	Glob           string   `json:"glob,omitempty" jsonschema:"For names, such as *.go, or with a slash for paths below path, such as src/**/*.ts"`
	ExcludeDirs    []string `json:"excludeDirs,omitempty" jsonschema:"Names of directories to skip; the default is .git and node_modules"`
	IncludeIgnored *bool    `json:"includeIgnored,omitempty" jsonschema:"Also search what .gitignore files match; the default if excludeDirs is an empty list"`
	inFork
}

// searchEnd says what a search has left out.
type searchEnd struct {
	Ignored   string `json:"ignored,omitempty"`
	Truncated string `json:"truncated,omitempty"`
}

type found struct {
	Paths []string `json:"paths"`
	searchEnd
}

func (f *files) find(in searchArgs) (out found, err error) {
	var room budget
	out.Paths = []string{}
	out.searchEnd, err = f.search(in, func(_ context.Context, p pathfs.Place, mode uint32) error {
		name := p.Path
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

// visitor gets the place of a file, and its type.
type visitor func(ctx context.Context, p pathfs.Place, mode uint32) error

// search visits the selected paths in order. It follows symbolic links only on the way to in.Path,
// so that it finds no file twice.
func (f *files) search(in searchArgs, visit visitor) (end searchEnd, _ error) {
	w := &walker{files: f, visit: visit, scope: search.Scope{ExcludeDirs: in.ExcludeDirs}}
	w.includeIgnored = in.ExcludeDirs != nil && len(in.ExcludeDirs) == 0 // an empty list asks to skip nothing
	if in.IncludeIgnored != nil {
		w.includeIgnored = *in.IncludeIgnored
	}
	if in.ExcludeDirs == nil {
		w.scope.ExcludeDirs = []string{".git", "node_modules"}
	}
	if in.Glob != "" {
		w.scope.Patterns = []string{strings.TrimPrefix(in.Glob, "./")}
	}
	if err := w.scope.Check(); err != nil {
		return end, err
	}
	name, a, err := f.lookup(in.Path)
	if err != nil {
		return end, err
	}
	ctx, cancel := context.WithTimeout(f.ctx, searchTimeout)
	defer cancel()
	switch w.scope.Dir = name; {
	case a.IsDir():
		var rules ignore.Rules
		if rules, err = w.rulesAbove(name); err == nil {
			err = w.walk(ctx, a, "", rules)
		}
	case !a.IsRegular():
		err = f.CheckType(ctx, name, a, meta.ModeRegular)
	case w.scope.Wants(path.Base(name)):
		var p pathfs.Place
		if p, a, err = f.FindTarget(ctx, name); err == nil {
			err = visit(ctx, p, a.Mode)
		}
	}
	if w.ignored > 0 {
		end.Ignored = fmt.Sprintf(".gitignore hides %d files or directories; set includeIgnored to search them too", w.ignored)
	}
	switch {
	case err == errFull:
		end.Truncated, err = "there are more matches; narrow the search", nil
	case err != nil && ctx.Err() != nil && f.ctx.Err() == nil:
		end.Truncated, err = "the search was stopped after 20 s; narrow path or glob", nil
	}
	return end, err
}

type walker struct {
	files          *files
	scope          search.Scope
	visit          visitor
	includeIgnored bool
	ignored        int // the names that it has passed over
}

// rulesAbove reads the .gitignore files above the directory at which a search starts. A caller
// who names an ignored directory, such as /.venv/lib, wants to search it, so no rules apply then.
func (w *walker) rulesAbove(start string) (rules ignore.Rules, _ error) {
	above := "/"
	for name := range strings.FieldsFuncSeq(start, func(r rune) bool { return r == '/' }) {
		dir, err := w.files.Resolve(w.files.ctx, above)
		if err == nil {
			rules, err = w.withRulesOf(dir, above, rules)
		}
		if err != nil {
			return nil, err
		}
		above = path.Join(above, name)
		w.includeIgnored = w.includeIgnored || rules.Match(above, true)
	}
	return rules, nil
}

// withRulesOf adds the .gitignore of a directory, if it has one, to the rules from above.
func (w *walker) withRulesOf(dir meta.Attr, name string, rules ignore.Rules) (ignore.Rules, error) {
	if w.includeIgnored {
		return nil, nil
	}
	held := &files{Tree: w.files.Sub(), ctx: w.files.ctx}
	defer held.Release()
	var text []byte
	a, err := held.Lookup(held.ctx, dir.Ino, gitignore)
	if err == nil && a.IsRegular() {
		text, err = held.readRange(a, 0, min(a.Size, maxFile))
	}
	if pathfs.IsGone(err) || err == pathfs.ErrChanged {
		return rules, nil
	}
	return rules.With(strings.TrimSuffix(name, "/"), string(text)), err
}

// walk passes over what others remove meanwhile.
func (w *walker) walk(ctx context.Context, dir meta.Attr, below string, rules ignore.Rules) error {
	if len(below) > meta.MaxPath {
		return errs.Invalidf("%.300q has paths longer than 4096 bytes; skip it with excludeDirs", below)
	}
	// A small directory is listed by its names, which the session can cache and fetch ahead.
	var names []meta.DirEntry
	var err error
	for e, listErr := range w.files.Names(ctx, dir.Ino) {
		if names, err = append(names, e), listErr; len(names) == walkPage {
			break
		}
	}
	isLarge := len(names) == walkPage
	if err == nil && (isLarge || slices.ContainsFunc(names, func(e meta.DirEntry) bool { return e.Name == gitignore })) {
		rules, err = w.withRulesOf(dir, path.Join(w.scope.Dir, below), rules)
	}
	if err != nil {
		return unlessGone(err)
	}
	if isLarge {
		for e, err := range w.files.Sorted(ctx, dir.Ino, meta.ByName, "", walkPage) {
			if err != nil {
				return unlessGone(err)
			}
			if err := w.walkEntry(ctx, dir, e, path.Join(below, e.Name), rules); err != nil {
				return err
			}
		}
		return nil
	}
	slices.SortFunc(names, func(a, b meta.DirEntry) int { return strings.Compare(a.Name, b.Name) })
	for _, e := range names {
		if err := w.walkEntry(ctx, dir, e, path.Join(below, e.Name), rules); err != nil {
			return err
		}
	}
	return nil
}

func unlessGone(err error) error {
	if pathfs.IsGone(err) {
		return nil
	}
	return err
}

func (w *walker) walkEntry(ctx context.Context, dir meta.Attr, e meta.DirEntry, below string, rules ignore.Rules) error {
	name, isDir, wanted := path.Join(w.scope.Dir, below), e.Attr.IsDir(), w.scope.Wants(below)
	switch {
	case isDir && slices.Contains(w.scope.ExcludeDirs, e.Name), !isDir && !wanted:
		return nil
	case !w.includeIgnored && rules.Match(name, isDir):
		w.ignored++
		return nil
	case wanted:
		if err := w.visit(ctx, pathfs.Place{Dir: dir, Name: e.Name, Path: name}, e.Attr.Mode); err != nil && !pathfs.IsGone(err) {
			return err
		}
	}
	if !isDir {
		return nil
	}
	return w.walk(ctx, e.Attr, below, rules)
}
