package job

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/upload"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

const (
	defaultMemory      = 2048
	defaultTimeout     = 900
	defaultConcurrency = 10
	maxDrives          = 16
	maxTemplateBytes   = 48 << 10
)

// Job is the public form of a job.
type Job struct {
	Metadata object.Metadata `json:"metadata"`
	Spec     JobSpec         `json:"spec"`
	Status   string          `json:"status,omitempty" readOnly:"true" doc:"After FAILED the previous deployment stays in use"`
	Events   []object.Event  `json:"events,omitempty" readOnly:"true"`
}

// JobSpec is the desired state. An update replaces it, but may omit the image and region.
type JobSpec struct {
	Enabled  *bool            `json:"enabled,omitempty"`
	Region   string           `json:"region,omitempty"`
	Runtime  JobRuntime       `json:"runtime,omitempty"`
	Volumes  []any            `json:"volumes,omitempty" doc:"As for sandboxes, but only ephemeral"`
	Drives   []manifest.Drive `json:"drives,omitempty"`
	Triggers []JobTrigger     `json:"triggers,omitempty" maxItems:"16"`
	Policies []string         `json:"policies,omitempty" maxItems:"16" doc:"An update that omits them keeps them"`

	Revision JobRevisionConfig `json:"revision,omitempty"`
}

// JobRuntime describes the tasks.
type JobRuntime struct {
	Image              string              `json:"image,omitempty"`
	Memory             int                 `json:"memory,omitempty" minimum:"128" maximum:"1048576" doc:"MiB; the default is 2048"`
	Timeout            int                 `json:"timeout,omitempty" minimum:"0" maximum:"604800" doc:"Seconds per attempt; 0 means 900"`
	MaxRetries         int                 `json:"maxRetries,omitempty" minimum:"0" maximum:"100"`
	MaxConcurrentTasks int                 `json:"maxConcurrentTasks,omitempty" minimum:"0" doc:"Per execution; 0 means 10"`
	Envs               []manifest.Variable `json:"envs,omitempty"`
	Generation         string              `json:"generation,omitempty" doc:"Sent by clients; there is only one"`
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	const one = "/jobs/{name}"
	uploads := []api.Param{upload.Param}
	return append(s.executionRoutes(), []api.Route{
		{Method: http.MethodGet, Path: "/jobs", ID: "ListJobs", Doc: "List jobs.", Reply: Job{}, Paged: api.Pages, Do: s.list},
		{Method: http.MethodPost, Path: "/jobs", ID: "CreateJob", Doc: "Deploy a job.", Body: Job{}, Reply: Job{}, Do: s.create, Query: uploads},
		{Method: http.MethodGet, Path: one, ID: "GetJob", Doc: "Get a job.", Reply: Job{}, Do: s.get, Access: api.Deployed,
			Query: []api.Param{{Name: "show_secrets", Enum: []string{"false"}, Doc: "Secrets are never returned"}}},
		{
			Method: http.MethodPut, Path: one, ID: "UpdateJob", Doc: "Replace the spec for future executions.",
			Body: Job{}, Reply: Job{}, Do: s.update, Query: uploads,
		},
		{Method: http.MethodDelete, Path: one, ID: "DeleteJob", Doc: "Delete a job, its executions and its logs.", Reply: Job{}, Do: s.delete},
		{
			Method: http.MethodGet, Path: one + "/revisions", ID: "ListJobRevisions",
			Doc: "List revisions, newest first.", Reply: JobRevision{}, Paged: api.BareArray, Do: s.listRevisions,
		},
	}...)
}

