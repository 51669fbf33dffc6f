package search

import (
	"context"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/bmatcuk/doublestar/v4"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
)

// DefaultExcludes are the directories that hold what was installed or built.
// Treat it as a constant.
var DefaultExcludes = []string{
	"node_modules", "vendor", ".git", "dist", "build", "target", "__pycache__", ".venv", ".next", "coverage",
}

// system are directories of the root that hold no files of anybody: reading
// some of them waits for ever.
var system = []string{"proc", "sys", "dev"}

// Scope says where to look.
type Scope struct {
	Dir          string   // absolute
	Patterns     []string // globs; one without a slash is for names, others for paths below Dir; none is everything
	ExcludeDirs  []string // names of directories that are left out
	ExcludeFiles []string // globs, as in Patterns, that are left out
	SkipHidden   bool     // leave out names that begin with a dot
}

// Match is a file or a directory.
type Match struct {
	Path string `json:"path"` // below the directory searched
	Type string `json:"type"` // "file" or "directory"
}

// Types of a Match.
const (
	File      = "file"
	Directory = "directory"
)

// Check returns errs.Invalid for a pattern that cannot be read.
func (s Scope) Check() error {
	for _, p := range slices.Concat(s.Patterns, s.ExcludeFiles) {
		if !doublestar.ValidatePattern(p) {
			return errs.E("search", errs.Invalid, fmt.Sprintf("'%s' is not a glob pattern", p), nil).
				WithHint("patterns look like *.go or src/**/*.ts")
		}
	}
	return nil
}

// Wants tells whether a path below Dir fits the patterns.
func (s Scope) Wants(rel string) bool {
	fits := func(p string) bool {
		if strings.Contains(p, "/") {
			return doublestar.MatchUnvalidated(strings.TrimPrefix(p, "/"), rel)
		}
		return doublestar.MatchUnvalidated(p, path.Base(rel))
	}
	return (len(s.Patterns) == 0 || slices.ContainsFunc(s.Patterns, fits)) && !slices.ContainsFunc(s.ExcludeFiles, fits)
}

// excluded tells whether the directory rel is left out with all that is in it.
func (s Scope) excluded(rel string) bool {
	return slices.Contains(s.ExcludeDirs, path.Base(rel)) || s.Dir == "/" && slices.Contains(system, rel)
}

// Walk visits everything in scope but Dir itself, in sorted order, without
// following links. What may not be read is passed over. visit ends the walk
// with filepath.SkipAll.
func (s Scope) Walk(ctx context.Context, visit func(rel string, d fs.DirEntry) error) error {
	err := filepath.WalkDir(s.Dir, func(p string, d fs.DirEntry, err error) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if p == s.Dir {
			return err
		}
		rel := strings.TrimPrefix(strings.TrimPrefix(p, s.Dir), "/")
		if err != nil {
			return nil // shown already as an entry; its content is not readable
		}
		if s.SkipHidden && strings.HasPrefix(d.Name(), ".") || d.IsDir() && s.excluded(rel) {
			if d.IsDir() {
				return filepath.SkipDir
			}
			return nil
		}
		return visit(rel, d)
	})
	if ctx.Err() != nil {
		return errs.E("search", errs.Canceled, "", ctx.Err())
	}
	if err != nil {
		return errs.E("search", disk.KindOf(err), "", err)
	}
	return nil
}

// Find returns at most limit files or directories (kind) whose names fit; limit
// 0 is all.
func Find(ctx context.Context, s Scope, kind string, limit int) ([]Match, error) {
	out := []Match{}
	err := s.Walk(ctx, func(rel string, d fs.DirEntry) error {
		if d.IsDir() == (kind == Directory) && s.Wants(rel) {
			out = append(out, Match{rel, kind})
			if len(out) == limit {
				return filepath.SkipAll
			}
		}
		return nil
	})
	return out, err
}
