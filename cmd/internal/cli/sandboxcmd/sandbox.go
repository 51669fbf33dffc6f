package sandboxcmd

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/forkwarn"
	"agentdrive/cmd/internal/cli/internal/selector"
	"agentdrive/cmd/internal/cli/internal/workload"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

type sandboxOptions struct {
	region, image, ttl, dir   string
	shell, session, user      string
	memory, storage           int
	env, label, drive, volume cli.Pairs
	driveFork                 cli.Pairs
	ifNotExists, noStdin      bool
	keepAlive, detach         bool
	acl, nested               bool
	inotify, inotifyGiven     bool
	overlay                   overlayOptions
	discardOverlay            bool
}

func (o *sandboxOptions) runSandboxCreate(ctx context.Context, a *cli.App, in *cli.Input) error {
	var want workload.Resource
	if len(in.Args) > 0 {
		want.Metadata.Name = in.Args[0]
	}
	if want.Metadata.Name == "" && len(o.driveFork) > 0 {
		want.Metadata.Name = object.NewName("sandbox")
	}
	if o.nested {
		o.label = append(o.label, cli.Pairs{{Name: node.NestedLabel, Value: "true"}}...)
	}
	overlay, err := o.overlay.labels()
	if err != nil {
		return err
	}
	want.Metadata.Labels = append(o.label, overlay...).AsMap()
	r := &want.Spec.Runtime
	r.Image, r.Memory, r.TTL = o.image, o.memory, o.ttl
	r.StorageMB = o.storage
	for name, value := range o.env.AsMap() {
		r.Envs = append(r.Envs, workload.Variable{Name: name, Value: value})
	}
	want.Spec.Region, want.Spec.Volumes = o.region, o.volumeMounts()
	forks, mounts, err := o.driveForks(want.Metadata.Name)
	if err != nil {
		return err
	}
	mounts = parentsFirst(append(mounts, o.driveMounts(o.drive)...))
	if len(mounts) == 0 && (o.acl || o.requiresInotify()) {
		return cli.Usage("--acl and --inotify need --drive or --drive-fork")
	}
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) (err error) {
		var got workload.Resource
		if len(forks) > 0 {
			got, err = o.createWithForks(ctx, c, &want, forks, mounts)
		} else {
			got, err = o.createWithMounts(ctx, c, &want, mounts)
		}
		if err != nil {
			return err
		}
		for _, e := range got.Events {
			if e.Type == "warning" {
				a.Note("warning: %s", e.Message)
			}
		}
		forks = append(forks, slices.Compact(got.Forks)...)
		for _, f := range forks {
			a.Note("drive %s is this sandbox's fork of %s", f.Name, f.From)
			for _, m := range mounts {
				if m.Drive == f.Name {
					forkwarn.CheckFork(ctx, a, forkwarn.AccountMount(c, m))
				}
			}
		}
		commitTo := cmp.Or(got.Overlay, new(workload.Overlay)).CommitTo
		if commitTo != "" {
			a.Note("drive %s will get this sandbox's changes when the sandbox ends", commitTo)
		}
		return a.Result(struct {
			workload.Info
			Forks    []workload.DriveFork `json:"forks,omitempty"`
			CommitTo string               `json:"commit_to,omitempty"`
		}{got.Info(), forks, commitTo}, "%s", got.Metadata.Name)
	})
}

func (o *sandboxOptions) createWithMounts(ctx context.Context, c *plane.Client, want *workload.Resource, mounts []plane.DriveMount) (workload.Resource, error) {
	got, err := o.createSandbox(ctx, c, want)
	if err != nil {
		return got, err
	}
	for _, m := range mounts {
		if err := c.Mount(ctx, got.Metadata.Name, m); err != nil {
			return got, errs.E("sandbox.create", errs.Other, fmt.Sprintf("sandbox %s exists, but mounting drive %s failed", got.Metadata.Name, m.Drive), err)
		}
	}
	return got, nil
}

