package transfer

import (
	"cmp"
	"context"
	"crypto/sha1"
	"crypto/sha256"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"golang.org/x/text/unicode/norm"

	"agentdrive/internal/errs"
	"agentdrive/internal/gitindex"
	"agentdrive/internal/ignore"
	"agentdrive/metaserver/meta"
)

// maxGitFile is the size of the largest index or list of patterns that is read.
const maxGitFile = 1 << 30

// gitRules say what git ignores in one directory. Nil rules ignore nothing.
// They are read from the files, because running git would obey the configuration of an untrusted repository.
type gitRules struct {
	fs       Filesystem
	global   string // the user's own patterns
	dir      string
	inRepo   string // dir below the repository's root, as "" or "/a/b"
	patterns ignore.Rules
	tracked  []string // sorted, in the form of inRepo
	foldCase bool
	ignored  bool // dir itself, so that only tracked files count
}

// gitRulesAt returns the rules of a directory, with those of its parents within a repository.
func (j *Job) gitRulesAt(ctx context.Context, fs Filesystem, dir string) (*gitRules, error) {
	if !j.Gitignore {
		return nil, nil
	}
	dir, top, err := fs.absolute(dir)
	if err != nil {
		return nil, err
	}
	root := dir
	for at := dir; ; at = path.Dir(at) {
		if _, _, err := fs.locate(ctx, path.Join(at, ".git")); err == nil {
			root = at // also for a working tree that was copied without its repository
			if _, err := findGitDir(ctx, fs, at); !isMissing(err) {
				break
			}
		} else if !isMissing(err) && !errs.Is(err, errs.Access) {
			return nil, err
		}
		if len(at) <= len(top) {
			break
		}
	}
	g, err := j.gitRulesFrom(ctx, fs, root)
	for name := range strings.SplitSeq(dir[len(root):], "/") {
		if name != "" && err == nil {
			g, err = g.enter(ctx, name)
		}
	}
	return g, err
}

// gitRulesFrom returns the rules of a directory without those of its parents.
func (j *Job) gitRulesFrom(ctx context.Context, fs Filesystem, dir string) (*gitRules, error) {
	if err := ignore.CheckFile("core.excludesFile", j.GlobalIgnore); err != nil {
		return nil, err
	}
	g := &gitRules{fs: fs, dir: dir, global: j.GlobalIgnore}
	g.patterns = g.patterns.With("", g.global)
	return g, g.load(ctx)
}

func (g *gitRules) enter(ctx context.Context, name string) (*gitRules, error) {
	if g == nil || name == ".git" {
		return nil, nil
	}
	sub := *g
	sub.dir, sub.inRepo = path.Join(g.dir, name), g.inRepo+"/"+g.fold(name)
	sub.ignored = g.ignored || g.patterns.Match(sub.inRepo, true)
	return &sub, sub.load(ctx)
}

func (g *gitRules) ignores(e entry) bool {
	if g == nil || e.name == ".git" {
		return false
	}
	name := g.inRepo + "/" + g.fold(e.name)
	if !g.ignored && !g.patterns.Match(name, e.isDir()) {
		return false
	}
	_, isTracked := slices.BinarySearch(g.tracked, name)
	return !isTracked && !g.tracksBelow(name)
}

func (g *gitRules) tracksBelow(dir string) bool {
	next, _ := slices.BinarySearch(g.tracked, dir+"/")
	return next < len(g.tracked) && strings.HasPrefix(g.tracked[next], dir+"/")
}

func (g *gitRules) fold(text string) string {
	if g.foldCase {
		return strings.ToLower(norm.NFC.String(text))
	}
	return text
}

func (g *gitRules) foldPatterns(text string) string {
	if g.foldCase {
		text = strings.ReplaceAll(text, "[:upper:]", "[:lower:]")
	}
	return g.fold(text)
}

// findGitDir returns the repository of the working tree dir. As in git, a .git without HEAD counts as missing.
func findGitDir(ctx context.Context, fs Filesystem, dir string) (string, error) {
	gitDir := path.Join(dir, ".git")
	_, e, err := fs.locate(ctx, gitDir)
	if err == nil && e.kind() == meta.ModeRegular { // a submodule or a linked working tree
		gitDir, err = readPath(ctx, fs, dir, ".git")
	}
	if err == nil {
		_, _, err = fs.locate(ctx, path.Join(gitDir, "HEAD"))
	}
	return gitDir, err
}

func (g *gitRules) load(ctx context.Context) error {
	gitDir, err := findGitDir(ctx, g.fs, g.dir)
	if err == nil {
		err = g.loadRepository(ctx, gitDir)
	}
	if err != nil && !isMissing(err) {
		return err
	}
	return g.addPatterns(ctx, path.Join(g.dir, ".gitignore"))
}

