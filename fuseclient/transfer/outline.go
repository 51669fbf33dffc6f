package transfer

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"maps"
	"path"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// coarsestTick is the longest time in which a file can change again without a new change time, as on FAT.
const coarsestTick = 2 * time.Second

// Outline describes each directory of a source by its path, which is "." for the top. Comparing two
// outlines finds the directories that need no copy, without listing the destination.
type Outline map[string]Subtree

// Subtree describes a directory with everything below it that a Job copies.
type Subtree struct {
	Digest uint64 `json:"digest"` // of the names, modes, sizes and times
	Size   int64  `json:"size"`
}

// Common returns the directories that are the same in an earlier outline.
func (o Outline) Common(earlier Outline) Outline {
	common := maps.Clone(o)
	maps.DeleteFunc(common, func(name string, now Subtree) bool { return earlier[name] != now })
	return common
}

// Forget removes a path and the directories above it, so that the next copy looks at that path again.
func (o Outline) Forget(name string) {
	for name = path.Clean(name); name != path.Dir(name); name = path.Dir(name) {
		delete(o, name)
	}
	delete(o, ".")
}

// outliner makes an Outline on several goroutines.
type outliner struct {
	*Job
	began   time.Time
	workers errgroup.Group

	mu      sync.Mutex // guards outline; leaf
	outline Outline
}

// Outline describes the job's only source, which is a directory. Call it before Run, so that
// a change during the copy shows in the next outline.
func (j *Job) Outline(ctx context.Context) (Outline, error) {
	source, top, err := j.source().locate(ctx, j.Sources[0])
	if err != nil {
		return nil, err
	}
	git, err := j.gitRulesAt(ctx, j.source(), source)
	if err != nil {
		return nil, err
	}
	dir, err := j.source().openDir(ctx, source)
	if err != nil {
		return nil, err
	}
	o := &outliner{Job: j, began: time.Now(), outline: Outline{}}
	o.workers.SetLimit(runtime.GOMAXPROCS(0))
	o.add(ctx, dir, ".", top, git)
	return o.outline, ctx.Err()
}

// add enters a directory and those below it into the outline, and closes the directory.
func (o *outliner) add(ctx context.Context, dir directory, name string, self entry, git *gitRules) Subtree {
	defer dir.close()
	entries, err := dir.list(ctx)
	if o.skipsDataDir(entries) {
		return Subtree{}
	}
	var digest atomic.Uint64 // a sum, which does not depend on the order of the entries
	var size atomic.Int64
	count := func(s Subtree) {
		digest.Add(s.Digest)
		size.Add(s.Size)
	}
	count(Subtree{Digest: o.stateOf(self, err)})
	var below sync.WaitGroup
	for _, e := range entries {
		switch {
		case o.Exclude.match(path.Join(name, e.name), e) || git.ignores(e) || e.isSpecial():
		case !e.isDir():
			count(Subtree{o.stateOf(e, nil), int64(e.size)})
		default:
			below.Add(1)
			descend := func() error {
				defer below.Done()
				count(o.descend(ctx, dir, path.Join(name, e.name), e, git))
				return nil
			}
			if !o.workers.TryGo(descend) {
				_ = descend() // it returns an error only for errgroup
			}
		}
	}
	below.Wait()
	subtree := Subtree{digest.Load(), size.Load()}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.outline[name] = subtree
	return subtree
}

func (o *outliner) descend(ctx context.Context, parent directory, name string, e entry, git *gitRules) Subtree {
	git, err := git.enter(ctx, e.name)
	if err != nil {
		return Subtree{Digest: o.stateOf(e, err)}
	}
	dir, err := parent.enter(ctx, e.name)
	if err != nil {
		return Subtree{Digest: o.stateOf(e, err)}
	}
	return o.add(ctx, dir, name, e, git)
}

// stateOf returns a random number if e could not be read, or may change again without a new time.
// The next copy then compares e, and reports any error.
func (o *outliner) stateOf(e entry, err error) uint64 {
	tick := clockTick
	if e.ctime%int64(clockTick) == 0 {
		tick = coarsestTick
	}
	state := digestOf(e.name, e.id.inode, uint64(e.mode), e.size, uint64(e.mtime), uint64(e.ctime))
	if err != nil || o.began.Sub(time.Unix(0, e.ctime)) < tick {
		rand.Read(state[:])
	}
	return binary.BigEndian.Uint64(state[:])
}
