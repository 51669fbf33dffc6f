package serving

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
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

const (
	defaultMemory    = 2048
	defaultMaxScale  = 10
	defaultPort      = 1338
	maxRevisions     = 5
	maxRevisionBytes = 32 << 10 // all revisions share one record
	maxDrives        = 16
	stdio            = "stdio"
)

// apply validates a request and makes it the next rollout of r.
func (s *Service) apply(ctx context.Context, req *api.Request, r *resource) error {
	in, fromSource := req.Body.(*Deployment), upload.Requested(req)
	region, err := s.place(ctx, r, &in.Spec)
	if err == nil {
		err = in.Metadata.Check()
	}
	switch {
	case err != nil:
		return err
	case r.Deleted != nil:
		return errs.E("", errs.Busy, s.Kind+" "+r.Name+" is being deleted; try again", nil)
	case rollingOut(r) && r.Spec.BuildID != "" && !fromSource:
		return errs.E("", errs.Busy, s.Kind+" "+r.Name+" is being built; wait for the build, or deploy again", nil)
	case r.Spec.Region != "" && !s.Regions.Same(region, r.Spec.Region):
		return errs.Invalidf("cannot change the region from %s", r.Spec.Region)
	case in.Spec.Runtime.Transport == "websocket":
		return api.NotImplemented("the websocket transport", "use http-stream")
	case in.Spec.Runtime.Transport == stdio && s.Kind != "function":
		return errs.Invalidf("only functions have the stdio transport")
	}
	route, spec := current(r), in.Spec
	base := r.Spec.revision(route.Active)
	bound, err := s.bind(ctx, req, base)
	if err != nil {
		return err
	}
	image := &spec.Runtime.Image
	if bound.Recipe != "" {
		*image = "" // that of base, or the next build's
	} else if *image != "" && !fromSource {
		if *image, err = s.PinImage(ctx, r.Workspace, *image); err != nil {
			return err
		}
	}
	if in.Spec.Triggers != nil || fromSource {
		if err := s.applyTriggers(ctx, r, in.Spec.Triggers); err != nil {
			return err
		}
	}
	r.Meta.Labels = base.Labels
	in.Metadata.Apply(&r.Meta, req.Principal)
	rev, changed, err := s.nextRevision(r, base, &spec, bound)
	if err != nil {
		return err
	}
	fromCatalog := bound.Recipe != "" && (bound.Recipe != base.Recipe || base.Image == "")
	if fromSource {
		// bl sends neither public = false nor drives, so these are not inherited.
		rev.Image, rev.Drives, route.Public = "", in.Spec.Drives, false
		rev.Stdio, rev.Timeout = in.Spec.Runtime.Transport == stdio, *cmp.Or(in.Spec.Runtime.Timeout, new(0))
	} else if fromCatalog {
		rev.Image, rev.Stdio = "", true
	} else if rev.Image == "" {
		return errs.Invalidf("set spec.runtime.image, or upload source code with ?upload=true")
	}
	if changed || rev.Image == "" {
		if err := s.checkExposure(ctx, req, rev); err != nil {
			return err
		}
	}
	r.Spec.Revisions = slices.DeleteFunc(r.Spec.Revisions, func(r revision) bool { return r.Image == "" })
	rev.ID = ""
	if changed || rev.Image == "" {
		rev.ID, rev.CreatedAt, rev.CreatedBy = kernel.NewUID()[:8], time.Now().UTC(), r.Meta.UpdatedBy
		r.Spec.Revisions = append(r.Spec.Revisions, rev)
	}
	if route, err = nextRouting(route, revisionConfig(req), rev.ID); err != nil {
		return err
	}
	route.Public = *cmp.Or(in.Spec.Public, &route.Public)
	if in.Spec.Triggers != nil || fromSource {
		route.PublicPaths = r.Spec.publicPaths()
	}
	if in.Spec.Enabled != nil {
		r.Spec.Disabled = !*in.Spec.Enabled
	}
	pruneRevisions(r, route)
	r.Spec.Region, r.Spec.Routing, r.Spec.BuildID = cmp.Or(r.Spec.Region, region), route, ""
	r.Spec.Rollout++
	return s.checkRouting(ctx, r)
}

// pruneRevisions drops the oldest revisions that are not needed. The rollout that
// next supersedes may be finishing concurrently, so its revisions stay too.
func pruneRevisions(r *resource, next routing) {
	excess := len(r.Spec.Revisions) - maxRevisions
	r.Spec.Revisions = slices.DeleteFunc(r.Spec.Revisions, func(old revision) bool {
		if next.has(old.ID) || r.Spec.Routing.has(old.ID) || r.Status.Routing.has(old.ID) || old.ID == r.Status.Previous {
			return false
		}
		excess--
		return excess >= 0
	})
}

