// Package sandbox offers sandboxes to users of the platform. See DESIGN.md.
package sandbox

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/capacity"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/upload"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/object"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
)

// Config of a Service.
type Config struct {
	Resources *kernel.Collection[Stored, State] // of kind "sandbox"
	Agent     node.Agent
	Regions   region.Regions
	// Gateway is the URL of the run plane for a client that reached the API at
	// base, without a slash at its end.
	Gateway func(base string) string
	// Longest is how long a sandbox lives at most, whatever it asks for; 0: for ever.
	Longest time.Duration
	// Environment is what programs in a sandbox need to know of the platform.
	Environment func(r Running) ([]node.Env, error)
	// Relabeled takes back what a sandbox has by labels that it had before.
	Relabeled func(ctx context.Context, r Running, before map[string]string) error
	// CheckVolume says why a holder in a region cannot attach a volume; nil
	// disables volumes.
	CheckVolume func(ctx context.Context, workspace, volume, region, holder string) error
	// Builds makes images from source code; nil disables that.
	Builds deploy.Builds
	// Secrets is needed for network rules.
	Secrets Secrets
	// Gateways assigns egress addresses; nil refuses them.
	Gateways Gateways
	// Forks makes the forks of drives that sandboxes ask for; nil refuses them.
	Forks workload.Forks
	// Overlays is the same for overlays.
	Overlays workload.Overlays
	Memory   capacity.Gauge // of the host
	// Ended are called, perhaps repeatedly, with the UID of a sandbox that was deleted
	// or has expired. They remove what belongs to it.
	Ended []func(ctx context.Context, uid string) error
}

// Service is the service of sandboxes. Safe for concurrent use. It is the
// kernel.Reconciler of its resources.
type Service struct {
	Config
	// began is when this process began: idle times count from it at the
	// earliest, since what was used before it may have been forgotten.
	began time.Time
	uses  uses
	look  workload.StateCache
	live  *live
	// creating orders the creations from source by workspace and name. The build of a second would cancel that of the first.
	creating keylock.Locks[[2]string]

	snapshots *Snapshots // set by NewSnapshots
}

// New returns the service; a kernel.Loop must run for its resources.
func New(c Config) *Service {
	if c.Resources != nil {
		c.Resources.IndexBy(keysOf)
	}
	return &Service{Config: c, began: time.Now(), live: newLive()}
}

// Running is a sandbox as others need to know it.
type Running struct {
	ID        string // that of its node.Spec
	Workspace string
	Name      string
	Region    string
	Labels    map[string]string
	Isolation node.Isolation  // of the instance that started last
	Overlay   *SandboxOverlay // may be nil
}

const (
	createLimit = 2 * time.Minute
	deleteLimit = 30 * time.Second
)

func (s *Service) lastUsed(r *resource) time.Time {
	last := r.Meta.CreatedAt
	for _, t := range []time.Time{r.Status.LastUsed, s.uses.last(r.UID)} {
		if t.After(last) {
			last = t
		}
	}
	return last
}

func (s *Service) idleSince(r *resource) time.Time {
	if r.Spec.Archive.active() { // an archive is meant to lie unused
		return time.Now()
	}
	if last := s.lastUsed(r); last.After(s.began) {
		return last
	}
	return s.began
}

func (s *Service) create(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*Sandbox)
	reuse := req.Query.Get("createIfNotExist") == "true"
	r := &resource{Workspace: req.Workspace, Name: in.Metadata.Name, Phase: Deploying}
	if r.Name == "" {
		r.Name = object.NewName("sandbox")
	}
	if err := s.fill(ctx, in, r, req); err != nil {
		return nil, sandboxError(r, err)
	}
	if upload.Requested(req) {
		if err := s.createFromSource(ctx, req, r); err != nil {
			return nil, sandboxError(r, err)
		}
		return s.render(r, s.Gateway(req.Base), false), nil
	}
	limit, err := creationLimit(req)
	if err != nil {
		return nil, sandboxError(r, err)
	}
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		done, err := s.place(limited, r, reuse)
		if err != nil && limited.Err() != nil && ctx.Err() == nil {
			err = s.giveUp(r, limit)
		}
		if err != nil {
			return nil, sandboxError(r, err)
		}
		if done != nil {
			return s.render(done, s.Gateway(req.Base), true), nil
		}
	}
}

// limitHeader is how clients shorten the time that a creation may take, seconds.
const limitHeader = "X-Blaxel-Creation-Timeout"