// prepare validates the request against r, and only then starts its build, if any.
func (s *Service) prepare(ctx context.Context, req *api.Request, r *resource) (d desired, err error) {
	in := req.Body.(*Job)
	d.Disabled = in.Spec.Enabled != nil && !*in.Spec.Enabled || in.Spec.Enabled == nil && in.Spec.Revision.Active != "" && r.Spec.Disabled
	d.Region, d.Policies, err = s.place(ctx, r, in.Spec)
	if err != nil {
		return d, err
	}
	if err := in.Metadata.Check(); err != nil {
		return d, err
	}
	if upload.Requested(req) { // see withSourceTriggers
		in.Spec.Triggers = slices.DeleteFunc(in.Spec.Triggers, func(t JobTrigger) bool { return t.is(driveTrigger) && t.Configuration.Drive == "" })
	} else if deploy.PrintedByCLI(req) {
		in.Spec.restoreUnprinted(active(r))
	}
	if d.Template, err = s.parseTemplate(r, in.Spec, upload.Requested(req)); err == nil {
		d.Template, err = s.selectRevision(ctx, req, r, d.Template)
	}
	if err == nil {
		err = s.checkWatchedDrives(ctx, r.Workspace, d.Template.Triggers)
	}
	switch image := d.Template.Image; {
	case err != nil:
	case r.Deleted != nil:
		err = errs.E("", errs.Busy, "job "+r.Name+" is being deleted; try again", nil)
	case upload.Requested(req):
		d.BuildID, err = s.Builds.Begin(ctx, req, target(r))
	case image == "":
		err = errs.Invalidf("set spec.runtime.image, or upload source code with ?upload=true")
	default:
		d.Template.Image, err = s.PinImage(ctx, r.Workspace, image)
	}
	return d, err
}

func (s *Service) parseTemplate(r *resource, in JobSpec, fromSource bool) (t template, err error) {
	rt := in.Runtime
	t = template{
		Image: cmp.Or(rt.Image, active(r).Image), Memory: cmp.Or(rt.Memory, defaultMemory), Timeout: cmp.Or(rt.Timeout, defaultTimeout),
		MaxRetries: rt.MaxRetries, Concurrency: rt.MaxConcurrentTasks, Drives: in.Drives, Triggers: in.Triggers,
	}
	if fromSource {
		t.Image = ""
	}
	for i, trigger := range t.Triggers {
		t.Triggers[i].Type = manifest.TriggerType(trigger.Type)
	}
	if t.Envs, err = s.seal(r.Workspace, rt.Envs, active(r).Envs); err != nil {
		return t, err
	}
	t.Volumes, err = workload.ParseVolumes(in.Volumes)
	if err != nil {
		return t, err
	}
	return t, errors.Join(t.check(), checkVolumes(r.Workspace, t.Volumes))
}

// checkVolumes allows one writable volume at /, which holds a task's own files.
func checkVolumes(workspace string, mounts []node.VolumeMount) error {
	mounts = slices.Clone(mounts)
	if i := slices.IndexFunc(mounts, func(m node.VolumeMount) bool { return m.MountPath == "/" && !m.ReadOnly }); i >= 0 {
		mounts[i].MountPath = "/" + node.RootVolume // the other rules apply to it
	}
	return node.CheckVolumes(workspace, mounts)
}

func (t template) check() error {
	switch {
	case slices.ContainsFunc(t.Volumes, func(m node.VolumeMount) bool { return m.EphemeralMiB == 0 }):
		return errs.Invalidf(`a job's volumes need type "ephemeral" and sizeMb; use a drive to keep files`)
	case len(t.Drives) > maxDrives || slices.ContainsFunc(t.Drives, func(d manifest.Drive) bool { return !d.Valid() }):
		return errs.Invalidf("a job can have %d drives, each with a name and an absolute mountPath", maxDrives)
	case t.Concurrency < 0:
		return errs.Invalidf("maxConcurrentTasks must not be negative")
	}
	if err := checkSize("variables, mounts and triggers", t, maxTemplateBytes); err != nil {
		return err
	}
	return checkTriggers(t.Triggers, t.Image != "")
}

func checkSize(what string, value any, limit int) error {
	text, err := json.Marshal(value)
	if len(text) > limit {
		return errs.Invalidf("%s take %d bytes when stored; the limit is %d, so put large data on a drive", what, len(text), limit)
	}
	return err
}

