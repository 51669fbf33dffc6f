// Package filerestore copies files from a backup to a drive that is in use. It is a client
// like any other, so leases and quotas apply. docs/operations/backup.md has the guarantees.
//
// This package is not a supported API.
package filerestore

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/backup"
	"agentdrive/metaserver/meta"
)

// Existing says what to do where the drive already has a file.
type Existing string

// The choices. Only Overwrite touches a file whose type, size and mtime are those of the backup.
const (
	Refuse    Existing = "refuse"
	Keep      Existing = "keep"
	Overwrite Existing = "overwrite"
)

const (
	workers        = 8
	shownConflicts = 20
)

// Result counts names other than those of directories.
type Result struct {
	Restored  uint64 `json:"restored"` // including the replaced ones
	Replaced  uint64 `json:"replaced"`
	Unchanged uint64 `json:"unchanged"`
	Kept      uint64 `json:"kept"`
	Damaged   uint64 `json:"damaged"`
	Bytes     uint64 `json:"bytes"`
}

// Job is one restore.
type Job struct {
	From     *backup.Drive
	Src, Dst string // clean and absolute; Dst becomes a copy of Src
	Existing Existing
	// OnDamage, if set, gets the files that are damaged in the backup, which are then left out.
	OnDamage func(path string, err error)
	Progress func(bytes uint64)
	// CheckUnused, if set, returns errs.Busy if a program is using one of the files. It is called concurrently.
	CheckUnused func(context.Context, []meta.ReplacedFile) error

	held      *pathfs.Tree
	linked    map[meta.Ino]meta.Ino // copies of the files that have several names; held
	conflicts []string
	doomed    []meta.ReplacedFile // those that the survey found

	mu       sync.Mutex // guards the fields below, and the calls of OnDamage and Progress
	result   Result
	replaced []meta.ReplacedFile
}

// item is a file of the backup and its place on the drive.
type item struct {
	meta.Attr
	dir  meta.Attr
	path string
}

func (it item) name() string        { return path.Base(it.path) }
func (it item) place() pathfs.Place { return pathfs.Place{Dir: it.dir, Name: it.name()} }
func (it item) kind() uint32        { return it.Mode & meta.ModeType }

func (it item) sameAs(old *meta.Attr) bool {
	return it.kind() == old.Mode&meta.ModeType && it.Size == old.Size && it.Mtime == old.Mtime && it.Rdev == old.Rdev
}

// occupant returns what the drive has in the item's place, or nil.
func (it item) occupant(ctx context.Context, s *pathfs.Tree) (old *meta.Attr, err error) {
	old = new(meta.Attr)
	if it.path == "/" {
		*old, err = s.Resolve(ctx, "/")
	} else {
		*old, err = s.At(ctx, it.place())
	}
	if errs.Is(err, errs.NotExist) {
		return nil, nil
	}
	return old, err
}

// Check finds the mistakes that do not depend on the drive.
func (j *Job) Check() error {
	top, err := j.From.Resolve(j.Src)
	switch {
	case errs.Is(err, errs.NotExist), errs.Is(err, errs.NotDir):
		return errs.E("", errs.NotExist, fmt.Sprintf("the backup of the drive has no %.300q", j.Src), nil).
			WithHint("give a path from the drive's root, without symbolic links, or choose another backup with --backup")
	case err == nil && j.Dst == "/" && !top.IsDir():
		return errs.E("", errs.Usage, "a file cannot become the root of a drive", nil).WithHint("give --to with the file's new name")
	}
	return err
}

// Run returns once the files are durable. If it refuses existing files, it has changed nothing.
func (j *Job) Run(ctx context.Context, client *fuseclient.Client) (Result, error) {
	j.held = pathfs.New(client, pathfs.Options{MakeParent: j.makeParent, Inherit: pathfs.InheritACLIfAny, Resumable: true})
	j.linked = map[meta.Ino]meta.Ino{}
	defer j.held.Release()
	top, err := j.top(ctx)
	if err == nil {
		err = j.survey(ctx, top)
	}
	if err == nil && len(j.conflicts) > 0 {
		err = j.refusal(j.conflicts...)
	}
	if err == nil {
		err = j.checkUnused(ctx, j.doomed...)
	}
	if err == nil {
		err = j.restore(ctx, top)
	}
	if err == nil {
		err = j.held.Flush(ctx)
	}
	if err == nil {
		err = j.checkReplaced(ctx)
	}
	return j.result, err
}