func creationLimit(req *api.Request) (time.Duration, error) {
	if req.HTTP == nil || req.HTTP.Header.Get(limitHeader) == "" {
		return createLimit, nil
	}
	text := req.HTTP.Header.Get(limitHeader)
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > int(createLimit.Seconds()) {
		return 0, errs.Invalidf("%s is %.20q, but must be a number of seconds from 1 to %v", limitHeader, text, createLimit.Seconds())
	}
	return time.Duration(n) * time.Second, nil
}

// giveUp takes back a creation that takes too long.
func (s *Service) giveUp(r *resource, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), deleteLimit)
	defer cancel()
	if err := s.end(ctx, r); err != nil {
		return err
	}
	if s.Memory.Read().Short() {
		return hostFull(limit)
	}
	return &api.Problem{
		Status: http.StatusRequestTimeout, Code: codeTimeout,
		Message: fmt.Sprintf("the sandbox was not ready within %v and was deleted", limit),
	}
}

// fill makes a resource of a request to create one.
func (s *Service) fill(ctx context.Context, in *Sandbox, r *resource, req *api.Request) error {
	if err := object.CheckName("sandbox", r.Name); err != nil {
		return err
	}
	if err := in.Metadata.Check(); err != nil {
		return err
	}
	if err := r.Spec.apply(&in.Spec, s.Regions); err != nil {
		return err
	}
	if err := s.applyNetwork(r, in.Spec.Network, true); err != nil {
		return err
	}
	if err := s.assignSource(ctx, r); err != nil {
		return err
	}
	if err := r.Spec.checkUnexpired(); err != nil {
		return err
	}
	in.Metadata.Apply(&r.Meta, req.Principal)
	if err := s.checkVolumes(ctx, r); err != nil {
		return err
	}
	if upload.Requested(req) {
		return s.planForks(ctx, r, node.Image{})
	}
	image, known, err := s.findImage(ctx, r.Workspace, r.Spec.Image)
	if errs.Is(err, errs.NotExist) {
		return noImage(r.Spec.Image, known)
	} else if err != nil {
		return err
	}
	return s.planForks(ctx, r, image)
}

func (s *Stored) checkUnexpired() error {
	now := time.Now()
	e, err := s.ending(now, now)
	if err == nil && !e.at.IsZero() && !now.Before(e.at) {
		return errs.Invalidf("the sandbox would expire immediately: %s", e.why)
	}
	return err
}

// findImage returns an image of the node, or errs.NotExist and the names of those that the workspace can use.
func (s *Service) findImage(ctx context.Context, workspace, name string) (_ node.Image, known []string, _ error) {
	images, err := s.Agent.Images(ctx)
	if err != nil {
		return node.Image{}, nil, err
	}
	for _, ref := range node.ImageCandidates(workspace, name) {
		if at := slices.IndexFunc(images, func(i node.Image) bool { return i.Reference == ref || i.Reference == ref+":latest" }); at >= 0 {
			return images[at], nil, nil
		}
	}
	for _, i := range node.VisibleImages(images, workspace) {
		known = append(known, i.Reference)
	}
	return node.Image{}, known, errs.E("", errs.NotExist, "no image "+name, nil)
}

// place tries once to make r, or with reuse to find the sandbox that has its
// name. Neither a sandbox nor an error: what stood in the way has changed, try
// again.
func (s *Service) place(ctx context.Context, r *resource, reuse bool) (*resource, error) {
	old, err := s.current(ctx, r.Workspace, r.Name)
	switch {
	case errs.Is(err, errs.NotExist):
		err = s.Resources.Create(ctx, r)
	case err != nil:
		return nil, err
	case old.Deleted != nil:
		return nil, s.gone(ctx, old)
	case old.Phase == Failed && reuse && !old.Status.FailedRestart.IsZero() && (old.Spec.StorageMiB != 0 || old.Spec.Forks.Overlay.Exists()):
		return nil, errs.E("", old.Status.Cause, "the sandbox still has its files, but failed to restart: "+old.Status.Reason, nil).
			WithHint("the control plane tries again when it is restarted; to start without the files, delete the sandbox")
	case old.Phase == Failed && reuse:
		return nil, s.end(ctx, old)
	case old.Phase == Terminated:
		err = s.Resources.Replace(ctx, old, r)
	case !reuse:
		return nil, exists(old)
	default:
		return s.ready(ctx, old, reuse)
	}
	if errs.Is(err, errs.Exist) || errs.Is(err, errs.Again) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	made, err := s.ready(ctx, r, false)
	if err == nil && made != nil && made.Phase == Failed {
		return nil, s.discard(made)
	}
	return made, err
}

