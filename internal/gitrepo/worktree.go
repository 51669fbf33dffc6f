package gitrepo

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"path"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/go-git/go-git/v5/plumbing"
	"github.com/go-git/go-git/v5/plumbing/filemode"
	"github.com/go-git/go-git/v5/plumbing/object"
	"golang.org/x/sync/errgroup"
	"golang.org/x/text/unicode/norm"

	"agentdrive/internal/gitattributes"
	"agentdrive/internal/gitindex"
	"agentdrive/internal/ignore"
)

// readers is the number of files and directories that are read at once.
const readers = 32

// The flags of an index entry that tell git not to look at the file.
const (
	flagAssumeUnchanged  = 0x8000
	extendedSkipWorkTree = 0x4000
)

// workTree finds the tree that `git add --all` would stage.
type workTree struct {
	*repo
	top        string
	exclude    string // the user's own patterns
	notes      *notes
	index      []gitindex.Entry    // sorted by name
	indexTime  int64               // when the index was written
	overrides  gitattributes.Rules // info/attributes
	tasks      *errgroup.Group
	converting sync.Mutex // bounds the memory

	foldCase, composeNames, noFileMode, noSymlinks, autoCRLF bool

	mu    sync.Mutex
	files []object.TreeEntry // by their whole paths
	blobs map[ID]workFile    // which may not be objects of the repository
	trees map[ID]content
}

// dirRules apply to the entries of a directory.
type dirRules struct {
	dir        string // below the top, as "" or "/a/b"
	patterns   ignore.Rules
	attributes gitattributes.Rules
	ignored    bool // dir itself, so that only tracked files count
}

func scanWorkTree(ctx context.Context, r *repo, top, exclude string, n *notes) (*workTree, ID, error) {
	w := &workTree{
		repo: r, top: top, exclude: exclude, notes: n, blobs: map[ID]workFile{}, trees: map[ID]content{},
		foldCase: r.setting("core", "ignorecase") == "true", composeNames: r.setting("core", "precomposeunicode") == "true",
		noFileMode: r.setting("core", "filemode") == "false", noSymlinks: r.setting("core", "symlinks") == "false",
		autoCRLF: slices.Contains([]string{"true", "input"}, r.setting("core", "autocrlf")),
	}
	if err := w.readIndex(ctx); err != nil {
		return nil, ID{}, err
	}
	patterns, err := readFile(ctx, w.fs, path.Join(w.common, "info/exclude"))
	if err != nil {
		return nil, ID{}, err
	}
	attributes, err := readFile(ctx, w.fs, path.Join(w.common, "info/attributes"))
	if err != nil {
		return nil, ID{}, err
	}
	w.overrides = w.overrides.With("", string(attributes))
	rules := dirRules{patterns: ignore.Rules{}.With("", w.fold(exclude)).With("", w.fold(string(patterns)))}
	w.tasks, ctx = errgroup.WithContext(ctx)
	w.tasks.SetLimit(readers)
	w.tasks.Go(func() error { return w.scanDir(ctx, rules) })
	if err := w.tasks.Wait(); err != nil {
		return nil, ID{}, err
	}
	for _, e := range w.index {
		if isPinned(e) {
			w.keep(e)
		}
	}
	slices.SortFunc(w.files, func(a, b object.TreeEntry) int { return strings.Compare(a.Name, b.Name) })
	tree, err := w.buildTree(w.files, 0)
	return w, tree, err
}

