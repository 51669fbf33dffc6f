package cli

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/lifetime"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// sandbox is what the commands read and write of the API's sandboxes.
type sandbox struct {
	Metadata struct {
		Name      string            `json:"name,omitempty"`
		Labels    map[string]string `json:"labels,omitempty"`
		URL       string            `json:"url,omitempty"`
		CreatedAt string            `json:"createdAt,omitempty"`
	} `json:"metadata"`
	Spec struct {
		Runtime struct {
			Image     string     `json:"image,omitempty"`
			Memory    int        `json:"memory,omitempty"`
			StorageMB int        `json:"storageMb,omitempty"`
			TTL       string     `json:"ttl,omitempty"`
			Envs      []variable `json:"envs,omitempty"`
		} `json:"runtime"`
		Region  string        `json:"region,omitempty"`
		Volumes []volumeMount `json:"volumes,omitempty"`
	} `json:"spec"`
	Status    string         `json:"status,omitempty"`
	ExpiresIn *int           `json:"expiresIn,omitempty"` // seconds
	Forks     []driveFork    `json:"forks,omitempty"`
	Events    []object.Event `json:"events,omitempty"`
}

type variable struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// sandboxInfo is a sandbox in the output of the commands.
type sandboxInfo struct {
	Name   string            `json:"name"`
	Status string            `json:"status"`
	Image  string            `json:"image"`
	Memory int               `json:"memory"` // MiB
	Labels map[string]string `json:"labels"`
	URL    string            `json:"url"`

	ExpiresAt time.Time `json:"expires_at,omitzero"`
}

type sandboxOptions struct {
	region, image, ttl, dir   string
	shell, session            string
	memory, storage           int
	env, label, drive, volume pairs
	driveFork                 pairs
	ifNotExists, noStdin      bool
	acl                       bool
	inotify, inotifyGiven     bool
}

func (s *sandbox) info() sandboxInfo {
	labels := s.Metadata.Labels
	if labels == nil {
		labels = map[string]string{}
	}
	var expires time.Time
	if s.ExpiresIn != nil {
		expires = time.Now().UTC().Add(time.Duration(*s.ExpiresIn) * time.Second).Round(time.Second)
	}
	return sandboxInfo{s.Metadata.Name, s.Status, s.Spec.Runtime.Image, s.Spec.Runtime.Memory, labels, s.Metadata.URL, expires}
}

// withPlane calls f with a client of the control plane, within --timeout.
func (a *App) withPlane(ctx context.Context, in *Input, f func(context.Context, *plane.Client) error) error {
	c, err := planeClient(ctx, in)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.timeout)
	defer cancel()
	return f(ctx, c)
}

func (o *sandboxOptions) runSandboxCreate(ctx context.Context, a *App, in *Input) error {
	var want sandbox
	if len(in.Args) > 0 {
		want.Metadata.Name = in.Args[0]
	}
	if want.Metadata.Name == "" && len(o.driveFork) > 0 {
		want.Metadata.Name = object.NewName("sandbox")
	}
	want.Metadata.Labels = o.label.asMap()
	r := &want.Spec.Runtime
	r.Image, r.Memory, r.TTL = o.image, o.memory, o.ttl
	r.StorageMB = o.storage
	for name, value := range o.env.asMap() {
		r.Envs = append(r.Envs, variable{name, value})
	}
	want.Spec.Region, want.Spec.Volumes = o.region, o.volumeMounts()
	forks, mounts, err := o.driveForks(want.Metadata.Name)
	if err != nil {
		return err
	}
	mounts = parentsFirst(append(mounts, o.driveMounts(o.drive)...))
	if len(mounts) == 0 && (o.acl || o.requiresInotify()) {
		return usage("--acl and --inotify need --drive or --drive-fork")
	}
	return a.withPlane(ctx, in, func(ctx context.Context, c *plane.Client) (err error) {
		var got sandbox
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
				a.note("warning: %s", e.Message)
			}
		}
		forks = append(forks, slices.Compact(got.Forks)...)
		for _, f := range forks {
			a.note("drive %s is this sandbox's fork of %s", f.Name, f.From)
			for _, m := range mounts {
				if m.Drive == f.Name {
					a.warnOfAbsolutePaths(ctx, accountMount(c, m))
				}
			}
		}
		return a.result(struct {
			sandboxInfo
			Forks []driveFork `json:"forks,omitempty"`
		}{got.info(), forks}, "%s", got.Metadata.Name)
	})
}

