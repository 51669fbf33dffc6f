//go:build linux

package volumecmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/catalog"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/deploy"
	"agentdrive/cmd/internal/plane"
	"agentdrive/cmd/internal/roles"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
	"agentdrive/volumes/template"
)

type templateOptions struct {
	defaultSize *uint64
}

func volumeTemplateCommands(in *cli.Input) []*cli.Command {
	o := new(templateOptions)
	versioned := cli.Arg{Name: "NAME", Help: "template name, or NAME:VERSION"}
	return []*cli.Command{
		{
			Name: "volume template push", Run: o.runTemplatePush, Summary: "upload a version of a volume template",
			Help: "Creates the template if needed. Versions are numbered unless you name them. From a directory, " +
				"blaxel.toml, .env files and whatever .blaxelignore lists are left out. Raise --timeout for a large template.",
			Args: []cli.Arg{versioned, {Name: "SOURCE", Help: "directory, or tar archive (plain or gzipped)"}},
			Flags: volumeFlags(in, cli.Flag{
				Name: "default-size", To: cli.SizeVar(&o.defaultSize), Value: "SIZE",
				NoEnv: true, Help: "size of volumes that are created without --size",
			}),
			Examples: []cli.Example{{Line: "agentdrive volume template push seed ./files --default-size 1GiB"}},
		},
		{Name: "volume template list", Run: runTemplateList, Summary: "list volume templates and their versions", Flags: volumeFlags(in)},
		{
			Name: "volume template get", Run: runTemplateGet, Args: []cli.Arg{{Name: "NAME", Help: "template name"}},
			Summary: "show a template's versions", Flags: volumeFlags(in),
		},
		{
			Name: "volume template delete", Run: runTemplateDelete, Args: []cli.Arg{versioned}, Summary: "delete a template or one version",
			Help: "Volumes that were created from it keep their files.", Flags: volumeFlags(in),
		},
	}
}

// volumeRegion validates --region against the control plane's configuration.
func (o *volumeOptions) volumeRegion(d cluster.Dir) (string, error) {
	if o.region == "" {
		return "", nil
	}
	config, err := plane.In(d).Load()
	if err != nil {
		return "", errs.E("", errs.Usage, "--region needs the control plane's configuration", err).WithHint("run this with its --data, or omit --region")
	}
	regions, err := region.Parse(config.Regions)
	if err != nil {
		return "", err
	}
	return regions.Choose(o.region)
}

func (o *templateOptions) runTemplatePush(ctx context.Context, a *cli.App, in *cli.Input) error {
	d, err := cli.OperatorDir(in)
	if err != nil {
		return err
	}
	source, err := openTemplateSource(a, in.Args[1])
	if err != nil {
		return cli.Usage("%v", err).WithHint("name a directory or a tar archive")
	}
	defer source.Close()
	ref, version := volumeRef(in), ""
	ref.Name, version, _ = strings.Cut(ref.Name, ":")
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		t, err := template.Builder{Catalog: c, Dir: roles.TemplateScratch(d)}.Upload(ctx, ref, version, source, func(t *volumes.Template) {
			t.DefaultSize = *cmp.Or(o.defaultSize, &t.DefaultSize)
		})
		if err != nil {
			return err
		}
		return printTemplate(a, t)
	})
}

func openTemplateSource(a *cli.App, path string) (io.ReadCloser, error) {
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		return deploy.Tar(path, "", func(line string) { a.Note("%s", line) }), nil
	}
	return os.Open(path)
}

func runTemplateList(ctx context.Context, a *cli.App, in *cli.Input) error {
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		all, err := c.Templates().List(ctx, in.Workspace)
		if err != nil {
			return err
		}
		shown := make([]templateInfo, len(all))
		for i, t := range all {
			shown[i] = describeTemplate(t)
		}
		return a.Result(map[string][]templateInfo{"templates": shown}, "%s", templateTable(shown...))
	})
}

func runTemplateGet(ctx context.Context, a *cli.App, in *cli.Input) error {
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		t, err := c.Templates().Get(ctx, volumeRef(in))
		if err != nil {
			return err
		}
		return printTemplate(a, t)
	})
}

func runTemplateDelete(ctx context.Context, a *cli.App, in *cli.Input) error {
	name, version, oneVersion := strings.Cut(in.Args[0], ":")
	ref := volumes.Ref{Workspace: in.Workspace, Name: name}
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) (err error) {
		if oneVersion {
			err = c.Templates().DeleteVersion(ctx, ref, version)
		} else {
			err = c.Templates().Delete(ctx, ref)
		}
		if err != nil {
			return err
		}
		return a.Result(map[string]string{"deleted": in.Args[0]}, "volume template %s deleted", in.Args[0])
	})
}

// templateInfo is a template in the output of --json.
type templateInfo struct {
	volumes.Ref
	DefaultSize uint64            `json:"default_size"`
	Versions    []templateVersion `json:"versions"`
}

type templateVersion struct {
	Name    string    `json:"name"`
	Ready   bool      `json:"ready"`
	Size    uint64    `json:"size"`
	Created time.Time `json:"created"`
}

func describeTemplate(t *volumes.Template) templateInfo {
	info := templateInfo{t.Ref, t.DefaultSize, []templateVersion{}}
	for _, v := range t.Versions {
		info.Versions = append(info.Versions, templateVersion{v.Name, v.Ready, v.ContentSize, v.Created})
	}
	return info
}

func printTemplate(a *cli.App, t *volumes.Template) error {
	info := describeTemplate(t)
	return a.Result(info, "%s", templateTable(info))
}

func templateTable(all ...templateInfo) string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 8, 2, ' ', 0)
	fmt.Fprint(w, "TEMPLATE\tVERSION\tCONTENT\tUPLOADED")
	for _, t := range all {
		if len(t.Versions) == 0 {
			fmt.Fprintf(w, "\n%s\t-\t-\t-", t.Name)
		}
		for _, v := range t.Versions {
			uploaded := "incomplete"
			if v.Ready {
				uploaded = v.Created.Format(time.RFC3339)
			}
			fmt.Fprintf(w, "\n%s\t%s\t%s\t%s", t.Name, v.Name, display.Size(v.Size), uploaded)
		}
	}
	w.Flush()
	return text.String()
}
