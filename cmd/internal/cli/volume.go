//go:build linux

package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"text/tabwriter"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/roles"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/volumes"
	"agentdrive/volumes/template"
)

// Volume is a volume in the output of --json.
type Volume struct {
	volumes.Ref
	Size       uint64            `json:"size"`
	Used       uint64            `json:"used"` // bytes stored, per copy
	Status     string            `json:"status"`
	Region     string            `json:"region,omitempty"`
	Template   string            `json:"template,omitempty"`
	Labels     map[string]string `json:"labels,omitempty"`
	AttachedTo string            `json:"attached_to,omitempty"`
	Host       string            `json:"host,omitempty"`
	RawWritten bool              `json:"raw_written"`
	Created    time.Time         `json:"created"`
	Tiers      *admin.Tiers      `json:"tiers,omitempty"`
	volumes.Condition

	UsageUnknown bool                `json:"usage_unknown,omitempty"`
	Ancestors    []volumes.Ancestor  `json:"ancestors,omitempty"`
	Consistency  volumes.Consistency `json:"consistency,omitempty"` // only from `volume fork`

	*admin.Retention                   // only from `volume get`, like the next
	FamilyS3Bytes    map[string]uint64 `json:"family_s3_bytes,omitempty"`
}

type volumeOptions struct {
	tierOptions
	region, template, nbd, at   string
	size                        *uint64
	readOnly, steal, raw, force bool
	keyless                     bool
	label                       pairs
	atGiven                     bool
}

// describeVolumes returns the list with an error if some volumes' drive groups do not answer.
func describeVolumes(ctx context.Context, in *Input, c *volumes.Catalog, all ...*volumes.Volume) ([]Volume, error) {
	used, unanswered := c.Reports(ctx, all...)
	if unanswered != nil && (ctx.Err() != nil || !errs.Is(unanswered, errs.Unavailable)) {
		return nil, unanswered
	}
	conditions, err := volumeConditions(ctx, in, used, all)
	if err != nil {
		return nil, err
	}
	out := make([]Volume, len(all))
	for i, v := range all {
		out[i] = Volume{
			Ref: v.Ref, Size: v.Spec.Size, Used: used[v.UID].Bytes, Status: v.Phase, Region: v.Spec.Region, Template: v.Spec.Template,
			Labels: v.Meta.Labels, RawWritten: v.Status.RawWritten, Created: v.Meta.CreatedAt, Condition: conditions[i],
			Tiers: admin.NewTiers(used[v.UID].Tiers), Ancestors: v.Ancestors,
		}
		if h := v.Status.Holder; h != nil {
			out[i].AttachedTo, out[i].Host = h.Name, h.Host
		}
		if _, reported := used[v.UID]; !reported && unanswered != nil {
			out[i].UsageUnknown, err = true, unanswered
			out[i].Condition = volumes.Condition{State: volumes.Unknown, Why: "its drive group does not answer"}
		}
	}
	return out, err
}

func volumeRef(in *Input) volumes.Ref {
	return volumes.Ref{Workspace: in.workspace, Name: in.Args[0]}
}

func (o *volumeOptions) volumeSize() (uint64, error) {
	if n := o.size; n != nil && *n != 0 {
		return *n, nil
	}
	return 0, usage("--size is required").WithHint("for example: --size 10GiB")
}

func catalogConfig(in *Input) (cfg volumes.Config, err error) {
	cfg.Network, cfg.Log = rpc.TCP{}, slog.New(slog.DiscardHandler)
	if cfg.Servers, err = servers(in); err == nil {
		cfg.Key, err = clusterKey(in)
	}
	return cfg, err
}

func openCatalog(in *Input) (*volumes.Catalog, error) {
	cfg, err := catalogConfig(in)
	if err != nil {
		return nil, err
	}
	return volumes.NewCatalog(cfg)
}

// withCatalog runs f within --timeout.
func (a *App) withCatalog(ctx context.Context, in *Input, f func(context.Context, *volumes.Catalog) error) error {
	c, err := openCatalog(in)
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, in.timeout)
	defer cancel()
	return a.explain(in, f(ctx, c))
}

func (o *volumeOptions) runVolumeCreate(ctx context.Context, a *App, in *Input) error {
	d, err := operatorDir(in)
	if err != nil {
		return err
	}
	spec := volumes.Spec{Template: o.template}
	if spec.Size, err = o.volumeSize(); err != nil && spec.Template == "" {
		return err
	}
	if spec.Region, err = o.volumeRegion(d); err != nil {
		return err
	}
	return a.withCatalog(ctx, in, func(ctx context.Context, c *volumes.Catalog) error {
		builder := template.Builder{Catalog: c, Dir: roles.TemplateScratch(d)}
		if !a.json {
			builder.Warnings = a.Stderr
		}
		v, err := builder.CreateVolume(ctx, volumeRef(in), volumes.Meta{Labels: o.label.asMap()}, spec)
		if err != nil {
			return err
		}
		return a.printVolume(ctx, in, c, v)
	})
}