// ready waits until r runs, has failed or has ended by itself. With reuse, a sandbox that fails or
// goes away is nobody's error but a reason to try again.
func (s *Service) ready(ctx context.Context, r *resource, reuse bool) (*resource, error) {
	now, err := s.Resources.WaitFrom(ctx, r, func(now *resource) bool {
		done := now.Status.Build >= r.Spec.Build && maps.Equal(now.Status.Labels, now.Meta.Labels) &&
			(now.Phase != Deployed || now.Status.Network >= r.Spec.Network.Version)
		return now.UID != r.UID || now.Deleted != nil || now.Phase == Terminated || archiveStatus(now) == Archived || now.Phase != Deploying && done
	})
	switch {
	case errs.Is(err, errs.NotExist), err == nil && (now.UID != r.UID || now.Deleted != nil):
		if reuse {
			return nil, nil
		}
		return nil, &api.Problem{Status: http.StatusConflict, Code: "SANDBOX_DELETED", Message: "sandbox " + r.Name + " was deleted during the request"}
	case err == nil && reuse && now.Phase != Deployed && now.Phase != Archived:
		return nil, nil
	}
	return now, err
}

// discard takes a sandbox away that never ran, and says why it did not.
func (s *Service) discard(r *resource) error {
	ctx, cancel := context.WithTimeout(context.Background(), deleteLimit)
	defer cancel()
	if err := s.end(ctx, r); err != nil {
		return err
	}
	if r.Status.Cause == errs.NotExist {
		return noImage(r.Spec.Image, nil)
	}
	return errs.E("", r.Status.Cause, "the sandbox failed to start: "+r.Status.Reason, nil)
}

// end deletes r and waits until it is gone.
func (s *Service) end(ctx context.Context, r *resource) error {
	marked, err := s.markDeleted(ctx, r)
	if err != nil {
		return ignoreNotExist(err)
	}
	return s.gone(ctx, marked)
}

func (s *Service) markDeleted(ctx context.Context, r *resource) (*resource, error) {
	return s.Resources.Update(ctx, r.Workspace, r.Name, func(now *resource) error {
		if now.UID != r.UID {
			return errs.E("sandbox.delete", errs.NotExist, r.Name, nil)
		}
		if now.Deleted == nil {
			at := time.Now().UTC()
			now.Deleted, now.Phase = &at, Deleting
		}
		return nil
	})
}

// gone waits until the name of r does not stand for r any more.
func (s *Service) gone(ctx context.Context, r *resource) error {
	_, err := s.Resources.WaitFrom(ctx, r, func(now *resource) bool { return now.UID != r.UID })
	if errs.Is(err, errs.NotExist) {
		return nil
	}
	return err
}

func (s *Service) get(ctx context.Context, workspace, name string) (*resource, error) {
	r, err := s.current(ctx, workspace, name)
	if errs.Is(err, errs.NotExist) {
		return nil, missing(name)
	}
	return r, err
}

// overdueLimit is how long a request waits for a sandbox whose time is up to end.
const overdueLimit = 5 * time.Second

// current reads a sandbox. One whose time is up is being ended, which is waited
// for: clients count on its status, and on its name being free, from that moment.
func (s *Service) current(ctx context.Context, workspace, name string) (*resource, error) {
	settled := func(r *resource) bool {
		now := time.Now()
		e, err := s.ending(r, now) // as if in use: whether it is idle only the sandbox knows
		return r.Phase != Deployed || err != nil || e.at.IsZero() || now.Before(e.at)
	}
	r, err := s.Resources.Get(ctx, workspace, name)
	if err != nil || settled(r) {
		return r, err
	}
	limited, cancel := context.WithTimeout(ctx, overdueLimit)
	defer cancel()
	ended, err := s.Resources.Wait(limited, workspace, name, settled)
	if err != nil && limited.Err() != nil {
		return r, nil // it does still run: its drives may not be flushed yet
	}
	return ended, err
}

func missing(name string) error {
	return errs.E("", errs.NotExist, "sandbox "+name+" not found", nil)
}

// Place is where the run plane has a sandbox below its workspace.
func Place(name string) string { return "sandboxes/" + name }

func (s *Service) read(ctx context.Context, req *api.Request) (any, error) {
	if name := req.Path["sandboxName"]; !req.Principal.MayCall(Place(name)) {
		if err := s.CheckCaller(ctx, req.Workspace, name, req.Principal.Place); err != nil {
			return nil, err
		}
	}
	r, err := s.get(ctx, req.Workspace, req.Path["sandboxName"])
	if err != nil {
		return nil, err
	}
	return s.render(r, s.Gateway(req.Base), req.Query.Get("show_secrets") == "true"), nil
}

