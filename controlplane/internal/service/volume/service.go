// Package volume is the REST API of block volumes and their templates. All writes
// go through volumes.Catalog, which the command line uses too.
package volume

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
	"agentdrive/volumes/template"
)

// resizeWait bounds how long an update waits for the holder to grow its filesystem.
const resizeWait = 20 * time.Second

// Service serves /volumes. Safe for concurrent use.
type Service struct {
	// GuestsMount means that workloads mount volumes in kernels of their own.
	GuestsMount bool

	Catalog *volumes.Catalog
	Builder template.Builder
	Records *kernel.Collection[volumes.Spec, volumes.Status] // for lists only
	Regions region.Regions
	// User returns the holder name of the workload that uses a volume, or "", also
	// while that workload restarts.
	User func(ctx context.Context, workspace, volume string) (string, error)
}

func volumeRef(req *api.Request) volumes.Ref {
	return volumes.Ref{Workspace: req.Workspace, Name: req.Path["volumeName"]}
}

func (s *Service) create(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*Volume)
	if err := errors.Join(object.CheckName("volume", in.Metadata.Name), in.Metadata.Check()); err != nil {
		return nil, err
	}
	chosen, err := s.Regions.Choose(in.Spec.Region)
	if err != nil {
		return nil, err
	}
	if in.Spec.Size < volumes.MinSize>>20 && in.Spec.Template == "" {
		return nil, errs.Invalidf("spec.size is in MiB and must be at least %d", volumes.MinSize>>20)
	}
	var m kernel.Meta
	in.Metadata.Apply(&m, req.Principal)
	ref := volumes.Ref{Workspace: req.Workspace, Name: in.Metadata.Name}
	v, err := s.Builder.CreateVolume(ctx, ref, volumes.Meta(m), volumes.Spec{Size: in.Spec.Size << 20, Region: chosen, Template: in.Spec.Template})
	if errs.Is(err, errs.NotExist) { // the template
		return nil, errs.E("", errs.Invalid, "", err)
	} else if err != nil {
		return nil, err
	}
	return s.render(v), nil
}

func (s *Service) read(ctx context.Context, req *api.Request) (any, error) {
	v, err := s.Catalog.Get(ctx, volumeRef(req))
	if err != nil {
		return nil, err
	}
	return s.render(v), nil
}

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	page, err := s.Records.List(ctx, req.Workspace, req.List, nil)
	return api.ListOf(page, s.renderRecord), err
}

func (s *Service) byExternalID(ctx context.Context, req *api.Request) (any, error) {
	id := req.Path["externalId"]
	page, err := s.Records.List(ctx, req.Workspace, kernel.Query{ExternalID: id, Limit: 1}, nil)
	if err != nil {
		return nil, err
	}
	if len(page.Items) == 0 {
		return nil, errs.E("", errs.NotExist, "no volume has the external ID "+id, nil)
	}
	return s.renderRecord(page.Items[0]), nil
}

func (s *Service) update(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*Volume)
	if err := in.Metadata.Check(); err != nil {
		return nil, err
	}
	v, err := s.Catalog.Get(ctx, volumeRef(req))
	switch {
	case err != nil:
		return nil, err
	case in.Spec.Region != "" && !s.Regions.Same(in.Spec.Region, s.regionOf(v)):
		return nil, errs.Invalidf("cannot change the volume's region from %s", s.regionOf(v))
	case in.Spec.Template != "" && !strings.HasPrefix(v.Spec.Template+":", strings.TrimSuffix(in.Spec.Template, ":"+volumes.LatestVersion)+":"):
		return nil, errs.Invalidf("a template applies only at creation; create another volume")
	}
	v, err = s.Catalog.Update(ctx, v.Ref, in.Spec.Size<<20, func(m *volumes.Meta) { in.Metadata.Apply((*kernel.Meta)(m), req.Principal) })
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, resizeWait)
	defer cancel()
	applied := func(now *volumes.Volume) bool {
		return now.Status.Holder == nil || now.Status.Holder.Size >= v.Spec.Size
	}
	if now, err := s.Catalog.Await(ctx, v.Ref, applied); err == nil { // otherwise the reply says that it is pending
		v = now
	}
	return s.render(v), nil
}

func (s *Service) delete(ctx context.Context, req *api.Request) (any, error) {
	v, err := s.Catalog.Get(ctx, volumeRef(req))
	if err != nil {
		return nil, err
	}
	if v.Phase == volumes.PhaseReady {
		if err := s.checkFree(ctx, v, ""); err != nil {
			return nil, err
		}
	}
	if v, err = s.Catalog.DeleteUnused(ctx, v); err != nil {
		return nil, err
	}
	return s.render(v), nil
}

// CheckAttach says why a workload in a region cannot attach a volume: errs.Busy if
// it has another holder, otherwise errs.Invalid.
func (s *Service) CheckAttach(ctx context.Context, workspace, name, region, holder string) error {
	v, err := s.Catalog.Get(ctx, volumes.Ref{Workspace: workspace, Name: name})
	switch {
	case errs.Is(err, errs.NotExist):
		return errs.Invalidf("volume %s not found; create it first", name)
	case err != nil:
		return err
	case v.Phase != volumes.PhaseReady:
		return errs.E("", errs.Busy, "volume "+name+" is not ready: its status is "+v.Phase, nil)
	case !s.Regions.Same(region, s.regionOf(v)):
		return errs.Invalidf("volume %s is in region %s, but %s is in region %s; use the volume's region", name, s.regionOf(v), holder, region)
	case v.Status.RawWritten && !s.GuestsMount:
		return errs.Invalidf("volume %s was used as a raw block device and cannot be mounted in a sandbox; copy its files to a new volume", name)
	}
	return s.checkFree(ctx, v, holder)
}

// checkFree returns errs.Busy if anyone but except uses the volume.
func (s *Service) checkFree(ctx context.Context, v *volumes.Volume, except string) (err error) {
	var user string
	if v.Status.Holder != nil {
		user = attachedTo(v.Status.Holder)
	} else if user, err = s.User(ctx, v.Workspace, v.Name); err != nil {
		return err
	}
	if user == "" || user == except {
		return nil
	}
	return errs.E("", errs.Busy, "volume "+v.Name+" is already attached to "+user+"; delete that workload or detach the volume first", nil)
}

var workloadHolder = regexp.MustCompile(`^[a-z]+:`)

// attachedTo names a holder without revealing paths of its host.
func attachedTo(h *volumes.Holder) string {
	if workloadHolder.MatchString(h.Name) {
		return h.Name
	}
	return "host:" + h.Host
}
