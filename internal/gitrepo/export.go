package gitrepo

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"sync"

	"github.com/go-git/go-git/v5/plumbing"
	"github.com/go-git/go-git/v5/plumbing/filemode"
	"github.com/go-git/go-git/v5/plumbing/object"

	"agentdrive/internal/errs"
)

const (
	// MaxHave is the number of objects that a client puts into Request.Have at most.
	MaxHave = 20_000
	// fewCommits is the number of new commits above which the older history of the receiver is worth reading.
	fewCommits  = 64
	maxHistory  = 100_000 // commits of such a search
	maxExported = 2_000_000
	maxDepth    = 2048 // of trees, as in git
	maxNotes    = 100
)

const submoduleNote = "the changes in the submodule %q"

// Request says what to export.
type Request struct {
	Dir string // the top of a working tree
	// Have names objects that the receiver has, with all that they refer to.
	Have []string
	// Exclude has further patterns of files to ignore, as in core.excludesFile.
	Exclude string
	// AutoCRLF is the receiver's core.autocrlf, which applies unless the repository sets its own.
	AutoCRLF string
}

// Summary describes an export.
type Summary struct {
	Source  string   `json:"source"`  // one word that identifies the FS and the directory; the caller sets it
	Head    string   `json:"head"`    // the commit of HEAD; empty before the first commit
	Tree    string   `json:"tree"`    // the working tree, without ignored files
	Objects int      `json:"objects"` // in the pack
	LeftOut []string `json:"leftOut"` // phrases for people, with quoted names
}

// Export is the objects of Head and Tree that the receiver lacks. It leaves out the objects that the repository
// lacks too, such as those of its alternates, so the receiver must check the pack with `git index-pack --strict`.
type Export struct {
	Summary
	repo    *repo
	work    *workTree
	notes   notes
	known   map[ID]bool // the receiver has them, or gets them
	objects []exported
}

type exported struct {
	id   ID
	path string // of a blob
}

// NewExport reads the repository and its working tree. Unless it fails, the caller closes the result.
func NewExport(ctx context.Context, fs FS, req Request) (_ *Export, err error) {
	x := &Export{known: map[ID]bool{{}: true}}
	for _, name := range req.Have {
		if !plumbing.IsHash(name) {
			return nil, errs.E("", errs.Invalid, fmt.Sprintf("%.70q is not the SHA-1 name of an object", name), nil)
		}
		x.known[plumbing.NewHash(name)] = true
	}
	if x.repo, err = openWorkTree(ctx, fs, req.Dir); err != nil {
		return nil, err
	}
	if core := x.repo.config.Section("core"); req.AutoCRLF != "" && !core.HasOption("autocrlf") {
		core.SetOption("autocrlf", req.AutoCRLF)
	}
	if err := x.plan(ctx, req); err != nil {
		x.Close()
		return nil, err
	}
	x.Objects, x.LeftOut = len(x.objects), x.notes.list()
	return x, nil
}

// Close releases the repository's files.
func (x *Export) Close() { x.repo.close() }

func (x *Export) plan(ctx context.Context, req Request) error {
	all, err := x.repo.readRefs(ctx, branchPrefix, "refs/tags/", "refs/stash")
	if err != nil {
		return err
	}
	head, ok := all.resolve("HEAD")
	if !ok {
		return damaged("HEAD", nil)
	} else if !head.IsZero() {
		x.Head = head.String()
	}
	var tree ID
	if x.work, tree, err = scanWorkTree(ctx, x.repo, req.Dir, req.Exclude, &x.notes); err != nil {
		return err
	}
	x.Tree = tree.String()
	commits, err := x.newCommits(ctx, head)
	if err != nil {
		return err
	}
	for _, id := range commits {
		x.add(id, "")
	}
	if err := x.addTrees(ctx, commits, commit{tree, []ID{head}}); err != nil {
		return err
	}
	for name := range all {
		if id, _ := all.resolve(name); !x.known[id] {
			x.notes.add(fmt.Sprintf("the ref %q", name))
		}
	}
	if err := x.noteUnfinished(ctx); err != nil {
		return err
	}
	return x.checkObjects(ctx)
}

func (x *Export) add(id ID, path string) {
	x.known[id], x.objects = true, append(x.objects, exported{id, path})
}

// newCommits returns the commits of head that the receiver is not known to have.
func (x *Export) newCommits(ctx context.Context, head ID) (commits []ID, _ error) {
	find := func(limit int) error {
		commits = nil
		return x.repo.walk(ctx, []ID{head}, func(id ID) bool {
			isNew := !x.known[id] && len(commits) < limit
			if isNew {
				commits = append(commits, id)
			}
			return isNew
		})
	}
	if err := find(fewCommits); err != nil || len(commits) < fewCommits {
		return commits, err
	}
	steps := 0
	err := x.repo.walk(ctx, slices.Collect(maps.Keys(x.known)), func(id ID) bool {
		x.known[id] = true
		steps++
		return steps < maxHistory
	})
	if err != nil {
		return nil, err
	}
	err = find(maxExported) // diff refuses so many
	return commits, err
}

