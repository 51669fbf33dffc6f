package transfer

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	// workers is the number of files in flight. Small files need so many to fill a link with a long round trip.
	workers = 256
	// roomBytes bounds the buffers of those files, and the space for second versions. A file counts with at most largeFile.
	roomBytes = 16 * largeFile
)

// pair is a directory and its copy.
type pair struct {
	src, dst directory
	git      gitSides
	path     string       // below the top
	attrs    *entry       // for dst once it is full; nil keeps its own
	users    atomic.Int64 // the walk and unfinished files
}

func (p *pair) close() {
	p.src.close()
	p.dst.close()
}

func (j *Job) openPair(ctx context.Context, src, dst string) (p *pair, err error) {
	p = &pair{path: "."}
	if p.src, err = j.source().openDir(ctx, src); err != nil {
		return nil, err
	}
	if p.dst, err = j.To.openDir(ctx, dst); err != nil {
		p.src.close()
	}
	return p, err
}

// treeCopy walks the directories on one goroutine, and hands their files to workers.
type treeCopy struct {
	*Job
	from   origin
	top    *pair
	target landmark // the top of the copy
	tasks  chan func()
	room   *semaphore.Weighted
	linked map[fileID]*firstLink // used only by the walk
}

// firstLink is the first name found of a file that has several.
type firstLink struct {
	linking sync.Mutex // held while another name is added

	path   string
	source entry
	done   chan struct{} // closed when the fields below are set
	kept   *entry        // the old file, if it was left as it is
	err    error
}

func (j *Job) copyTree(ctx context.Context, from origin, dst string, old *entry) error {
	e := from.entry
	if err := checkKinds(e, old); err != nil {
		return err
	}
	if j.Sides == OneDrive && strings.HasPrefix(path.Clean(dst)+"/", strings.TrimSuffix(from.path, "/")+"/") {
		return errs.E("", errs.Invalid, fmt.Sprintf("cannot copy the directory %q into itself", from.given), nil)
	}
	git, err := j.gitSidesAt(ctx, from.path, dst)
	if err != nil {
		return err
	} else if git.src != nil && git.src.ignored && !git.src.tracksBelow(git.src.inRepo) {
		return errs.E("", errs.Usage, fmt.Sprintf("git ignores all of %q", from.given), nil).WithHint("copy it without --gitignore")
	}
	if err := j.To.mkdirAll(ctx, dst, e.perm()|0o700); err != nil {
		return err
	}
	_, made, err := j.To.locate(ctx, dst)
	if err != nil && !(j.DryRun && errs.Is(err, errs.NotExist)) {
		return err
	}
	top, err := j.openPair(ctx, from.path, dst)
	if err != nil {
		return err
	}
	top.git = git
	// An existing Dst, such as /tmp, keeps its mode. One that is read-only like the
	// source is an earlier copy.
	e.name = "."
	if old == nil || j.reported.has(string(Copy)+from.as+"/") { // or created in an earlier session
		top.attrs = &e
		j.changed(Copy, from.as, e)
	}
	if old != nil && (from.as != "." || old.perm() == e.perm() && e.perm()&0o200 == 0) {
		if top.attrs, err = &e, top.dst.prepareDir(ctx, e, old); err != nil {
			top.close()
			return err
		}
	}
	t := &treeCopy{
		Job: j, from: from, top: top, target: landmark{j.To, dst, made.id.inode},
		tasks: make(chan func(), workers/4), room: semaphore.NewWeighted(roomBytes), linked: map[fileID]*firstLink{},
	}
	var running sync.WaitGroup
	for range workers {
		running.Go(func() {
			for task := range t.tasks {
				task()
			}
		})
	}
	top.users.Add(1) // hard links are made through it
	entries, err := top.src.list(ctx)
	t.walk(ctx, top, entries, err)
	close(t.tasks)
	running.Wait()
	t.release(ctx, top)
	return nil
}

// nameOf returns the path below Dst of a name in p.
func (t *treeCopy) nameOf(p *pair, name string) string { return path.Join(t.from.as, p.path, name) }

// walk copies a directory. entries and srcErr are the result of listing its source.
func (t *treeCopy) walk(ctx context.Context, p *pair, entries []entry, srcErr error) {
	p.users.Add(1)
	defer t.release(ctx, p)
	present, err := p.dst.list(ctx)
	broken := t.To.broken()
	if err := cmp.Or(srcErr, err, broken); err != nil {
		t.report(ctx, t.nameOf(p, "."), err)
		return
	}
	if t.keepsDataDir(t.nameOf(p, "."), present) {
		p.attrs = nil
		return
	}
	if t.Delete {
		present = t.prune(ctx, p, entries, present)
	}
	olds := make(map[string]*entry, len(present))
	similar := similarNames{}
	for i := range present {
		olds[present[i].name] = &present[i]
		similar.add(present[i].name)
	}
	for _, e := range entries {
		similar.add(e.name)
	}
	for _, e := range entries {
		if ctx.Err() != nil {
			return
		}
		name, old := t.nameOf(p, e.name), olds[e.name]
		if t.Exclude.match(name, e) || p.git.src.ignores(e) || strings.HasPrefix(e.name, namedPartialPrefix) {
			continue
		} else if e.isSpecial() {
			t.skipSpecial(name)
			continue
		} else if e.inDataDir && !t.DataDirs {
			t.surprises.dataDirs.add(name)
			continue
		}
		t.inspect(ctx, p, name, e)
		err, hasTwin := t.admit(name, e, old), similar.hasTwin(e.name)
		if err == nil && hasTwin && old == nil {
			err = checkDistinct(ctx, p.dst, e.name)
		}
		if err != nil {
			t.report(ctx, name, err)
		} else if e.isDir() {
			t.report(ctx, name, t.descend(ctx, p, e, old))
		} else if hasTwin { // not by a worker, so that the file is there when its twin is checked
			t.report(ctx, name, t.fileTask(ctx, p, e, old)())
		} else {
			task := t.fileTask(ctx, p, e, old)
			p.users.Add(1)
			t.tasks <- func() {
				t.report(ctx, name, task())
				t.release(ctx, p)
			}
		}
	}
}