// readPath returns the path that a file in dir contains, or dir if the file is missing.
func readPath(ctx context.Context, fs Filesystem, dir, name string) (string, error) {
	data, err := readIfExists(ctx, fs, path.Join(dir, name))
	target := strings.TrimSpace(strings.TrimPrefix(string(data), "gitdir:"))
	if path.IsAbs(target) {
		return path.Clean(target), err
	}
	return path.Join(dir, target), err
}

// loadRepository replaces the rules of any outer repository.
func (g *gitRules) loadRepository(ctx context.Context, gitDir string) error {
	common, err := readPath(ctx, g.fs, gitDir, "commondir")
	if err != nil {
		return err
	}
	config, configErr := readIfExists(ctx, g.fs, path.Join(common, "config"))
	data, err := readIfExists(ctx, g.fs, path.Join(gitDir, "index"))
	if err := cmp.Or(configErr, err); err != nil {
		return err
	}
	*g = gitRules{fs: g.fs, dir: g.dir, global: g.global, foldCase: hasSetting(config, "ignorecase=true")}
	g.patterns = g.patterns.With("", g.foldPatterns(g.global))
	hashSize := sha1.Size
	if hasSetting(config, "objectformat=sha256") {
		hashSize = sha256.Size
	}
	index := gitindex.Parse(data, hashSize, func(name string) (shared []byte) {
		shared, err = readIfExists(ctx, g.fs, path.Join(gitDir, name))
		return shared
	})
	if len(data) > 0 && !index.Complete {
		return errs.E("", errs.Invalid, fmt.Sprintf("cannot read the tracked files from %q", path.Join(gitDir, "index")), err).
			WithHint("check the repository with `git status`, or use --exclude instead of --gitignore")
	}
	for _, e := range index.Entries {
		g.tracked = append(g.tracked, "/"+g.fold(e.Name))
	}
	slices.Sort(g.tracked)
	return g.addPatterns(ctx, path.Join(common, "info/exclude"))
}

func (g *gitRules) addPatterns(ctx context.Context, file string) error {
	data, err := readIfExists(ctx, g.fs, file)
	if err != nil {
		return err
	}
	g.patterns = g.patterns.With(g.inRepo, g.foldPatterns(string(data)))
	return ignore.CheckFile(file, string(data))
}

// hasSetting looks for KEY=VALUE in the text of a git configuration.
func hasSetting(config []byte, setting string) bool {
	for line := range strings.Lines(string(config)) {
		if strings.EqualFold(strings.Join(strings.Fields(line), ""), setting) {
			return true
		}
	}
	return false
}

func isMissing(err error) bool { return errs.Is(err, errs.NotExist) || errs.Is(err, errs.NotDir) }

// readIfExists returns nothing unless there is a regular file at the path.
func readIfExists(ctx context.Context, fs Filesystem, name string) ([]byte, error) {
	f, err := fs.openFile(ctx, name)
	if isMissing(err) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer f.close()
	e, err := f.stat(ctx)
	if err != nil || e.kind() != meta.ModeRegular {
		return nil, err
	} else if e.size > maxGitFile {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("%q is larger than 1 GiB", name), nil)
	}
	r := f.section(ctx, 0, e.size)
	defer r.Close()
	return io.ReadAll(r)
}

// gitSides are the rules of a directory and, for a copy that deletes, of its copy.
type gitSides struct{ src, dst *gitRules }

func (j *Job) gitSidesAt(ctx context.Context, src, dst string) (s gitSides, err error) {
	if s.src, err = j.gitRulesAt(ctx, j.source(), src); err != nil || s.src == nil || !j.Delete {
		return s, err
	}
	if s.dst, err = j.gitRulesAt(ctx, j.To, dst); err == nil && s.dst != nil && s.dst.ignored { // a mirror in a project's ./tmp
		s.dst, err = j.gitRulesFrom(ctx, j.To, s.dst.dir)
	}
	return s, err
}

func (s gitSides) enter(ctx context.Context, name string) (gitSides, error) {
	src, srcErr := s.src.enter(ctx, name)
	dst, dstErr := s.dst.enter(ctx, name)
	return gitSides{src, dst}, cmp.Or(srcErr, dstErr)
}

// protects reports whether --delete keeps e. The source's rules alone would let a drive without a .gitignore delete the local .env.
func (s gitSides) protects(e entry) bool {
	return s.src.ignores(e) || s.dst.ignores(e)
}
