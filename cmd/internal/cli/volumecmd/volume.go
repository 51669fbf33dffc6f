//go:build linux

package volumecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/catalog"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/tierflags"
	"agentdrive/cmd/internal/roles"
	"agentdrive/internal/errs"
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
	tierflags.Options
	region, template, nbd, at   string
	size                        *uint64
	readOnly, steal, raw, force bool
	keyless                     bool
	label                       cli.Pairs
	atGiven                     bool
}

// describeVolumes returns the list with an error if some volumes' drive groups do not answer.
func describeVolumes(ctx context.Context, in *cli.Input, c *volumes.Catalog, all ...*volumes.Volume) ([]Volume, error) {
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

func volumeRef(in *cli.Input) volumes.Ref {
	return volumes.Ref{Workspace: in.Workspace, Name: in.Args[0]}
}

func (o *volumeOptions) volumeSize() (uint64, error) {
	if n := o.size; n != nil && *n != 0 {
		return *n, nil
	}
	return 0, cli.Usage("--size is required").WithHint("for example: --size 10GiB")
}

func (o *volumeOptions) runVolumeCreate(ctx context.Context, a *cli.App, in *cli.Input) error {
	d, err := cli.OperatorDir(in)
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
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		builder := template.Builder{Catalog: c, Dir: roles.TemplateScratch(d)}
		if !a.JSON {
			builder.Warnings = a.Stderr
		}
		v, err := builder.CreateVolume(ctx, volumeRef(in), volumes.Meta{Labels: o.label.AsMap()}, spec)
		if err != nil {
			return err
		}
		return printVolume(ctx, a, in, c, v)
	})
}

func runVolumeList(ctx context.Context, a *cli.App, in *cli.Input) error {
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		all, err := c.List(ctx, in.Workspace)
		if err != nil {
			return err
		}
		shown, err := describeVolumes(ctx, in, c, all...)
		if shown == nil {
			return err
		}
		if a.JSON {
			return cmp.Or(a.Result(map[string][]Volume{"volumes": shown}, ""), err)
		}
		return cmp.Or(printVolumeTable(a, shown), err)
	})
}

func runVolumeGet(ctx context.Context, a *cli.App, in *cli.Input) error {
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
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
		if err := printDescribedVolume(a, shown[0]); err != nil || a.JSON {
			return err
		}
		w := tabwriter.NewWriter(a.Stdout, 0, 8, 2, ' ', 0)
		display.PrintSpaceUse(w, space.Use, space.FamilyS3)
		return w.Flush()
	})
}

func (o *volumeOptions) runVolumeResize(ctx context.Context, a *cli.App, in *cli.Input) error {
	bytes, err := o.volumeSize()
	if err != nil {
		return err
	}
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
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
					resized.Name, display.Size(resized.Spec.Size)), err).
				WithHint("detach the volume and attach it again")
		}
		return printVolume(ctx, a, in, c, v)
	})
}

func (o *volumeOptions) runVolumeDelete(ctx context.Context, a *cli.App, in *cli.Input) error {
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		if name, snapshot, ok := strings.Cut(in.Args[0], "@"); ok {
			if err := c.DeleteSnapshot(ctx, volumes.Ref{Workspace: in.Workspace, Name: name}, snapshot); err != nil {
				return err
			}
			return a.Result(map[string]string{"deleted": in.Args[0]}, "snapshot %s deleted", in.Args[0])
		}
		v, err := c.Delete(ctx, volumeRef(in), o.force)
		if err != nil {
			return err
		}
		return a.Result(map[string]string{"deleted": v.Name}, "volume %s deleted", v.Name)
	})
}

func printVolume(ctx context.Context, a *cli.App, in *cli.Input, c *volumes.Catalog, v *volumes.Volume) error {
	shown, err := describeVolumes(ctx, in, c, v)
	if err != nil {
		return err
	}
	return printDescribedVolume(a, shown[0])
}

func printDescribedVolume(a *cli.App, v Volume) error {
	if a.JSON {
		return a.Result(v, "")
	}
	err := printVolumeTable(a, []Volume{v})
	child := v.Name
	for _, parent := range v.Ancestors {
		fmt.Fprintf(a.Stdout, "%s was forked from %s\n", child, parent)
		child = parent.Name
	}
	return err
}

func printVolumeTable(a *cli.App, all []Volume) error {
	w := tabwriter.NewWriter(a.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "VOLUME\tSIZE\tUSED\tSTATUS\tATTACHED TO")
	var drives []admin.Drive
	for _, v := range all {
		holder := "-"
		if v.AttachedTo != "" {
			holder = v.AttachedTo + " on " + v.Host
		}
		status, used := v.Status, display.Size(v.Used)
		if v.UsageUnknown {
			used = "-"
		}
		if v.Why != "" {
			status, holder = strings.ToUpper(string(v.State)), holder+" ("+v.Why+")"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", v.Name, display.Size(v.Size), used, status, holder)
		drives = append(drives, admin.Drive{Name: v.Name, Tiers: v.Tiers})
	}
	display.PrintTiers(w, "VOLUME", drives)
	return w.Flush()
}
