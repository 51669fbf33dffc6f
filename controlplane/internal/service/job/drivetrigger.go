package job

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

const (
	quietPeriod   = 2 * time.Second  // without changes, before an execution starts
	maxBatchDelay = 30 * time.Second // if the changes do not pause
	maxPathBytes  = 16 << 10         // fits maxInputBytes even if every byte is escaped
	feedRetry     = 5 * time.Second
)

// Drives gives access to the change feeds of drives.
type Drives interface {
	// Find returns errs.NotExist if the workspace has no such drive.
	Find(ctx context.Context, workspace, name string) (meta.DriveInfo, error)
	// Feed waits a few seconds for changes. errs.Range means that some are lost.
	Feed(ctx context.Context, call meta.FeedCall) (meta.FeedReply, error)
}

// feedPosition is stored under the job's UID. Every change before it has an execution.
type feedPosition = kernel.Resource[meta.FeedCall, struct{}]

// driveWatch starts executions for the changes below one path. It reads the feed of
// the whole drive, so that the path need not exist and can be replaced.
type driveWatch struct {
	svc         *Service
	job         resource
	drive, path string

	position    meta.FeedCall
	paths       map[string]bool
	authors     map[string]bool
	pathBytes   int  // of both
	rescan      bool // they are incomplete
	first, last time.Time
	execution   string // the latest one
}

func (w *driveWatch) key() string {
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(w.drive+w.path)))
}

// syncWatches runs one watch for each enabled drive trigger, and forgets the
// position of all others.
func (s *Service) syncWatches(ctx context.Context, r *resource) error {
	wanted := map[string]*driveWatch{}
	for _, t := range r.Status.Active.Triggers {
		if t.is(driveTrigger) && t.enabled(r) {
			w := &driveWatch{
				svc: s, job: *r, drive: t.Configuration.Drive, path: path.Clean("/" + t.Configuration.DrivePath),
				paths: map[string]bool{}, authors: map[string]bool{},
			}
			wanted[w.key()] = w
		}
	}
	s.mu.Lock()
	active := s.watches[r.UID]
	s.mu.Unlock()
	for key, stop := range active {
		if wanted[key] == nil {
			stop()
		}
	}
	next := map[string]func(){}
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.watches[r.UID] = next
		if len(next) == 0 {
			delete(s.watches, r.UID)
		}
	}()
	for key, w := range wanted {
		if next[key] = active[key]; next[key] == nil {
			next[key] = w.start(ctx)
		}
	}
	return s.positions.Each(ctx, r.UID, func(p *feedPosition) error {
		if wanted[p.Name] != nil {
			return nil
		}
		return s.positions.Remove(ctx, p)
	})
}

// start fixes the position before it returns, if it can, so that a job that is
// reported as deployed misses no change.
func (w *driveWatch) start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	err := w.restore(ctx)
	w.svc.workers.Go(func() {
		defer close(done)
		for restored, logged := err == nil, ""; ctx.Err() == nil; {
			if err != nil {
				if text := err.Error(); text != logged {
					logged = text
					w.svc.logOf(w.job.UID).Add(fmt.Sprintf("agentdrive: cannot watch drive %s; will retry: %v", w.drive, err))
				}
				_ = retry.Sleep(ctx, feedRetry)
			}
			if restored {
				err = w.step(ctx)
			} else {
				err = w.restore(ctx)
				restored = err == nil
			}
		}
	})
	return func() { cancel(); <-done }
}

func (w *driveWatch) restore(ctx context.Context) error {
	stored, err := w.svc.positions.Get(ctx, w.job.UID, w.key())
	if err == nil {
		w.position = stored.Spec
	} else if errs.Is(err, errs.NotExist) {
		if err = w.seekEnd(ctx); err == nil {
			err = w.svc.positions.Create(ctx, &feedPosition{Workspace: w.job.UID, Name: w.key(), Spec: w.position})
		}
	}
	return err
}

func (w *driveWatch) seekEnd(ctx context.Context) error {
	d, err := w.svc.Drives.Find(ctx, w.job.Workspace, w.drive)
	if err != nil {
		return err
	}
	call := meta.FeedCall{Group: d.Group, Drive: d.ID, Path: "/", Recursive: true}
	reply, err := w.svc.Drives.Feed(ctx, call)
	if err == nil {
		call.Root, call.Cursor = reply.Root, reply.Cursor
		w.position = call
	}
	return err
}