func (o *sandboxOptions) createWithMounts(ctx context.Context, c *plane.Client, want *sandbox, mounts []plane.DriveMount) (sandbox, error) {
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

func (o *sandboxOptions) createSandbox(ctx context.Context, c *plane.Client, want *sandbox) (got sandbox, err error) {
	path := "/sandboxes"
	if o.ifNotExists {
		path += "?createIfNotExist=true"
	}
	if err := c.Call(ctx, http.MethodPost, path, want, &got); err != nil {
		return got, err
	}
	for _, v := range want.Spec.Volumes {
		if !slices.Contains(got.Spec.Volumes, v) {
			return got, errs.E("", errs.Exist, fmt.Sprintf("sandbox %s already exists without this mount of volume %s", got.Metadata.Name, v.Name), nil).
				WithHint("volumes are attached at creation; delete the sandbox first")
		}
	}
	return got, nil
}

type volumeMount struct {
	Name      string `json:"name"`
	MountPath string `json:"mountPath"`
	ReadOnly  bool   `json:"readOnly"`
}

// volumeMounts reads --volume.
func (o *sandboxOptions) volumeMounts() (out []volumeMount) {
	for _, v := range o.volume {
		dir, readOnly := strings.CutSuffix(strings.TrimSuffix(v.value, ":rw"), ":ro")
		out = append(out, volumeMount{v.name, path.Clean(dir), readOnly})
	}
	return out
}

// requiresInotify reports whether the user has asked for events, so that a sandbox that cannot get them must be refused.
func (o *sandboxOptions) requiresInotify() bool { return o.inotifyGiven && o.inotify }

// driveMounts reads --drive or --drive-fork.
func (o *sandboxOptions) driveMounts(flag pairs) []plane.DriveMount {
	var out []plane.DriveMount
	for _, d := range flag { // one drive may be mounted twice
		drive, subtree, _ := strings.Cut(d.name, "/")
		out = append(out, plane.DriveMount{
			Drive: drive, Path: "/" + subtree, Dir: d.value, ACL: o.acl, Inotify: o.requiresInotify(), NoInotify: o.inotifyGiven && !o.inotify,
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

func runSandboxList(ctx context.Context, a *App, in *Input) error {
	return a.listWorkloads(ctx, in, "sandbox", "sandboxes")
}

func (a *App) listWorkloads(ctx context.Context, in *Input, kind, plural string) error {
	all := []sandboxInfo{}
	err := a.withPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		list, err := listAll[sandbox](ctx, c, plural)
		for _, s := range list {
			all = append(all, s.info())
		}
		return err
	})
	if err != nil {
		return err
	}
	if a.json {
		return a.result(map[string][]sandboxInfo{plural: all}, "")
	}
	w := tabwriter.NewWriter(a.Stdout, 0, 8, 2, ' ', 0)
	heading, expires := expiresColumn(all, func(s sandboxInfo) lifetime.Lifetime { return lifetime.Lifetime{ExpiresAt: s.ExpiresAt} })
	fmt.Fprintln(w, strings.ToUpper(kind)+"\tSTATUS\tIMAGE\tMEMORY"+heading)
	for _, s := range all {
		fmt.Fprintf(w, "%s\t%s\t%s\t%d MiB%s\n", s.Name, s.Status, s.Image, s.Memory, expires(s))
	}
	if err := w.Flush(); err != nil {
		return errs.E("", errs.IO, "standard output", err)
	}
	return nil
}

func (o *sandboxOptions) runSandboxDelete(ctx context.Context, a *App, in *Input) error {
	names, err := a.selected(ctx, in, "sandboxes", o.label)
	if err != nil {
		return err
	}
	c, err := planeClient(ctx, in)
	if err != nil {
		return err
	}
	return a.deleteEach(ctx, in, "sandbox", names, func(ctx context.Context, name string) error {
		if strings.Contains(name, "@") {
			return deleteSandboxSnapshot(ctx, c, name)
		}
		return deleteSandbox(ctx, c, name)
	})
}

// deleteSandbox returns when the sandbox is gone. The API also answers with success while it is still deleting.
func deleteSandbox(ctx context.Context, c *plane.Client, name string) error {
	path := "/sandboxes/" + url.PathEscape(name)
	var deleted sandbox
	if err := c.Call(ctx, http.MethodDelete, path, nil, &deleted); err != nil {
		return err
	}
	for why := ""; ; _ = retry.Sleep(ctx, 250*time.Millisecond) {
		var now struct {
			Metadata object.Metadata
			Events   []object.Event
		}
		switch err := c.Call(ctx, http.MethodGet, path, nil, &now); {
		case errs.Is(err, errs.NotExist), err == nil && now.Metadata.CreatedAt != deleted.Metadata.CreatedAt:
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
