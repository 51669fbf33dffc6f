//go:build linux

package fold

import (
	"context"
	"io"
	"os"
	"path"
	"slices"
	"strings"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/internal/ignore"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

const (
	gitignoreName = ".gitignore"
	maxGitignore  = 1 << 20
)

// filter finds the directories that the fast-forward is certain to leave out. In case of doubt, a directory is folded.
// Paths start at the drive's root, which is "".
type filter struct {
	base        *pathfs.Tree
	root, limit string
	exclude     ignore.Rules
	gitignore   bool
}

func newFilter(j Job, base *pathfs.Tree) *filter {
	clean := func(p string) string { return strings.TrimSuffix(path.Clean("/"+p), "/") }
	return &filter{base, clean(j.Root), clean(j.Path), ignore.Rules{}.With("", strings.Join(j.Exclude, "\n")), j.Gitignore}
}

// scope is a directory on the way of a scan.
type scope struct {
	parent    *scope
	path      string
	dir       *file
	gitignore ignore.Rules
	inUnit    *bool // nil until mayBeInUnit is asked
}

func (s *scope) below(name string) *scope {
	return &scope{parent: s, path: s.path + "/" + name, gitignore: s.gitignore}
}

func within(p, dir string) bool { return p == dir || strings.HasPrefix(p, dir+"/") }

// enter completes the scope of a directory whose entries have been read.
func (f *filter) enter(ctx context.Context, s *scope, opened *os.File, dir *file) error {
	s.dir = dir
	if !f.gitignore {
		return nil
	}
	text, known, err := f.readGitignore(ctx, opened, dir)
	if known && len(text) <= maxGitignore {
		s.gitignore = s.gitignore.With(s.path, string(text))
	} else {
		s.gitignore = nil // the file may take back any pattern from above
	}
	return err
}

// readGitignore returns the start of the file that the overlay shows in a directory.
func (f *filter) readGitignore(ctx context.Context, opened *os.File, dir *file) (text []byte, known bool, err error) {
	upper, covered := dir.find(gitignoreName)
	switch {
	case !covered && dir.inherited:
		return f.readInherited(ctx, &meta.Lookup{Parent: dir.ino, Name: gitignoreName}, false)
	case upper == nil || upper.kind() != meta.ModeRegular:
		return nil, true, nil
	case upper.metacopy:
		return f.readInherited(ctx, &meta.FindInode{Ino: upper.ino}, true)
	}
	local, err := openIn(opened, gitignoreName)
	if err != nil {
		return nil, false, err
	}
	defer local.Close()
	text, err = io.ReadAll(io.LimitReader(local, maxGitignore+1))
	return text, true, err
}

// readInherited reads a file of the base. Unless it is a metacopy, a file with hard links may have been written under another name.
func (f *filter) readInherited(ctx context.Context, find meta.Op, isMetacopy bool) (text []byte, known bool, err error) {
	held := f.base.Sub()
	defer held.Release()
	found, err := pathfs.Call[*meta.EntryResult](ctx, held.Scope, find)
	if errs.Is(err, errs.NotExist) || err == nil && !found.Attr.IsRegular() {
		return nil, true, nil
	} else if err != nil || found.Attr.Nlink > 1 && !isMetacopy {
		return nil, false, err
	}
	text = make([]byte, min(found.Attr.Size, maxGitignore+1))
	_, err = held.Open(found.Attr.Ino).Read(ctx, text, 0)
	return text, true, err
}

// skips reports whether the contents of a directory need not be folded.
func (f *filter) skips(ctx context.Context, s *scope) (bool, error) {
	isIgnored := path.Base(s.path) != ".git" && s.gitignore.Match(s.path, true)
	isTaken := within(s.path, f.limit) && !isIgnored && !f.exclude.Match(s.path, true)
	if isTaken || within(f.limit, s.path) { // the fast-forward must find its path
		return false, nil
	}
	inUnit, err := f.mayBeInUnit(ctx, s.parent)
	return !inUnit, err
}

// mayBeInUnit reports whether the entries of a directory may be parts of a database or a git directory.
func (f *filter) mayBeInUnit(ctx context.Context, s *scope) (bool, error) {
	if s == nil {
		return strings.Contains(f.root+"/", "/.git/"), nil
	} else if s.inUnit != nil {
		return *s.inUnit, nil
	}
	inUnit, err := f.mayBeInUnit(ctx, s.parent)
	if err != nil {
		return false, err
	}
	inUnit = inUnit || slices.ContainsFunc(s.dir.entries, func(e entry) bool { return rules.MayMarkUnit(e.name) })
	if !inUnit && s.dir.inherited {
		for e, err := range f.base.Names(ctx, s.dir.ino) {
			if err != nil {
				return false, err
			}
			inUnit = inUnit || rules.MayMarkUnit(e.Name)
		}
	}
	s.inUnit = &inUnit
	return inUnit, nil
}