func (o *sandboxOptions) createSandbox(ctx context.Context, c *plane.Client, want *workload.Resource) (got workload.Resource, err error) {
	path := "/sandboxes"
	if o.ifNotExists {
		path += "?createIfNotExist=true"
	}
	if err := c.Call(ctx, http.MethodPost, path, want, &got); err != nil {
		return got, err
	}
	if nested, _ := node.ParseNested(got.Metadata.Labels); o.nested && !nested {
		return got, errs.E("", errs.Exist, fmt.Sprintf("sandbox %s already exists, and is not nested", got.Metadata.Name), nil).WithHint("delete the sandbox first")
	}
	for _, v := range want.Spec.Volumes {
		if !slices.Contains(got.Spec.Volumes, v) {
			return got, errs.E("", errs.Exist, fmt.Sprintf("sandbox %s already exists without this mount of volume %s", got.Metadata.Name, v.Name), nil).
				WithHint("volumes are attached at creation; delete the sandbox first")
		}
	}
	return got, checkOverlay(want, &got)
}

// volumeMounts reads --volume.
func (o *sandboxOptions) volumeMounts() (out []workload.VolumeMount) {
	for _, v := range o.volume {
		dir, readOnly := strings.CutSuffix(strings.TrimSuffix(v.Value, ":rw"), ":ro")
		out = append(out, workload.VolumeMount{Name: v.Name, MountPath: path.Clean(dir), ReadOnly: readOnly})
	}
	return out
}

// requiresInotify reports whether the user has asked for events, so that a sandbox that cannot get them must be refused.
func (o *sandboxOptions) requiresInotify() bool { return o.inotifyGiven && o.inotify }

// driveMounts reads --drive or --drive-fork.
func (o *sandboxOptions) driveMounts(flag cli.Pairs) []plane.DriveMount {
	var out []plane.DriveMount
	for _, d := range flag { // one drive may be mounted twice
		drive, subtree, _ := strings.Cut(d.Name, "/")
		out = append(out, plane.DriveMount{
			Drive: drive, Path: "/" + subtree, Dir: d.Value, ACL: o.acl, Inotify: o.requiresInotify(), NoInotify: o.inotifyGiven && !o.inotify,
		})
	}
	return out
}

// parentsFirst sorts directories before what is below them, so that no mount hides another.
func parentsFirst(mounts []plane.DriveMount) []plane.DriveMount {
	clean := func(m plane.DriveMount) string { return path.Clean("/" + m.Dir) }
	slices.SortFunc(mounts, func(x, y plane.DriveMount) int { return strings.Compare(clean(x), clean(y)) })
	return mounts
}

func runSandboxList(ctx context.Context, a *cli.App, in *cli.Input) error {
	return workload.List(ctx, a, in, "sandbox", "sandboxes")
}

func (o *sandboxOptions) runSandboxDelete(ctx context.Context, a *cli.App, in *cli.Input) error {
	names, err := selector.Names(ctx, a, in, "sandboxes", o.label)
	if err != nil {
		return err
	}
	c, err := cli.PlaneClient(ctx, in)
	if err != nil {
		return err
	}
	return selector.DeleteEach(ctx, a, in, "sandbox", names, func(ctx context.Context, name string) error {
		if strings.Contains(name, "@") {
			return deleteSandboxSnapshot(ctx, c, name)
		}
		return o.deleteSandbox(ctx, a, c, name)
	})
}

// deleteSandbox returns when the sandbox is gone. The API also answers with success while it is still deleting.
func (o *sandboxOptions) deleteSandbox(ctx context.Context, a *cli.App, c *plane.Client, name string) error {
	path := "/sandboxes/" + url.PathEscape(name)
	var deleted workload.Resource
	query := ""
	if o.discardOverlay {
		query = "?discardOverlay=true"
	}
	if err := c.Call(ctx, http.MethodDelete, path+query, nil, &deleted); err != nil {
		return err
	}
	for why := ""; ; _ = retry.Sleep(ctx, 250*time.Millisecond) {
		var now struct {
			Metadata object.Metadata
			Events   []object.Event
		}
		switch err := c.Call(ctx, http.MethodGet, path, nil, &now); {
		case errs.Is(err, errs.NotExist), err == nil && now.Metadata.CreatedAt != deleted.Metadata.CreatedAt:
			tellOverlayEnd(ctx, a, c, deleted)
			return nil
		case ctx.Err() != nil:
			return errs.E("", errs.Timeout, "sandbox "+name+" is still being deleted"+why, nil).WithHint("the deletion continues; check `agentdrive sandbox list`")
		case err != nil && !errs.Is(err, errs.Unavailable):
			return err
		}
		if n := len(now.Events); n > 0 && now.Events[n-1].Type == "error" {
			why = ": " + now.Events[n-1].Message
		}
	}
}
