package transfer

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"agentdrive/internal/errs"
)

// Progress can be read during a copy. Directories count only when they fail or are deleted.
type Progress struct {
	Copied, Skipped, Deleted, Failed atomic.Int64
	Bytes                            atomic.Int64 // transferred or shared
	Shared                           atomic.Int64 // the part of Bytes that did not have to be transferred
	Done                             atomic.Int64 // bytes, with holes and unchanged files
}

// Action is what happens to a path.
type Action string

// The actions.
const (
	Copy   Action = "copy"
	Delete Action = "delete"
)

// Change is an action on a path. That of a directory ends in a slash.
type Change struct {
	Action Action `json:"action"`
	Path   string `json:"path"`
}

// ErrIncomplete says that everything but the paths given to OnError is done and durable.
var ErrIncomplete = errs.E("", errs.IO, "some files were not copied or deleted", nil).WithHint("fix the causes and repeat the command")

// Reporter tells how a Job or Removal goes. Its functions are called one at a time.
// The paths of a Job are relative to its destination.
type Reporter struct {
	// OnError gets the failures after which the work goes on.
	OnError  func(path string, err error)
	OnChange func(Change) // optional
	// OnSpecial, which is optional, gets the sockets, named pipes and devices that a copy leaves out.
	OnSpecial func(path string)
	Progress

	from, to Filesystem
	reported digestSet   // so that nothing is reported again in a later session
	again    atomic.Bool // a file has failed after the source lost its session
	stop     context.CancelCauseFunc
	calling  sync.Mutex // held during the functions above; leaf
}

// run calls work, and makes its changes at dst durable.
func (r *Reporter) run(ctx context.Context, from, to Filesystem, dst string, work func(context.Context) error) error {
	r.from, r.to = from, to
	r.again.Store(false)
	for _, recounted := range []*atomic.Int64{&r.Copied, &r.Skipped, &r.Failed, &r.Done} {
		recounted.Store(0)
	}
	ctx, r.stop = context.WithCancelCause(ctx)
	defer r.stop(nil)
	err := work(ctx)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err == nil {
		err = to.sync(ctx, dst)
	}
	if r.again.Load() || err != nil && (to.sessionLost(ctx, err) || from.sessionLost(ctx, err)) {
		return ErrSessionLost
	}
	if err == nil && r.Failed.Load() > 0 {
		return ErrIncomplete
	}
	return err
}

// report stops the work if the other files would fail in the same way.
func (r *Reporter) report(ctx context.Context, name string, err error) {
	if err == nil || ctx.Err() != nil {
		return
	}
	if r.to.sessionLost(ctx, err) {
		r.stop(ErrSessionLost)
		return
	}
	if broken := errors.Join(r.from.broken(), r.to.broken()); broken != nil {
		r.stop(broken)
		return
	}
	switch errs.KindOf(err) {
	case errs.Quota, errs.NoSpace, errs.ReadOnly:
		r.stop(errs.E("", errs.Other, fmt.Sprintf("stopped at %q", name), err))
	default:
		if r.from.sessionLost(ctx, err) { // the other downloads go on, or they would have to start again
			r.again.Store(true)
			return
		}
		r.Failed.Add(1)
		if !r.reported.add("error" + name) {
			return
		}
		r.calling.Lock()
		defer r.calling.Unlock()
		r.OnError(name, err)
	}
}

func (r *Reporter) skipSpecial(name string) {
	if r.OnSpecial != nil && r.reported.add("special"+name) {
		r.calling.Lock()
		defer r.calling.Unlock()
		r.OnSpecial(name)
	}
}

func (r *Reporter) count(copied bool, name string, e entry) {
	if copied || r.reported.has(string(Copy)+name) {
		r.Copied.Add(1)
		r.changed(Copy, name, e)
	} else {
		r.Skipped.Add(1)
	}
}

func (r *Reporter) changed(action Action, name string, e entry) {
	if e.isDir() {
		name += "/"
	}
	if !r.reported.add(string(action) + name) {
		return
	}
	if action == Delete {
		r.Deleted.Add(1)
	}
	if r.OnChange == nil {
		return
	}
	r.calling.Lock()
	defer r.calling.Unlock()
	r.OnChange(Change{action, name})
}