func (w *workTree) readIndex(ctx context.Context) error {
	f, err := w.fs.Open(ctx, path.Join(w.dir, "index"))
	if isMissing(err) {
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	data, err := readAll(ctx, f)
	index := gitindex.Parse(data, len(ID{}), func(name string) (shared []byte) {
		shared, err = readFile(ctx, w.fs, path.Join(w.dir, name))
		return shared
	})
	if err != nil || !index.Complete {
		return damaged("its index", err)
	}
	w.index, w.indexTime = index.Entries, f.Stat().Mtime
	return nil
}

func isPinned(e gitindex.Entry) bool {
	return e.Flags&flagAssumeUnchanged != 0 || e.Extended&extendedSkipWorkTree != 0
}

func (w *workTree) fold(text string) string {
	if w.foldCase {
		return strings.ToLower(text)
	}
	return text
}

// indexName returns the name that the index has for a path below the top.
func (w *workTree) indexName(name string) string {
	if w.composeNames {
		name = norm.NFC.String(name)
	}
	return strings.TrimPrefix(name, "/")
}

// entryFrom returns the first entry of the index whose name is not less than name, or the zero entry.
func (w *workTree) entryFrom(name string) gitindex.Entry {
	if i := sort.Search(len(w.index), func(i int) bool { return w.index[i].Name >= name }); i < len(w.index) {
		return w.index[i]
	}
	return gitindex.Entry{}
}

// entry returns the zero entry for a name that the index lacks.
func (w *workTree) entry(name string) gitindex.Entry {
	if e := w.entryFrom(name); e.Name == name {
		return e
	}
	return gitindex.Entry{}
}

func (w *workTree) tracksBelow(dir string) bool {
	prefix := w.indexName(dir) + "/"
	return strings.HasPrefix(w.entryFrom(prefix).Name, prefix)
}

func (w *workTree) add(name string, mode uint32, id ID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.files = append(w.files, object.TreeEntry{Name: name, Mode: filemode.FileMode(mode), Hash: id})
}

func (w *workTree) keep(e gitindex.Entry) { w.add(e.Name, e.Mode, objectOf(e)) }

func objectOf(e gitindex.Entry) (id ID) {
	copy(id[:], e.Object)
	return id
}

// start runs a task beside the caller if a reader is free.
func (w *workTree) start(task func() error) error {
	if w.tasks.TryGo(task) {
		return nil
	}
	return task()
}

func (w *workTree) scanDir(ctx context.Context, rules dirRules) error {
	dir, entries, err := w.fs.List(ctx, path.Join(w.top, rules.dir))
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.Name == ".git" && rules.dir != "" && !w.tracksBelow(rules.dir) {
			if nested, err := isRepository(ctx, w.fs, path.Join(w.top, rules.dir), e); err != nil {
				return err
			} else if nested {
				w.notes.add(fmt.Sprintf("the nested repository %q", path.Join(w.top, rules.dir)))
				return nil
			}
		} else if e.Name == ".gitignore" || e.Name == ".gitattributes" {
			if err := w.addRules(ctx, &rules, e); err != nil {
				return err
			}
		}
	}
	for _, e := range entries {
		if err := w.scanEntry(ctx, rules, dir, e); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (w *workTree) addRules(ctx context.Context, rules *dirRules, e Entry) error {
	name := path.Join(w.top, rules.dir, e.Name)
	data, err := readFile(ctx, w.fs, name)
	if err != nil {
		return err
	} else if e.Name == ".gitattributes" {
		rules.attributes = rules.attributes.With(w.fold(rules.dir), w.fold(string(data)))
		return nil
	}
	rules.patterns = rules.patterns.With(w.fold(rules.dir), w.fold(string(data)))
	return ignore.CheckFile(name, string(data))
}

func (w *workTree) scanEntry(ctx context.Context, rules dirRules, dir, e Entry) error {
	name := rules.dir + "/" + e.Name
	old := w.entry(w.indexName(name))
	if e.isDir() && old.Name == "" {
		old = w.entry(w.indexName(name) + "/") // in a sparse index
	}
	ignored := func() bool { return rules.ignored || rules.patterns.Match(w.fold(name), e.isDir()) }
	switch kind := e.Mode & typeMask; {
	case e.Name == ".git":
	case isPinned(old):
		if !w.isUnchanged(old, dir, e) {
			w.notes.add(fmt.Sprintf("any change of %q, which the index tells git to skip", path.Join(w.top, name)))
		}
	case e.isDir() && old.Mode == uint32(filemode.Submodule):
		w.keep(old)
		return w.checkSubmodule(ctx, path.Join(w.top, name), objectOf(old))
	case e.isDir() && ignored() && !w.tracksBelow(name), !e.isDir() && old.Name == "" && ignored():
	case strings.EqualFold(e.Name, ".git"):
		w.notes.add(fmt.Sprintf("%q, a name that git forbids", path.Join(w.top, name)))
	case e.isDir():
		rules.dir, rules.ignored = name, ignored()
		return w.start(func() error { return w.scanDir(ctx, rules) })
	case kind != typeRegular && kind != typeSymlink:
	case w.isUnchanged(old, dir, e):
		w.add(old.Name, w.modeOf(old, e), objectOf(old))
	default:
		return w.start(func() error { return w.addFile(ctx, w.newWorkFile(rules, name, e), old) })
	}
	return nil
}

// isUnchanged reports whether a file has the content of its entry in the index, if that is known without reading it.
func (w *workTree) isUnchanged(old gitindex.Entry, dir, e Entry) bool {
	field := func(offset int) uint32 { return binary.BigEndian.Uint32(old.Stat[offset:]) }
	timeAt := func(offset int) int64 { return int64(field(offset))*int64(time.Second) + int64(field(offset+4)) }
	ctime, mtime, inode, size := timeAt(0), timeAt(8), field(20), field(36)
	switch {
	case old.Mode&typeMask != e.Mode&typeMask || old.Flags&gitindex.FlagsStage != 0:
		return false
	case size == 0: // git also marks an entry that it has not verified with that size
		return e.Size == 0 && old.Extended == 0 && objectOf(old) == plumbing.ComputeHash(plumbing.BlobObject, nil)
	case size != uint32(e.Size) || mtime != e.Mtime || mtime >= w.indexTime: // the file may have changed in the same tick
		return false
	case inode == uint32(e.Inode): // git has seen the file here
		return ctime == e.Ctime
	}
	// The entry is from the host that the file was copied from, so the change time differs. A copy ends by setting the
	// time of the directory. A later change of the directory makes its two times equal, and a later change of the file
	// gives the file the newer change time. Archives and reproducible builds give whole seconds to every version.
	return dir.Mtime != dir.Ctime && e.Ctime <= dir.Ctime && mtime%int64(time.Second) != 0
}

func (w *workTree) modeOf(old gitindex.Entry, e Entry) uint32 {
	switch wasRegular := old.Mode&typeMask == typeRegular; {
	case e.Mode&typeMask == typeSymlink, w.noSymlinks && old.Mode == typeSymlink:
		return typeSymlink
	case w.noFileMode && wasRegular:
		return old.Mode
	case !w.noFileMode && e.Mode&0o100 != 0:
		return uint32(filemode.Executable)
	}
	return uint32(filemode.Regular)
}

// checkSubmodule names a submodule that is not exactly at the commit that the index records.
func (w *workTree) checkSubmodule(ctx context.Context, top string, recorded ID) error {
	sub, err := openWorkTree(ctx, w.fs, top)
	if isMissing(err) { // it is not checked out
		return nil
	} else if err != nil {
		return err
	}
	defer sub.close()
	all, err := sub.readRefs(ctx, branchPrefix)
	if err != nil {
		return err
	}
	c, err := sub.commit(ctx, recorded)
	if err != nil {
		return err
	}
	_, tree, err := scanWorkTree(ctx, sub, top, w.exclude, w.notes)
	if head, _ := all.resolve("HEAD"); head != recorded || tree != c.tree {
		w.notes.add(fmt.Sprintf(submoduleNote, top))
	}
	return err
}

// buildTree makes the tree of files whose names share their first prefix bytes.
func (w *workTree) buildTree(files []object.TreeEntry, prefix int) (ID, error) {
	var tree object.Tree
	for len(files) > 0 {
		e, n := files[0], 1
		name, rest, isBelow := strings.Cut(e.Name[prefix:], "/")
		if isBelow {
			dir := e.Name[:prefix+len(name)+1]
			for n < len(files) && strings.HasPrefix(files[n].Name, dir) {
				n++
			}
			if rest != "" { // otherwise a sparse index has the whole directory as one entry
				var err error
				if e.Hash, err = w.buildTree(files[:n], len(dir)); err != nil {
					return ID{}, err
				}
			}
			e.Mode = filemode.Dir
		}
		e.Name = name
		tree.Entries, files = append(tree.Entries, e), files[n:]
	}
	var encoded plumbing.MemoryObject
	if err := tree.Encode(&encoded); err != nil {
		return ID{}, damaged("its index", err)
	}
	r, _ := encoded.Reader() // memory does not fail
	data, err := io.ReadAll(r)
	id := plumbing.ComputeHash(plumbing.TreeObject, data)
	w.trees[id] = content{plumbing.TreeObject, data}
	return id, err
}
