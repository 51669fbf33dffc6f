// Package build receives source code, schedules builds and serves their logs.
// See DESIGN.md.
package build

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/upload"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

const maxUpload = 1 << 30

// Config configures a Service.
type Config struct {
	Builder     node.Builder // nil: this host cannot build
	Dir         string       // for sources and logs
	Concurrency int
	Timeout     time.Duration
}

// Service implements deploy.Builds and api.Service.
type Service struct {
	// RuntimeLogs, by kind, are served together with build logs.
	RuntimeLogs map[string]workload.LogSource
	// ImageUsers list the images that a workspace needs even if nothing runs them now.
	ImageUsers []func(ctx context.Context, workspace string) ([]string, error)

	cfg     Config
	builds  *kernel.Collection[request, result] // one per target, named KIND.NAME
	uploads *upload.Server
	process string // distinguishes this process from earlier ones
	slots   slots
}

type request struct {
	ID       string    `json:"id"`
	Process  string    `json:"process"` // that issued the upload URL
	Expires  time.Time `json:"expires"` // when that URL does
	Uploaded bool      `json:"uploaded,omitempty"`
	// Visible is the earliest time at which success is reported.
	Visible time.Time `json:"visible,omitzero"`
}

type result struct {
	ID       string           `json:"id"` // of the request that it belongs to
	Attempts int              `json:"attempts,omitempty"`
	Done     bool             `json:"done,omitempty"`
	Failure  string           `json:"failure,omitempty"`
	Drives   []manifest.Drive `json:"drives,omitempty"`

	MaxConcurrentTasks int                    `json:"maxConcurrentTasks,omitempty"`
	StorageMiB         int                    `json:"storageMiB,omitempty"`
	WatchedPaths       []manifest.WatchedPath `json:"watchedPaths,omitempty"`
	Timing             manifest.Timing        `json:"timing,omitzero"`
}

type resource = kernel.Resource[request, result]

// A successful build shows BUILDING for a minimum time, so that clients that poll see it.
// bl ignores DEPLOYED unless it has. It polls 4 s after the upload and then every 3 s,
// plus the time that its requests take.
const (
	minBuilding      = 4 * time.Second
	minBuildingForBL = 9 * time.Second
)

// New returns the service. Builds run while Run does.
func New(cfg Config, records kernel.Records, uploads *upload.Server) *Service {
	return &Service{
		RuntimeLogs: map[string]workload.LogSource{}, cfg: cfg,
		builds: kernel.NewCollection[request, result](records, "build"), uploads: uploads, process: rand.Text(),
	}
}

func recordName(t deploy.Target) string { return t.Kind + "." + t.Name }
func imageName(r *resource) string      { return strings.Replace(r.Name, ".", "/", 1) + ":" + r.Spec.ID }

func (s *Service) dir(r *resource) string        { return filepath.Join(s.cfg.Dir, r.UID) }
func (s *Service) sourcePath(r *resource) string { return filepath.Join(s.dir(r), r.Spec.ID+".zip") }
func (s *Service) logPath(r *resource) string    { return filepath.Join(s.dir(r), r.Spec.ID+".log") }

// Begin implements deploy.Builds.
func (s *Service) Begin(ctx context.Context, req *api.Request, t deploy.Target) (string, error) {
	shown := minBuilding
	if req.HTTP != nil && strings.HasPrefix(strings.ToLower(req.HTTP.UserAgent()), "blaxel/") {
		shown = minBuildingForBL
	}
	return s.begin(ctx, t, func(r *resource) error {
		s.uploads.Issue(req, maxUpload, func(ctx context.Context, body io.Reader) error { return s.receive(ctx, r, body, shown) })
		return nil
	})
}

// BeginWith implements deploy.Builds.
func (s *Service) BeginWith(ctx context.Context, t deploy.Target, source []byte) (string, error) {
	return s.begin(ctx, t, func(r *resource) error { return s.receive(ctx, r, bytes.NewReader(source), minBuilding) })
}