func (s *Service) update(ctx context.Context, req *api.Request) (any, error) {
	in, name := req.Body.(*Sandbox), req.Path["sandboxName"]
	if err := in.Metadata.Check(); err != nil {
		return nil, err
	}
	if upload.Requested(req) {
		return s.updateFromSource(ctx, req, in, name)
	}
	r, err := s.Resources.Update(ctx, req.Workspace, name, func(r *resource) error {
		if r.Deleted != nil || r.Phase == Terminated {
			return missing(name)
		}
		if err := applyMetadata(r, &in.Metadata, req.Principal); err != nil {
			return err
		}
		if err := supersedeDeployment(r); err != nil {
			return err
		}
		before, irreplaceable := r.Spec, checkRecreatable(r)
		if err := r.Spec.apply(&in.Spec, s.Regions); err != nil {
			return err
		}
		if err := updateForks(r); err != nil {
			return err
		}
		if before.Forks.Overlay.AtEnd == "" && r.Spec.Forks.Overlay.AtEnd != "" {
			if err := s.checkOverlay(ctx, r); err != nil {
				return err
			}
		}
		if err := s.updateNetwork(r, req); err != nil || r.Spec.Build == before.Build {
			return err
		}
		if irreplaceable != nil {
			return irreplaceable
		}
		return s.checkVolumes(ctx, r)
	})
	if errs.Is(err, errs.NotExist) {
		return nil, missing(name)
	}
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, createLimit)
	defer cancel()
	if r, err = s.ready(ctx, r, false); err != nil {
		return nil, err
	}
	if r.Status.NetworkError != "" {
		return nil, errs.E("", errs.Busy, r.Status.NetworkError, nil).WithHint("the update is stored and will be retried")
	}
	return s.render(r, s.Gateway(req.Base), false), nil
}

func (s *Service) delete(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.get(ctx, req.Workspace, req.Path["sandboxName"])
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, deleteLimit)
	defer cancel()
	if strings.EqualFold(req.Query.Get("discardOverlay"), "true") {
		if r, err = s.cancelCommit(ctx, r); err != nil {
			return nil, err
		}
	}
	discarded := s.discardsChanges(ctx, r)
	err = s.endOrExplain(ctx, r)
	if err != nil && !errs.Is(err, errs.Timeout) && !errs.Is(err, errs.Canceled) {
		return nil, err
	}
	out := s.render(r, s.Gateway(req.Base), false)
	out.Status, out.State, out.ExpiresIn = Deleting, "", nil
	s.explainEnd(ctx, r, out.Overlay, discarded, err == nil)
	return out, nil
}

// Running lists the instances of a workspace's sandboxes that run or may be running. A sandbox that is being
// deployed again appears twice, with its current instance and with the next. The node mounts the next instance's
// drives before the sandbox's record names that instance, so the list has to include it in advance.
func (s *Service) Running(ctx context.Context, workspace string) ([]Running, error) {
	var list []Running
	found, err := s.Resources.Find(ctx, workspace, 0, runningTerm)
	for _, r := range found {
		list = append(list, mayRun(r)...)
	}
	return list, err
}

// Find tells about the sandbox that runs by a node.Spec, with its present
// labels. errs.NotExist.
func (s *Service) Find(ctx context.Context, spec node.Spec) (Running, error) {
	r, err := s.get(ctx, spec.Workspace, spec.Name)
	if err != nil {
		return Running{}, err
	}
	for _, now := range mayRun(r) {
		if now.ID == spec.ID {
			return now, nil
		}
	}
	return Running{}, missing(spec.Name)
}

// mayRun describes the instances of r that may run.
func mayRun(r *resource) []Running {
	var list []Running
	if r.Status.Instance > 0 && r.Phase != Failed && r.Phase != Terminated && r.Phase != Archived {
		list = append(list, running(r, r.Status.Instance))
	}
	if r.Phase == Deploying {
		list = append(list, running(r, r.Status.Instance+1))
	}
	return list
}

// running describes the nth instance of r.
func running(r *resource, n int) Running {
	return Running{
		ID: instance(r, n), Workspace: r.Workspace, Name: r.Name, Region: r.Spec.Region, Labels: r.Meta.Labels, Isolation: r.Status.Isolation,
		Overlay: renderOverlay(r.Spec.Forks.Overlay),
	}
}