// top returns the item for Src, and creates the missing directories above Dst.
func (j *Job) top(ctx context.Context) (it item, err error) {
	it.path = j.Dst
	if it.Attr, err = j.From.Resolve(j.Src); err != nil || j.Dst == "/" {
		return it, err
	}
	p, err := j.held.NewPlace(ctx, j.Dst)
	if errs.Is(err, errs.NotDir) {
		err = errs.E("", errs.NotDir, fmt.Sprintf("%q is not a directory on the drive", path.Dir(j.Dst)), err).WithHint("restore elsewhere with --to")
	}
	it.dir = p.Dir
	return it, err
}

// makeParent creates a directory above Dst like the one that is as far above Src, so that it protects
// its files as before. For Src /home/ann/notes and Dst /old/copy, /old becomes like /home/ann.
func (j *Job) makeParent(ctx context.Context, p pathfs.Place) (meta.Attr, error) {
	levels := strings.Count(strings.TrimPrefix(j.Dst, p.Path), "/")
	like, err := j.From.Resolve(path.Join(j.Src, strings.Repeat("../", levels)))
	if err != nil {
		return like, err
	}
	return j.create(ctx, j.held, item{like, p.Dir, p.Path}, nil)
}

// children lists a directory of the backup whose copy is dir.
func (j *Job) children(it item, dir meta.Attr) (list []item, err error) {
	for cookie, done := uint64(0), false; !done; {
		page, err := backup.Read[*meta.DirResult](j.From, &meta.ReadDir{Dir: it.Ino, Cookie: cookie, Limit: 1024, Plus: true})
		if err != nil {
			return nil, err
		}
		for _, e := range page.Entries {
			list, cookie = append(list, item{e.Attr, dir, path.Join(it.path, e.Name)}), e.Cookie
		}
		done = page.EOF
	}
	// Files that were created together share blocks.
	slices.SortFunc(list, func(a, b item) int { return cmp.Compare(a.Ino, b.Ino) })
	return list, nil
}

type action uint8

const (
	create action = iota
	merge
	replace
	unchanged
	keep
	conflict
)

func (j *Job) decide(it item, old *meta.Attr) action {
	switch {
	case old == nil:
		return create
	case it.IsDir() && old.IsDir():
		return merge
	case j.Existing == Overwrite && !it.IsDir() && !old.IsDir():
		return replace
	case it.sameAs(old):
		return unchanged
	case j.Existing == Keep:
		return keep
	}
	return conflict
}

// survey finds the conflicts, and the files that missing hard links can point to.
func (j *Job) survey(ctx context.Context, it item) error {
	s := j.held.Sub()
	defer s.Release()
	old, err := it.occupant(ctx, s)
	if err != nil {
		return err
	}
	action := j.decide(it, old)
	if action == create || action == replace {
		if err := j.checkJournals(ctx, s, it); err != nil {
			return err
		}
	}
	switch action {
	case conflict:
		j.conflicts = append(j.conflicts, it.path)
	case replace:
		j.doomed = append(j.doomed, it.replacing(old))
	case unchanged:
		if it.Nlink > 1 {
			j.linked[it.Ino] = old.Ino
			_, err = it.occupant(ctx, j.held)
		}
	case merge:
		var list []item
		list, err = j.children(it, *old)
		for i := 0; i < len(list) && err == nil; i++ {
			err = j.survey(ctx, list[i])
		}
	}
	return err
}

func (j *Job) refusal(paths ...string) error {
	var text strings.Builder
	text.WriteString("the drive has other files at these paths:")
	slices.Sort(paths)
	for _, p := range paths[:min(len(paths), shownConflicts)] {
		fmt.Fprintf(&text, "\n  %q", p)
	}
	if len(paths) > shownConflicts {
		fmt.Fprintf(&text, "\n  and %d more", len(paths)-shownConflicts)
	}
	hint := "add --existing overwrite or --existing keep, or restore elsewhere with --to"
	if j.Existing == Overwrite {
		hint = "a file and a directory never replace each other: move them away, or restore elsewhere with --to"
	}
	return errs.E("", errs.Exist, text.String(), nil).WithHint(hint)
}

func (j *Job) count(update func(*Result)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	update(&j.result)
	j.Progress(j.result.Bytes)
}