func (s *Service) nextRevision(r *resource, base revision, in *DeploymentSpec, bound binding) (rev revision, changed bool, err error) {
	rev = base
	rev.binding = bound
	rt := in.Runtime
	rev.Image, rev.Memory, rev.Labels = cmp.Or(rt.Image, base.Image), cmp.Or(rt.Memory, base.Memory, defaultMemory), r.Meta.Labels
	rev.MinScale, rev.MaxScale = *cmp.Or(rt.MinScale, &base.MinScale), *cmp.Or(rt.MaxScale, &base.MaxScale)
	rev.Timeout = *cmp.Or(rt.Timeout, &base.Timeout)
	// Clients send back the transport that they were shown, so it stays with the image.
	rev.Stdio = rt.Transport == stdio || base.Stdio && rev.Image == base.Image
	if in.Drives != nil {
		rev.Drives = in.Drives
	}
	if in.Volumes != nil {
		if rev.Volumes, err = workload.ParseVolumes(in.Volumes); err != nil {
			return rev, false, err
		}
	}
	if rt.Envs != nil || base.ID == "" {
		if err := s.setEnvs(r.Workspace, &rev, rt.Envs); err != nil {
			return rev, false, err
		}
	}
	before, _ := json.Marshal(base) // cannot fail for this type
	after, _ := json.Marshal(rev)
	switch {
	case len(after) > maxRevisionBytes:
		err = errs.Invalidf("variables, labels and mounts take %d bytes when stored; the limit is %d", len(after), maxRevisionBytes)
	case rev.excludes(rev) && max(rev.MinScale, rev.MaxScale) > 1:
		err = errs.Invalidf("a volume attaches to one instance; set minScale and maxScale to at most 1, or use a drive")
	case rev.MinScale > rev.maxInstances():
		err = errs.Invalidf("minScale %d exceeds maxScale %d", rev.MinScale, rev.maxInstances())
	}
	if err != nil {
		return rev, !bytes.Equal(before, after), err
	}
	return rev, !bytes.Equal(before, after), errors.Join(node.CheckVolumes(r.Workspace, rev.Volumes), checkDrives(rev.Drives))
}

// checkDrives leaves the details to the mount.
func checkDrives(drives []manifest.Drive) error {
	if len(drives) > maxDrives {
		return errs.Invalidf("%d drives exceed the limit of %d", len(drives), maxDrives)
	}
	for i, d := range drives {
		if !d.Valid() {
			return errs.Invalidf("drives[%d] needs a name and an absolute mountPath", i)
		}
	}
	return nil
}

func (s *Service) setEnvs(workspace string, rev *revision, envs []manifest.Variable) error {
	stored := rev.Envs
	rev.Envs, rev.Port = nil, defaultPort
	for i, e := range envs {
		sealed, err := s.vault.Seal(workspace, e, stored)
		if err := cmp.Or(workload.CheckEnv(i, e.Name, e.Value), err); err != nil {
			return err
		}
		rev.Envs = append(rev.Envs, sealed)
		if e.Name != "PORT" {
			continue
		}
		text, err := s.vault.Open(workspace, sealed)
		if err != nil {
			return err
		}
		// These ports would expose the instance's sandbox API, or are in use by it.
		if rev.Port, err = strconv.Atoi(text); err != nil || rev.Port < 1 || rev.Port > 65535 || slices.Contains([]int{80, 443, 8080, 7400, 7401}, rev.Port) {
			return errs.Invalidf("variable PORT must be a port other than 80, 443, 7400, 7401 and 8080; remove it to use %d", defaultPort)
		}
	}
	return nil
}

// revisionConfig returns spec.revision. A traffic of 0 asks for a canary without traffic,
// unless the client fills in zero values.
func revisionConfig(req *api.Request) RevisionConfig {
	in := req.Body.(*Deployment).Spec.Revision
	filled := deploy.PrintedByCLI(req) || string(req.Sent("spec.revision.canaryPercent")) == "0"
	if filled && in.Traffic != nil && *in.Traffic == 0 {
		in.Traffic = nil
	}
	return in
}

// nextRouting applies spec.revision. created is the ID of the request's new revision, or "".
func nextRouting(route routing, in RevisionConfig, created string) (routing, error) {
	possible := created != "" && route.Active != ""
	partial := in.Traffic != nil && *in.Traffic < 100 && (*in.Traffic > 0 || possible)
	switch {
	case partial && !possible:
		return route, errs.Invalidf("spec.revision.traffic needs a new revision and an active one; otherwise use canary and canaryPercent")
	case possible && (in.Active != "" && in.Active != route.Active || in.Canary != "" && in.Canary != route.Canary):
		return route, errs.Invalidf("this request both creates a revision and selects another in spec.revision; remove its ID, or do one at a time")
	case partial:
		route.Canary, route.Percent = created, *in.Traffic
	case created != "":
		route.Active, route.Canary, route.Percent = created, "", 0
	case in.Active != "" || in.Canary != "":
		route.Active, route.Canary, route.Percent = cmp.Or(in.Active, route.Active), in.Canary, in.CanaryPercent
	case in.CanaryPercent != 0:
		route.Percent = in.CanaryPercent
	}
	if route.Canary == route.Active { // promoted
		route.Canary, route.Percent = "", 0
	}
	if route.Canary == "" && route.Percent != 0 {
		return route, errs.Invalidf("spec.revision.canaryPercent needs a canary")
	}
	return route, nil
}

func (s *Service) checkRouting(ctx context.Context, r *resource) error {
	route := r.Spec.Routing
	if r.Spec.revision(route.Active).excludes(r.Spec.revision(route.Canary)) {
		return errs.Invalidf("a canary cannot share a volume with the active revision; switch all traffic, or use a drive")
	}
	for _, id := range []string{route.Active, route.Canary} {
		rev := r.Spec.revision(id)
		if rev.ID != id {
			return errs.Invalidf("%s %s has no revision %.40q", s.Kind, r.Name, id)
		}
		for _, m := range rev.Volumes {
			if s.CheckVolume == nil {
				return api.NotImplemented("volumes", "remove spec.volumes")
			}
			if m.EphemeralMiB != 0 {
				continue
			}
			if err := s.CheckVolume(ctx, r.Workspace, m.Name, r.Spec.Region, s.identity(r).Holder()); err != nil {
				return err
			}
		}
	}
	return nil
}