// step reads the feed once, and starts an execution if one is due.
func (w *driveWatch) step(ctx context.Context) error {
	wait := ctx
	if w.pending() {
		var cancel context.CancelFunc
		wait, cancel = context.WithTimeout(ctx, quietPeriod)
		defer cancel()
	}
	switch reply, err := w.svc.Drives.Feed(wait, w.position); {
	case err == nil:
		w.position.Cursor = reply.Cursor
		for _, c := range reply.Changes {
			w.add(c)
		}
	case errs.Is(err, errs.Range), errs.Is(err, errs.NotExist): // too far behind, or the drive was replaced
		if err := w.seekEnd(ctx); err != nil {
			return err
		}
		w.touch()
		w.rescan = true
	case wait.Err() == nil:
		return err
	}
	if !w.pending() {
		return w.saveIdle(ctx)
	}
	if time.Since(w.last) < quietPeriod && time.Since(w.first) < maxBatchDelay {
		return nil
	}
	return w.fire(ctx)
}

func (w *driveWatch) pending() bool { return !w.first.IsZero() }

func (w *driveWatch) touch() {
	w.last = time.Now()
	if !w.pending() {
		w.first = w.last
	}
}

func below(p, dir string) bool { return p == dir || dir == "/" || strings.HasPrefix(p, dir+"/") }

func (w *driveWatch) add(c meta.Change) {
	p := "/" + c.Path
	switch {
	case c.Op == meta.AttrsSet:
		return
	case below(p, w.path):
	case below(w.path, p) && c.Op != meta.Written: // a parent came or went
		p = w.path
	default:
		return
	}
	w.touch()
	w.note(w.authors, c.Author)
	w.note(w.paths, p)
}

func (w *driveWatch) note(set map[string]bool, text string) {
	if text == "" || set[text] {
		return
	}
	if w.pathBytes += len(text) + 1; w.pathBytes > maxPathBytes {
		w.rescan = true
	} else {
		set[text] = true
	}
}

// fire waits for the previous execution, so that a busy drive cannot flood the job.
func (w *driveWatch) fire(ctx context.Context) error {
	if e, err := w.svc.executions.Get(ctx, w.job.UID, w.execution); err == nil && !finished(e.Phase) {
		return nil
	} else if err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	sorted := func(set map[string]bool) []string { return append([]string{}, slices.Sorted(maps.Keys(set))...) }
	input := map[string]any{"drive": w.drive, "paths": sorted(w.paths), "authors": sorted(w.authors), "rescan": w.rescan}
	e, err := w.svc.submit(ctx, w.job.Workspace, w.job.Name, ExecutionRequest{ID: "drive-" + kernel.NewUID(), Tasks: []any{input}})
	if err != nil {
		return err
	}
	clear(w.paths)
	clear(w.authors)
	w.execution, w.pathBytes, w.rescan, w.first = e.Name, 0, false, time.Time{}
	return w.save(ctx)
}

// saveIdle moves the stored position past changes elsewhere on the drive, so that
// it stays within the part of the feed that the servers keep.
func (w *driveWatch) saveIdle(ctx context.Context) error {
	if time.Since(w.last) < maxBatchDelay {
		return nil
	}
	w.last = time.Now()
	return w.save(ctx)
}

func (w *driveWatch) save(ctx context.Context) error {
	_, err := w.svc.positions.Update(ctx, w.job.UID, w.key(), func(p *feedPosition) error {
		p.Spec = w.position
		return nil
	})
	return err
}

// checkWatchedDrives fails for a trigger whose drive does not exist.
func (s *Service) checkWatchedDrives(ctx context.Context, workspace string, triggers []JobTrigger) error {
	for _, t := range triggers {
		if !t.is(driveTrigger) {
			continue
		}
		if _, err := s.Drives.Find(ctx, workspace, t.Configuration.Drive); errs.Is(err, errs.NotExist) {
			return errs.Invalidf("a trigger watches drive %.80q, which does not exist; create it first", t.Configuration.Drive)
		} else if err != nil {
			return err
		}
	}
	return nil
}