func (s *Service) begin(ctx context.Context, t deploy.Target, supply func(*resource) error) (string, error) {
	if s.cfg.Builder == nil {
		return "", api.NotImplemented("image builds", "this host cannot run sandboxes; the operator sees why in `agentdrive status`")
	}
	spec := request{ID: strings.ToLower(rand.Text()[:12]), Process: s.process, Expires: time.Now().Add(upload.TTL)}
	r := &resource{Workspace: t.Workspace, Name: recordName(t), Spec: spec}
	for {
		old, err := s.builds.Update(ctx, r.Workspace, r.Name, func(now *resource) error {
			if now.Deleted == nil {
				now.Spec = spec
			}
			return nil
		})
		switch {
		case errs.Is(err, errs.NotExist):
			err = s.builds.Create(ctx, r)
		case err == nil && old.Deleted != nil:
			_, err = s.builds.Wait(ctx, r.Workspace, r.Name, func(now *resource) bool { return now.UID != old.UID })
			if err == nil || errs.Is(err, errs.NotExist) {
				continue
			}
		case err == nil:
			r = old
		}
		if err == nil {
			return spec.ID, supply(r)
		}
		if !errs.Is(err, errs.Exist) {
			return spec.ID, err
		}
	}
}

// receive stores the source durably and queues the build, which shows BUILDING for at least shown.
func (s *Service) receive(ctx context.Context, r *resource, body io.Reader, shown time.Duration) error {
	canceled := errs.E("", errs.Stale, "this deployment was deleted, has expired or was replaced by a newer one", nil)
	err := saveSource(s.sourcePath(r), body)
	if err == nil {
		_, err = s.builds.Update(ctx, r.Workspace, r.Name, func(now *resource) error {
			if now.Spec.ID != r.Spec.ID || now.Deleted != nil || statusOf(now).Phase == deploy.Failed {
				return canceled
			}
			now.Spec.Uploaded, now.Spec.Visible = true, time.Now().Add(shown)
			return nil
		})
	}
	if err != nil {
		os.Remove(s.sourcePath(r))
		os.Remove(s.dir(r)) // only if it is empty
	}
	switch {
	case errs.Is(err, errs.NotExist):
		return canceled
	case errors.Is(err, syscall.ENOSPC):
		return errs.E("", errs.NoSpace, "the server has no disk space for the upload", err)
	}
	return err
}

func saveSource(name string, body io.Reader) error {
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, body)
	return errors.Join(err, f.Sync(), f.Close(), dir.Sync())
}

// Status implements deploy.Builds.
func (s *Service) Status(ctx context.Context, t deploy.Target) (deploy.Status, error) {
	r, err := s.builds.Get(ctx, t.Workspace, recordName(t))
	if err != nil {
		return deploy.Status{}, err
	}
	if r.Deleted != nil {
		return deploy.Status{}, errs.E("", errs.NotExist, "the build was canceled", nil)
	}
	return statusOf(r), nil
}

func statusOf(r *resource) deploy.Status {
	status := deploy.Status{ID: r.Spec.ID, Phase: deploy.Uploading}
	switch done := r.Status.ID == r.Spec.ID && r.Status.Done; {
	case done && r.Status.Failure != "":
		status.Phase, status.Reason = deploy.Failed, r.Status.Failure
	case done && time.Now().After(r.Spec.Visible):
		status.Phase, status.Image, status.Drives = deploy.Built, imageName(r), r.Status.Drives
		status.StorageMiB, status.Timing = r.Status.StorageMiB, r.Status.Timing
		status.MaxConcurrentTasks, status.WatchedPaths = r.Status.MaxConcurrentTasks, r.Status.WatchedPaths
	case r.Spec.Uploaded:
		status.Phase = deploy.Building
	}
	return status
}

// Forget implements deploy.Builds.
func (s *Service) Forget(ctx context.Context, t deploy.Target) error {
	if _, err := s.builds.MarkDeleted(ctx, t.Workspace, recordName(t)); !errs.Is(err, errs.NotExist) {
		return err
	}
	return nil
}