// addTrees adds the files of new commits, and of the working tree.
func (x *Export) addTrees(ctx context.Context, ids []ID, work commit) (err error) {
	commits, isNew := map[ID]commit{}, map[ID]bool{}
	for _, id := range ids {
		isNew[id] = true
	}
	get := func(id ID) commit {
		if _, ok := commits[id]; !ok && err == nil {
			commits[id], err = x.repo.commit(ctx, id)
		}
		return commits[id]
	}
	var steps []commit
	for _, id := range slices.Backward(ids) {
		steps = append(steps, get(id))
	}
	for _, c := range append(steps, work) {
		var bases []ID
		for _, parent := range c.parents {
			base := get(parent).tree
			bases = append(bases, base)
			if !isNew[parent] && err == nil { // so that a moved file is not sent again
				err = x.diff(ctx, object.TreeEntry{Mode: filemode.Dir, Hash: base}, []ID{work.tree}, 0, x.markKnown)
			}
		}
		if err == nil && !slices.Contains(bases, c.tree) {
			err = x.diff(ctx, object.TreeEntry{Name: x.work.top, Mode: filemode.Dir, Hash: c.tree}, bases, 0, x.addEntry)
		}
	}
	return err
}

func (x *Export) markKnown(e object.TreeEntry) bool {
	was := x.known[e.Hash]
	x.known[e.Hash] = true
	return !was
}

func (x *Export) addEntry(e object.TreeEntry) bool {
	switch {
	case e.Mode == filemode.Submodule:
		x.notes.add(fmt.Sprintf(submoduleNote, e.Name))
	case x.known[e.Hash]:
	case e.Mode == filemode.Dir:
		x.add(e.Hash, "")
		return true
	default:
		x.add(e.Hash, e.Name)
	}
	return false
}

// diff visits e, which has a whole path. If visit returns true for a tree, diff goes on with the entries that none of bases has.
func (x *Export) diff(ctx context.Context, e object.TreeEntry, bases []ID, depth int, visit func(object.TreeEntry) bool) error {
	if depth > maxDepth || len(x.known) > maxExported {
		return tooLarge("the new history")
	} else if !visit(e) || e.Mode != filemode.Dir {
		return nil
	}
	same, subtrees := map[object.TreeEntry]bool{}, map[string][]ID{}
	for _, base := range bases {
		entries, err := x.entries(ctx, base)
		if err != nil {
			return err
		}
		for _, old := range entries {
			same[old] = true
			if old.Mode == filemode.Dir {
				subtrees[old.Name] = append(subtrees[old.Name], old.Hash)
			}
		}
	}
	entries, err := x.entries(ctx, e.Hash)
	for _, child := range entries {
		if err == nil && !same[child] {
			below := subtrees[child.Name]
			child.Name = path.Join(e.Name, child.Name)
			err = x.diff(ctx, child, below, depth+1, visit)
		}
	}
	return err
}

func (x *Export) entries(ctx context.Context, id ID) ([]object.TreeEntry, error) {
	var tree object.Tree
	if c, ok := x.work.trees[id]; ok {
		err := c.decode(&tree)
		return tree.Entries, err
	}
	err := x.repo.decode(ctx, id, &tree)
	return tree.Entries, err
}

func (x *Export) noteUnfinished(ctx context.Context) error {
	entries, err := list(ctx, x.repo.fs, x.repo.dir)
	for _, e := range entries {
		if slices.Contains([]string{"MERGE_HEAD", "CHERRY_PICK_HEAD", "REVERT_HEAD", "rebase-merge", "rebase-apply"}, e.Name) {
			x.notes.add("the rest of an unfinished merge, rebase or cherry-pick; files may have conflict markers")
		}
	}
	return err
}

// notes collects what an export leaves out. Safe for concurrent use.
type notes struct {
	mu    sync.Mutex
	texts map[string]bool
}

func (n *notes) add(text string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.texts == nil {
		n.texts = map[string]bool{}
	}
	n.texts[text] = true
}

func (n *notes) list() []string {
	texts := slices.AppendSeq([]string{}, maps.Keys(n.texts))
	slices.Sort(texts)
	if len(texts) > maxNotes {
		return append(texts[:maxNotes], fmt.Sprintf("%d more", len(texts)-maxNotes))
	}
	return texts
}