func runVolumeList(ctx context.Context, a *App, in *Input) error {
	return a.withCatalog(ctx, in, func(ctx context.Context, c *volumes.Catalog) error {
		all, err := c.List(ctx, in.workspace)
		if err != nil {
			return err
		}
		shown, err := describeVolumes(ctx, in, c, all...)
		if shown == nil {
			return err
		}
		if a.json {
			return cmp.Or(a.result(map[string][]Volume{"volumes": shown}, ""), err)
		}
		return cmp.Or(a.printVolumeTable(shown), err)
	})
}

func runVolumeGet(ctx context.Context, a *App, in *Input) error {
	return a.withCatalog(ctx, in, func(ctx context.Context, c *volumes.Catalog) error {
		v, err := c.Get(ctx, volumeRef(in))
		if err != nil {
			return err
		}
		shown, err := describeVolumes(ctx, in, c, v)
		if err != nil {
			return err
		}
		space, err := c.Space(ctx, v)
		if err != nil && !errs.Is(err, errs.NotExist) && !errs.Is(err, errs.Unsupported) { // it has no drive, or old servers
			return err
		}
		shown[0].Retention, shown[0].FamilyS3Bytes = admin.NewRetention(space.Use), space.FamilyS3
		if err := a.printDescribedVolume(shown[0]); err != nil || a.json {
			return err
		}
		w := tabwriter.NewWriter(a.Stdout, 0, 8, 2, ' ', 0)
		printSpaceUse(w, space.Use, space.FamilyS3)
		return w.Flush()
	})
}

func (o *volumeOptions) runVolumeResize(ctx context.Context, a *App, in *Input) error {
	bytes, err := o.volumeSize()
	if err != nil {
		return err
	}
	return a.withCatalog(ctx, in, func(ctx context.Context, c *volumes.Catalog) error {
		resized, err := c.Update(ctx, volumeRef(in), bytes, nil)
		if err != nil {
			return err
		}
		v, err := c.Await(ctx, resized.Ref, func(v *volumes.Volume) bool {
			return v.Status.Holder == nil || v.Status.Holder.Size >= resized.Spec.Size
		})
		if err == nil && v.Status.Holder != nil && v.Status.Holder.ResizeError != "" {
			err = errors.New(v.Status.Holder.ResizeError)
		}
		if err != nil {
			return errs.E("", errs.IO,
				fmt.Sprintf("volume %s is now %s, but its holder cannot use the new space yet",
					resized.Name, size(resized.Spec.Size)), err).
				WithHint("detach the volume and attach it again")
		}
		return a.printVolume(ctx, in, c, v)
	})
}

func (o *volumeOptions) runVolumeDelete(ctx context.Context, a *App, in *Input) error {
	return a.withCatalog(ctx, in, func(ctx context.Context, c *volumes.Catalog) error {
		if name, snapshot, ok := strings.Cut(in.Args[0], "@"); ok {
			if err := c.DeleteSnapshot(ctx, volumes.Ref{Workspace: in.workspace, Name: name}, snapshot); err != nil {
				return err
			}
			return a.result(map[string]string{"deleted": in.Args[0]}, "snapshot %s deleted", in.Args[0])
		}
		v, err := c.Delete(ctx, volumeRef(in), o.force)
		if err != nil {
			return err
		}
		return a.result(map[string]string{"deleted": v.Name}, "volume %s deleted", v.Name)
	})
}

func (a *App) printVolume(ctx context.Context, in *Input, c *volumes.Catalog, v *volumes.Volume) error {
	shown, err := describeVolumes(ctx, in, c, v)
	if err != nil {
		return err
	}
	return a.printDescribedVolume(shown[0])
}

func (a *App) printDescribedVolume(v Volume) error {
	if a.json {
		return a.result(v, "")
	}
	err := a.printVolumeTable([]Volume{v})
	child := v.Name
	for _, parent := range v.Ancestors {
		fmt.Fprintf(a.Stdout, "%s was forked from %s\n", child, parent)
		child = parent.Name
	}
	return err
}

func (a *App) printVolumeTable(all []Volume) error {
	w := tabwriter.NewWriter(a.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "VOLUME\tSIZE\tUSED\tSTATUS\tATTACHED TO")
	var drives []admin.Drive
	for _, v := range all {
		holder := "-"
		if v.AttachedTo != "" {
			holder = v.AttachedTo + " on " + v.Host
		}
		status, used := v.Status, size(v.Used)
		if v.UsageUnknown {
			used = "-"
		}
		if v.Why != "" {
			status, holder = strings.ToUpper(string(v.State)), holder+" ("+v.Why+")"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", v.Name, size(v.Size), used, status, holder)
		drives = append(drives, admin.Drive{Name: v.Name, Tiers: v.Tiers})
	}
	printTiers(w, "VOLUME", drives)
	return w.Flush()
}
