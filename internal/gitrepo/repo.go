// Package gitrepo reads an untrusted git repository, and exports its commits and uncommitted work as a pack.
//
// It runs no program and reads only the FS that it is given, so hooks, filters and alternates have no effect.
// go-git decodes the formats. Its own storage layer is not used, because that layer follows a cycle of deltas
// until the process dies, and holds objects of any size in memory.
package gitrepo

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/go-git/go-git/v5/plumbing"
	"github.com/go-git/go-git/v5/plumbing/format/config"

	"agentdrive/internal/errs"
)

// maxFile is the size of the largest index, list of refs or list of patterns.
const maxFile = 128 << 20

// FS is a tree of files. A missing path gives errs.NotExist or errs.NotDir. It must be safe for concurrent use.
type FS interface {
	// List returns a directory's own attributes, and its entries.
	List(ctx context.Context, dir string) (Entry, []Entry, error)
	// Open treats anything but a regular file as missing.
	Open(ctx context.Context, name string) (File, error)
}

// Entry describes a file. Times are in nanoseconds.
type Entry struct {
	Name, Target string
	Mode         uint32 // as in stat(2)
	Inode, Size  uint64
	Mtime, Ctime int64
}

// File is an open regular file.
type File interface {
	Stat() Entry
	Section(ctx context.Context, off, length uint64) io.ReadCloser
	Close()
}

// The types in Entry.Mode.
const (
	typeMask    = 0o170000
	typeDir     = 0o040000
	typeRegular = 0o100000
	typeSymlink = 0o120000
)

func (e Entry) isDir() bool { return e.Mode&typeMask == typeDir }

// ID names an object.
type ID = plumbing.Hash

// repo is a git directory. The caller closes it.
type repo struct {
	fs     FS
	dir    string // has HEAD and the index
	common string // has all else; differs from dir for a linked working tree
	config *config.Config
	*objects
}

func newRepo(ctx context.Context, fs FS, dir, common string) *repo {
	return &repo{fs: fs, dir: dir, common: common, objects: &objects{ctx: ctx, fs: fs, dir: path.Join(common, "objects")}}
}

// openWorkTree opens the repository of a working tree.
func openWorkTree(ctx context.Context, fs FS, top string) (*repo, error) {
	dir, err := readPath(ctx, fs, top, ".git", ".git")
	if err != nil {
		return nil, err
	}
	common, err := readPath(ctx, fs, dir, "commondir", ".")
	if err != nil {
		return nil, err
	}
	r := newRepo(ctx, fs, dir, common)
	if head, err := readFile(ctx, fs, path.Join(dir, "HEAD")); err != nil {
		return nil, err
	} else if head == nil {
		return nil, errs.E("", errs.NotExist, fmt.Sprintf("the drive has no git repository in %q", top), nil).
			WithHint("name the top directory of a working tree that was copied with its .git directory")
	}
	text, err := readFile(ctx, fs, path.Join(common, "config"))
	if err != nil {
		return nil, err
	}
	r.config = config.New()
	if err := config.NewDecoder(bytes.NewReader(text)).Decode(r.config); err != nil {
		return nil, damaged("its configuration", err)
	}
	if r.setting("extensions", "objectformat") == "sha256" || r.setting("extensions", "refstorage") == "reftable" {
		return nil, errs.E("", errs.Invalid, "repositories with SHA-256 names or reftables are not supported", nil).
			WithHint("mount the drive, and use `git fetch`")
	}
	return r, nil
}

// isRepository reports whether top, whose entry .git is given, is a working tree. Git takes a directory
// with any other .git for an ordinary one.
func isRepository(ctx context.Context, fs FS, top string, dotGit Entry) (bool, error) {
	if !dotGit.isDir() {
		if dotGit.Size > maxGitFile {
			return false, nil
		}
		if text, err := readFile(ctx, fs, path.Join(top, ".git")); err != nil || !gitFile.Match(text) {
			return false, err
		}
	}
	r, err := openWorkTree(ctx, fs, top)
	switch {
	case err == nil:
		r.close()
	case isMissing(err):
		return false, nil
	case !errs.Is(err, errs.Invalid): // a damaged or unsupported repository is one too
		return false, err
	}
	return true, nil
}

// A file .git names the git directory of a linked working tree or a submodule.
var gitFile = regexp.MustCompile(`^gitdir: [^\n\x00]+\n?$`)

const maxGitFile = 4096

// setting returns a value of the configuration in lower case, and "true" or "false" for all spellings of those.
func (r *repo) setting(section, key string) string {
	s := r.config.Section(section)
	switch value := strings.ToLower(s.Option(key)); {
	case slices.Contains([]string{"yes", "on", "1"}, value), value == "" && s.HasOption(key):
		return "true"
	case slices.Contains([]string{"no", "off", "0"}, value):
		return "false"
	default:
		return value
	}
}

func damaged(what string, err error) error {
	if errs.KindOf(err) != errs.Other { // a failure of the FS
		return err
	} else if err != nil {
		what += fmt.Sprintf(" (%.200q)", err)
	}
	return errs.E("", errs.Invalid, "the git repository is damaged: cannot read "+what, nil).WithHint("check it with `git fsck`")
}

func tooLarge(what string) error {
	return errs.E("", errs.Invalid, what+" is too large to read", nil).WithHint("mount the drive, and use `git fetch`")
}

func isMissing(err error) bool { return errs.Is(err, errs.NotExist) || errs.Is(err, errs.NotDir) }

// readFile returns nil for a missing file.
func readFile(ctx context.Context, fs FS, name string) ([]byte, error) {
	f, err := fs.Open(ctx, name)
	if isMissing(err) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer f.Close()
	return readAll(ctx, f)
}

func readAll(ctx context.Context, f File) ([]byte, error) {
	e := f.Stat()
	if e.Size > maxFile {
		return nil, tooLarge(fmt.Sprintf("the file %q", e.Name))
	}
	r, data := f.Section(ctx, 0, e.Size), make([]byte, e.Size)
	defer r.Close()
	_, err := io.ReadFull(r, data)
	return data, err
}

// list returns no entries for a missing directory.
func list(ctx context.Context, fs FS, dir string) ([]Entry, error) {
	_, entries, err := fs.List(ctx, dir)
	if isMissing(err) {
		return nil, nil
	}
	return entries, err
}

// readPath returns the path that a file in dir contains, or else fallback. Both can be relative to dir.
func readPath(ctx context.Context, fs FS, dir, name, fallback string) (string, error) {
	data, err := readFile(ctx, fs, path.Join(dir, name))
	target := strings.TrimSpace(strings.TrimPrefix(string(data), "gitdir:"))
	if data == nil {
		target = fallback
	} else if path.IsAbs(target) {
		return path.Clean(target), err
	}
	return path.Join(dir, target), err
}
