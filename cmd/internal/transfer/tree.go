package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"sync"
	"sync/atomic"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// workers is the number of files in flight.
const workers = 16

// pair is a directory and its copy.
type pair struct {
	src, dst directory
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
	if p.src, err = j.From.openDir(ctx, src); err != nil {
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
	top       *pair
	topInode  uint64 // of the destination
	stop      context.CancelCauseFunc
	tasks     chan func()
	linked    map[fileID]*firstLink // used only by the walk
	reporting sync.Mutex
}

// firstLink is the first name found of a file that has several.
type firstLink struct {
	path string
	done chan struct{} // closed when err is set
	err  error
}

func (j *Job) copyTree(ctx context.Context, src, dst string, e entry, old *entry) error {
	if err := checkKinds(e, old); err != nil {
		return err
	}
	if err := j.To.mkdirAll(ctx, dst, e.perm()|0o700); err != nil {
		return err
	}
	_, made, err := j.To.locate(ctx, dst)
	if err != nil {
		return err
	}
	top, err := j.openPair(ctx, src, dst)
	if err != nil {
		return err
	}
	// An existing destination, such as /tmp, keeps its mode. One that is read-only
	// like the source is an earlier copy.
	e.name = "."
	if old == nil {
		top.attrs = &e
	} else if old.perm() == e.perm() && e.perm()&0o200 == 0 {
		if top.attrs, err = &e, top.dst.prepareDir(ctx, e, old); err != nil {
			top.close()
			return err
		}
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	t := &treeCopy{Job: j, top: top, topInode: made.id.inode, stop: stop, tasks: make(chan func(), 4*workers), linked: map[fileID]*firstLink{}}
	var running sync.WaitGroup
	for range workers {
		running.Go(func() {
			for task := range t.tasks {
				task()
			}
		})
	}
	top.users.Add(1) // hard links are made through it
	t.walk(ctx, top)
	close(t.tasks)
	running.Wait()
	t.release(ctx, top)
	return context.Cause(ctx)
}

func (t *treeCopy) walk(ctx context.Context, p *pair) {
	p.users.Add(1)
	defer t.release(ctx, p)
	entries, srcErr := p.src.list(ctx)
	present, err := p.dst.list(ctx)
	broken := t.To.broken()
	if err := cmp.Or(srcErr, err, broken); err != nil {
		t.report(ctx, p.path, err)
		return
	}
	olds := make(map[string]*entry, len(present))
	for i := range present {
		olds[present[i].name] = &present[i]
	}
	for _, e := range entries {
		if ctx.Err() != nil {
			return
		}
		name, old := path.Join(p.path, e.name), olds[e.name]
		if err := checkKinds(e, old); err != nil {
			t.report(ctx, name, err)
		} else if e.isDir() {
			t.report(ctx, name, t.descend(ctx, p, e, old))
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

func (t *treeCopy) descend(ctx context.Context, parent *pair, e entry, old *entry) (err error) {
	p := &pair{path: path.Join(parent.path, e.name), attrs: &e}
	if len(p.path) > meta.MaxPath {
		return errs.E("", errs.NameTooLong, "the path is too long; is the destination mounted inside the source?", nil)
	}
	if t.isDestination(ctx, parent, e) {
		return errs.E("", errs.Invalid, "this is the destination, seen through a mount; it is not copied into itself", nil)
	}
	if p.src, err = parent.src.enter(ctx, e.name); err != nil {
		return err
	}
	if err = parent.dst.prepareDir(ctx, e, old); err == nil {
		p.dst, err = parent.dst.enter(ctx, e.name)
	}
	if err != nil {
		p.src.close()
		return err
	}
	t.walk(ctx, p)
	return nil
}

// isDestination recognizes the top of the copy in the source, by its inode number and change time.
// The workers may be advancing that time.
func (t *treeCopy) isDestination(ctx context.Context, parent *pair, e entry) bool {
	if e.id.inode != t.topInode {
		return false
	}
	_, before, beforeErr := t.To.locate(ctx, t.Dst)
	e, err := parent.src.stat(ctx, e.name)
	_, after, afterErr := t.To.locate(ctx, t.Dst)
	return cmp.Or(beforeErr, err, afterErr) == nil && before.ctime <= e.ctime && e.ctime <= after.ctime
}

func (t *treeCopy) fileTask(ctx context.Context, p *pair, e entry, old *entry) func() error {
	copyFile := func() error { return t.copyFile(ctx, p, e.name, e, old) }
	if e.links < 2 {
		return copyFile
	}
	name, first := path.Join(p.path, e.name), t.linked[e.id]
	if first == nil {
		first = &firstLink{path: name, done: make(chan struct{})}
		t.linked[e.id] = first
		return func() error {
			defer close(first.done)
			first.err = copyFile()
			return first.err
		}
	}
	return func() error {
		<-first.done
		if first.err != nil { // tasks start in order, so the first has a worker
			return copyFile()
		}
		changed, err := t.top.dst.link(ctx, first.path, name)
		if err == nil {
			t.count(changed, e.size)
		}
		return err
	}
}

func (t *treeCopy) release(ctx context.Context, p *pair) {
	if p.users.Add(-1) == 0 {
		t.report(ctx, p.path, p.dst.finish(ctx, p.attrs))
		p.close()
	}
}

// report stops the copy if the other files would fail in the same way.
func (t *treeCopy) report(ctx context.Context, name string, err error) {
	if err == nil || ctx.Err() != nil {
		return
	}
	if broken := errors.Join(t.From.broken(), t.To.broken()); broken != nil {
		t.stop(broken)
		return
	}
	switch errs.KindOf(err) {
	case errs.Quota, errs.NoSpace, errs.ReadOnly:
		t.stop(errs.E("", errs.Other, fmt.Sprintf("stopped at %q", name), err))
	default:
		t.Failed.Add(1)
		t.reporting.Lock()
		defer t.reporting.Unlock()
		t.OnError(name, err)
	}
}
