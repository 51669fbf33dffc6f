package gitmerge

import (
	"bytes"
	"crypto/sha1"
	"crypto/sha256"
	"hash"
	"path"
	"regexp"
	"slices"
	"strings"
)

// Dir is one version of a git directory. Paths are relative, and "" is the directory itself.
// The methods return no errors. An implementation remembers its first error, and the caller of Merge then discards the result.
type Dir interface {
	Stat(path string) File
	// List returns the names in a directory, and none for any other path.
	List(path string) []string
	// ReadAt returns n bytes of a regular file, or fewer if it cannot.
	ReadAt(path string, offset, n uint64) []byte
}

// File describes the file at a path. It is zero if the path does not exist.
type File struct {
	Type    FileType
	Access  string // the mode, the owner and extended attributes
	Size    uint64
	Seconds int64  // the modification time
	Stamp   string // files with equal stamps are equal
	ID      string // differs for a file that was removed and made again
}

// FileType is the type of a File.
type FileType int

// The types of files.
const (
	Missing FileType = iota
	Regular
	Directory
	Special
)

// maxFile is the size of the largest index, reflog or list of refs that is read.
const maxFile = 64 << 20

// version is a Dir, with a cache of what has been read and parsed. fail records a conflict.
type version struct {
	Dir
	fail     func(format string, names ...string)
	files    map[string][]byte
	indexes  map[string]*indexFile
	packed   map[string]string
	loose    []string
	unpacked int // see maxUnpacked
}

func newVersion(d Dir, fail func(string, ...string)) *version {
	return &version{Dir: d, fail: fail, files: map[string][]byte{}, indexes: map[string]*indexFile{}}
}

func (v *version) has(p string) bool { return v.Stat(p).Type != Missing }

func (v *version) isRepository(dir string) bool {
	return IsRepository(func(name string) bool { return v.has(path.Join(dir, name)) })
}

// read returns the content of a file, or nil for a directory or a missing path. A file that cannot be read is a conflict.
func (v *version) read(p string) []byte {
	data, ok := v.files[p]
	if ok {
		return data
	}
	f := v.Stat(p)
	if f.Type == Regular && f.Size <= maxFile {
		data = v.ReadAt(p, 0, f.Size)
	}
	if f.Type == Special || f.Type == Regular && uint64(len(data)) != f.Size {
		v.fail("%s is too large or not a regular file", p)
		return nil
	}
	v.files[p] = data
	return data
}

// firstMissing returns the outermost directory above a path that the version lacks, or the path itself if it has them all.
// For example, for "refs/heads/a/b" it returns "refs/heads/a" if that is missing or a file.
func (v *version) firstMissing(p string) string {
	for i, c := range p {
		if c == '/' && v.Stat(p[:i]).Type != Directory {
			return p[:i]
		}
	}
	return p
}

// canHold reports whether a file can be put at a path: nothing is in the way, except perhaps a regular file at the path itself.
func (v *version) canHold(p string) bool {
	first := v.firstMissing(p)
	return !v.has(first) || first == p && v.Stat(p).Type == Regular
}

var sha256Setting = regexp.MustCompile(`(?im)^\s*objectformat\s*=\s*sha256`)

// hash returns the hash function of the repository's object names.
func (v *version) hash() hash.Hash {
	if sha256Setting.Match(v.read("config")) {
		return sha256.New()
	}
	return sha1.New()
}

var formatSetting = regexp.MustCompile(`(?im)^\s*(repositoryformatversion|refstorage|objectformat)\s*=\s*"?([^\s"]+)`)

// unknownFormat returns a setting under which this package would misread refs or objects, if there is one.
func (v *version) unknownFormat() string {
	for _, m := range formatSetting.FindAllSubmatch(v.read("config"), -1) {
		if !slices.Contains([]string{"0", "1", "files", "sha1", "sha256"}, string(m[2])) {
			return string(m[1]) + "=" + string(m[2])
		}
	}
	if v.has("reftable") {
		return "reftable"
	}
	return ""
}

// locks returns the lock files of running or killed commands.
func (v *version) locks() []string {
	paths := slices.Clone(v.looseRefs())
	for _, dir := range append(children("worktrees", v), "") {
		paths = slices.Concat(paths, children(dir, v), children(path.Join(dir, "reftable"), v))
	}
	return slices.DeleteFunc(paths, func(p string) bool { return roleOf(p) != lock })
}

// operation returns the path of a file that shows an unfinished merge, rebase or similar command, or "".
func (v *version) operation() string {
	for _, dir := range append(children("worktrees", v), "") {
		for _, p := range children(dir, v) {
			if slices.Contains(operationFiles, path.Base(p)) {
				return p
			}
		}
	}
	return ""
}

// children returns the sorted paths in a directory of any of the versions.
func children(dir string, versions ...*version) (paths []string) {
	for _, v := range versions {
		for _, name := range v.List(dir) {
			paths = append(paths, path.Join(dir, name))
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// sameFile compares the attributes and bytes of a path in two versions. It reads the files only if their stamps differ.
func sameFile(a, b *version, p string) bool {
	x, y := a.Stat(p), b.Stat(p)
	if x.Stamp == y.Stamp {
		return true
	}
	if x.Type != Regular || x.Access != y.Access || x.Size != y.Size {
		return false
	}
	data := a.read(p)
	return uint64(len(data)) == x.Size && bytes.Equal(data, b.read(p))
}

// role is what a path in a git directory is for.
type role int

const (
	plain   role = iota // any other file, such as config or a hook
	cache               // git can do without it, or rebuilds it
	objects             // never changes once it is written
	ref                 // also HEAD and packed-refs
	reflog
	index
	lock // the next value of a file, which git is writing; without it, the repository is as before the command
)

const alternates = "objects/info/alternates"

var (
	operationFiles = []string{"MERGE_HEAD", "CHERRY_PICK_HEAD", "REVERT_HEAD", "BISECT_START", "NOTES_MERGE_REF", "rebase-merge", "rebase-apply", "sequencer"}
	cacheFiles     = regexp.MustCompile(`^(FETCH_HEAD|ORIG_HEAD|REBASE_HEAD|AUTO_MERGE|MERGE_RR|[A-Z]+_(EDIT)?MSG|gc\.(log|pid).*|gitk\.cache|fsmonitor--daemon.*|` +
		`info/refs|lfs/(tmp|cache|logs|incomplete)|objects/(info/(packs|commit-graph.*)|maintenance\.lock|(.*/)?\.?tmp[-_].*|pack/(multi-pack-index.*|.*\.bitmap)))$`)
)

// roleOf classifies a path. The files of a worktree have the same roles as those of the repository, except for its private refs.
func roleOf(p string) role {
	if parts := strings.SplitN(p, "/", 3); len(parts) == 3 && parts[0] == "worktrees" {
		if p = parts[2]; strings.HasPrefix(p+"/", "refs/") {
			return plain
		}
	}
	switch top, _, _ := strings.Cut(p, "/"); {
	case cacheFiles.MatchString(p):
		return cache
	case strings.HasSuffix(p, ".lock") && (top == p || top == "refs" || top == "reftable"):
		return lock
	case p == alternates:
		return ref // not really a ref; with this role, mergeFiles skips it, but differs compares its content
	case top == "objects", top == "lfs":
		return objects
	case top == "refs", p == "packed-refs", p == "HEAD":
		return ref
	case top == "logs":
		return reflog
	case p == "index":
		return index
	}
	return plain
}