// prune deletes what the source lacks, and files and directories that are in each other's way.
// It returns the rest of present.
func (t *treeCopy) prune(ctx context.Context, p *pair, entries, present []entry) []entry {
	wanted := make(map[string]entry, len(entries))
	for _, e := range entries {
		if !t.DeleteIgnored || !p.git.src.ignores(e) {
			wanted[e.name] = e
		}
	}
	r := remover{Reporter: &t.Reporter, exclude: t.Exclude, git: p.git, sources: t.landmarks, keeps: t.keepsDataDir}
	if t.DeleteIgnored {
		r.git = gitSides{}
	}
	return slices.DeleteFunc(present, func(old entry) bool {
		name := t.nameOf(p, old.name)
		e, found := wanted[old.name]
		if found && (e.isDir() == old.isDir() || e.isSpecial() || e.unreachable != nil || t.Exclude.match(name, e) || p.git.src.ignores(e)) {
			return false
		}
		return r.remove(ctx, p.dst, name, old)
	})
}

func (t *treeCopy) descend(ctx context.Context, parent *pair, e entry, old *entry) (err error) {
	p := &pair{path: path.Join(parent.path, e.name), attrs: &e}
	if len(p.path) > meta.MaxPath {
		return errs.E("", errs.NameTooLong, "the path is too long; is the destination mounted inside the source?", nil)
	}
	if subtree, unchanged := t.Unchanged[p.path]; unchanged && old != nil {
		t.Done.Add(subtree.Size)
		return nil
	}
	if t.Sides != TwoDrives && t.target.is(ctx, parent.src, e) {
		return errs.E("", errs.Invalid, "this is the destination, seen through a mount; it is not copied into itself", nil)
	}
	if t.Delete && old != nil && t.landmarks.has(ctx, parent.dst, *old) {
		return errIsSource
	}
	if p.git, err = parent.git.enter(ctx, e.name); err != nil {
		return err
	}
	if p.src, err = parent.src.enter(ctx, e.name); err != nil {
		return err
	}
	entries, listErr := p.src.list(ctx)
	if t.skipsDataDir(entries) {
		t.surprises.dataDirs.add(t.nameOf(p, "."))
		p.src.close()
		return nil
	}
	if err = parent.dst.prepareDir(ctx, e, old); err == nil {
		p.dst, err = parent.dst.enter(ctx, e.name)
	}
	if err != nil {
		p.src.close()
		return err
	}
	if old == nil {
		t.changed(Copy, t.nameOf(p, "."), e)
	}
	t.walk(ctx, p, entries, listErr)
	return nil
}

func (t *treeCopy) fileTask(ctx context.Context, p *pair, e entry, old *entry) func() error {
	copyFile := func() (bool, error) {
		f := fileCopy{entry: e, srcName: e.name, old: old}
		room := t.roomFor(f)
		changed, err := t.copyInRoom(ctx, p, f, room)
		if old != nil && room < largeFile && (errs.Is(err, errs.Quota) || errs.Is(err, errs.NoSpace)) {
			return t.copyInRoom(ctx, p, f, roomBytes) // the other files' second versions may have taken the space
		}
		return changed, err
	}
	count := func(changed bool, err error) error {
		if err == nil {
			t.count(changed, t.nameOf(p, e.name), e)
		}
		return err
	}
	if e.links < 2 {
		return func() error { return count(copyFile()) }
	}
	name, first := path.Join(p.path, e.name), t.linked[e.id]
	if first == nil {
		first = &firstLink{path: name, source: e, done: make(chan struct{})}
		t.linked[e.id] = first
		return func() error {
			defer close(first.done)
			changed, err := copyFile()
			first.err = err
			if !changed {
				first.kept = old
			}
			return count(changed, err)
		}
	}
	return func() error {
		<-first.done
		if first.err != nil { // tasks start in order, so the first has a worker
			return count(copyFile())
		}
		t.Done.Add(int64(e.size))
		if first.kept != nil && old != nil && old.id == first.kept.id {
			return count(false, nil)
		}
		first.linking.Lock()
		defer first.linking.Unlock()
		changed, err := t.top.dst.link(ctx, first.path, name)
		if changed && err == nil && e.isUnchanged(first.source) { // the copy has a new change time
			t.rememberCopy(ctx, p.dst, e)
		}
		return count(changed, err)
	}
}

func (t *treeCopy) roomFor(f fileCopy) int64 {
	switch {
	case t.needsNoRoom(f):
		return 0
	case t.Sides != LocalAndDrive:
		return largeFile
	}
	return int64(min(f.size, largeFile))
}

func (t *treeCopy) copyInRoom(ctx context.Context, p *pair, f fileCopy, room int64) (changed bool, err error) {
	if room > 0 {
		if err := t.room.Acquire(ctx, room); err != nil {
			return false, err
		}
		defer t.room.Release(room)
	}
	return t.copyFile(ctx, p, f)
}

func (t *treeCopy) release(ctx context.Context, p *pair) {
	if p.users.Add(-1) == 0 {
		t.report(ctx, t.nameOf(p, "."), p.dst.finish(ctx, p.attrs))
		p.close()
	}
}
