package build

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

const (
	maxAttempts = 3 // in case the build is what brings the process down
	queuePoll   = 500 * time.Millisecond
)

// Run runs builds until ctx ends. The next Run restarts interrupted ones.
func (s *Service) Run(ctx context.Context, log *slog.Logger) {
	loop := kernel.Loop[request, result]{Resources: s.builds, Reconciler: runner{s}, Workers: s.cfg.Concurrency + 4, Log: log}
	loop.Run(ctx)
}

type runner struct{ *Service }

func (s runner) Reconcile(ctx context.Context, r *resource) (next time.Time, err error) {
	queued := false
	defer func() {
		if !queued {
			s.slots.release(r.UID)
		}
	}()
	if r.Deleted != nil {
		return next, os.RemoveAll(s.dir(r))
	}
	if r.Status.ID != r.Spec.ID {
		if r.Status.ID != "" {
			os.Remove(filepath.Join(s.dir(r), r.Status.ID+".zip"))
			os.Remove(filepath.Join(s.dir(r), r.Status.ID+".log"))
		}
		r.Status = result{ID: r.Spec.ID}
	}
	var failure error
	switch {
	case r.Status.Done:
		return next, os.RemoveAll(s.sourcePath(r))
	case !r.Spec.Uploaded && r.Spec.Process != s.process:
		failure = errors.New("the server restarted during the upload; deploy again")
	case !r.Spec.Uploaded && time.Now().Before(r.Spec.Expires):
		return r.Spec.Expires, nil
	case !r.Spec.Uploaded:
		failure = errors.New("no source code arrived before the upload URL expired; deploy again")
	case s.cfg.Builder == nil:
		failure = errors.New("this host can no longer build images")
	case s.lacksSource(r):
		failure = errors.New("the control plane's leader changed during the build; deploy again")
	case r.Status.Attempts >= maxAttempts:
		failure = fmt.Errorf("the server restarted %d times during the build; deploy again", maxAttempts)
	case !s.slots.acquire(r.UID, r.Workspace, s.cfg.Concurrency):
		queued = true
		return time.Now().Add(queuePoll), nil
	default:
		r.Status.Attempts++
		if err := s.builds.Save(ctx, r); err != nil {
			return next, err
		}
		failure = s.build(ctx, r)
		if ctx.Err() != nil {
			return next, ctx.Err()
		}
	}
	r.Status.Done = true
	if failure != nil {
		r.Status.Failure = fmt.Sprintf("%.1000s", strings.ToValidUTF8(failure.Error(), "?"))
	}
	return time.Now(), nil // the source is removed once the result is stored
}

// lacksSource reports whether the source code went to another leader's disk.
func (s runner) lacksSource(r *resource) bool {
	_, err := os.Stat(s.sourcePath(r))
	return errors.Is(err, os.ErrNotExist)
}

func (s runner) build(ctx context.Context, r *resource) error {
	var keep []string
	for _, user := range s.ImageUsers {
		images, err := user(ctx, r.Workspace)
		if err != nil {
			return err
		}
		keep = append(keep, images...)
	}
	log, err := createLog(s.logPath(r))
	if err != nil {
		return err
	}
	if r.Status.Attempts > 1 {
		fmt.Fprintln(log, "The server restarted; building again")
	}
	ctx, cancel := context.WithTimeoutCause(ctx, s.cfg.Timeout, fmt.Errorf("the build exceeded its time limit of %v", s.cfg.Timeout))
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		_, err := s.builds.Wait(ctx, r.Workspace, r.Name, func(now *resource) bool { return now.Spec.ID != r.Spec.ID || now.Deleted != nil })
		if err == nil || errs.Is(err, errs.NotExist) {
			cancel()
		}
	})
	start := time.Now()
	err = s.cfg.Builder.Build(ctx, node.Build{Workspace: r.Workspace, Image: imageName(r), Source: s.sourcePath(r), Log: log, Keep: keep})
	if err == nil {
		err = r.Status.readManifest(s.sourcePath(r))
	}
	if err == nil {
		log.finish(severityInfo, fmt.Sprintf("Built %s in %.1f s", imageName(r), time.Since(start).Seconds()))
		return nil
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	log.finish(severityError, "Build failed: "+err.Error())
	return err
}

// slots admits builds in order of arrival, but first those of the workspace that runs the fewest.
type slots struct {
	mu    sync.Mutex
	queue []slot
}

type slot struct {
	uid, workspace string
	admitted       bool
}

// acquire queues a build if it is new, and reports whether it may run.
func (s *slots) acquire(uid, workspace string, limit int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	at := slices.IndexFunc(s.queue, func(q slot) bool { return q.uid == uid })
	if at < 0 {
		at, s.queue = len(s.queue), append(s.queue, slot{uid: uid, workspace: workspace})
	}
	total, running := 0, map[string]int{}
	for _, q := range s.queue {
		if q.admitted {
			total++
			running[q.workspace]++
		}
	}
	for ; total < min(limit, len(s.queue)); total++ {
		var next *slot
		for i, q := range s.queue {
			if !q.admitted && (next == nil || running[q.workspace] < running[next.workspace]) {
				next = &s.queue[i]
			}
		}
		next.admitted = true
		running[next.workspace]++
	}
	return s.queue[at].admitted
}

func (s *slots) release(uid string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queue = slices.DeleteFunc(s.queue, func(q slot) bool { return q.uid == uid })
}