func (s *Service) seal(workspace string, plain, stored []manifest.Variable) (sealed []manifest.Variable, err error) {
	for i, v := range plain {
		encrypted, err := s.Secrets.Seal(workspace, v, stored)
		if err := cmp.Or(workload.CheckEnv(i, v.Name, v.Value), err); err != nil {
			return nil, err
		}
		sealed = append(sealed, encrypted)
	}
	return sealed, nil
}

func (s *Service) create(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*Job)
	r := &resource{Workspace: req.Workspace, Name: in.Metadata.Name}
	if err := object.CheckName(kind, r.Name); err != nil {
		return nil, err
	}
	unlock, err := s.creating.Lock(ctx, [2]string{r.Workspace, r.Name})
	if err != nil {
		return nil, err
	}
	defer unlock()
	_, err = s.jobs.Get(ctx, r.Workspace, r.Name)
	if !errs.Is(err, errs.NotExist) {
		return nil, cmp.Or[error](err, errs.E("", errs.Exist, "job "+r.Name+" already exists", nil))
	}
	if r.Spec, err = s.prepare(ctx, req, r); err != nil {
		return nil, err
	}
	in.Metadata.Apply(&r.Meta, req.Principal)
	if err := s.jobs.Create(ctx, r); err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

func (s *Service) update(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.jobs.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, err
	}
	in := req.Body.(*Job)
	if cmp.Or(in.Metadata.Name, r.Name) != r.Name {
		return nil, errs.Invalidf("cannot rename job %s", r.Name)
	}
	spec, err := s.prepare(ctx, req, r)
	if err != nil {
		return nil, err
	}
	r, err = s.jobs.Update(ctx, r.Workspace, r.Name, func(r *resource) error {
		in.Metadata.Apply(&r.Meta, req.Principal)
		r.Spec = spec
		return nil
	})
	if err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

func (s *Service) get(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.jobs.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	page, err := s.jobs.List(ctx, req.Workspace, req.List, nil)
	return api.ListOf(page, func(r *resource) Job { return s.render(req, r) }), err
}

func (s *Service) delete(ctx context.Context, req *api.Request) (any, error) {
	s.admission.Lock()
	r, err := s.jobs.MarkDeleted(ctx, req.Workspace, req.Path["name"])
	s.admission.Unlock()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	// Usually the name is free on return. The deletion continues either way.
	_, _ = s.jobs.Wait(ctx, r.Workspace, r.Name, func(now *resource) bool { return now.UID != r.UID })
	return s.render(req, r), nil
}

func status(r *resource) string {
	switch {
	case r.Deleted != nil:
		return "DELETING"
	case r.Status.Applied == r.Generation, r.Phase == deploy.Building:
		return r.Phase
	case r.Spec.BuildID == "":
		return "DEPLOYING"
	}
	return deploy.Uploading
}

func (s *Service) render(req *api.Request, r *resource) Job {
	t := active(r)
	if t.Image == "" {
		t = r.Spec.Template
	}
	out := Job{
		Metadata: object.MetadataOf(r.Workspace, r.Name, r.Meta), Status: status(r), Events: object.Events(r.Events),
		Spec: JobSpec{
			Enabled: new(!r.Spec.Disabled), Region: r.Spec.Region, Volumes: workload.RenderVolumes(t.Volumes),
			Drives: t.Drives, Triggers: renderTriggers(t.Triggers), Policies: r.Spec.Policies,
			Runtime: JobRuntime{
				Image: t.Image, Memory: t.Memory, Timeout: t.Timeout, MaxRetries: t.MaxRetries,
				MaxConcurrentTasks: t.Concurrency, Generation: "mk3",
			},
		},
	}
	out.Metadata.URL = s.Gateway(req.Base) + "/" + r.Workspace + "/jobs/" + r.Name
	for _, v := range t.Envs {
		v.Value = "********" // some clients do not mark their secrets
		out.Spec.Runtime.Envs = append(out.Spec.Runtime.Envs, v)
	}
	return out
}
