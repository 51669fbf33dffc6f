package sandboxcmd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"text/tabwriter"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/workload"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

type sandboxSnapshotOptions struct {
	at                     string
	atGiven, drives, force bool
	env                    cli.Pairs
}

// savedSandbox is what the replies to snapshots, forks and restores have in common.
type savedSandbox struct {
	Name           string   `json:"name"`
	IncludesMemory bool     `json:"includesMemory"`
	Volumes        []string `json:"volumes,omitempty"`
	Drives         []string `json:"drives,omitempty"`
}

type sandboxSnapshot struct {
	savedSandbox
	ID        string `json:"id"`
	Sandbox   string `json:"sandboxName"`
	CreatedAt string `json:"createdAt"`
	Status    string `json:"status"`
	Size      uint64 `json:"size"`
}

func (s savedSandbox) contents() string {
	text := "files, no processes"
	if s.IncludesMemory {
		text = "files and processes"
	}
	if len(s.Volumes) > 0 {
		text += "; volumes: " + strings.Join(s.Volumes, ", ")
	}
	if len(s.Drives) > 0 {
		text += "; drives: " + strings.Join(s.Drives, ", ")
	}
	return text
}

func sandboxSnapshotCommands(in *cli.Input) []*cli.Command {
	o := new(sandboxSnapshotOptions)
	name := cli.Arg{Name: "NAME", Help: "name of the sandbox"}
	flags := func(more ...cli.Flag) []cli.Flag {
		return append(more, in.DataFlag(), in.TimeoutFlag("the control plane"))
	}
	at := cli.Flag{Name: "at", To: cli.StringVar(&o.at), Given: &o.atGiven, Value: "SNAPSHOT", NoEnv: true, Help: "name or ID of a snapshot"}
	drives := cli.Flag{Name: "drives", To: cli.BoolVar(&o.drives), NoEnv: true, Help: "include the mounted drives (default: they stay shared)"}
	env := cli.Flag{Name: "env", Short: "e", To: cli.PairsVar(&o.env, "NAME=VALUE"), Value: "NAME=VALUE", NoEnv: true, Help: "set an environment variable (repeatable)"}
	return []*cli.Command{
		{
			Name: "sandbox snapshot", Run: o.runSnapshot, Summary: "save the state of a sandbox and its volumes",
			Help: "The sandbox pauses meanwhile. Only a virtual machine's snapshot includes memory and processes.",
			Args: []cli.Arg{name, {Name: "SNAPSHOT", Optional: true, Help: "name of the new snapshot (default: its ID)"}}, Flags: flags(drives),
			Examples: []cli.Example{{Line: "agentdrive sandbox snapshot s1 installed"}},
		},
		{
			Name: "sandbox snapshots", Run: runSandboxSnapshots, Summary: "list snapshots of sandboxes", Flags: flags(),
			Args: []cli.Arg{{Name: "NAME", Optional: true, Help: "only those of this sandbox, which may have been deleted"}},
		},
		{
			Name: "sandbox fork", Run: o.runFork, Summary: "create a sandbox with the state of another",
			Help: "Forks of volumes and drives are named SOURCE-NEW. A snapshot can be forked after its sandbox was deleted.",
			Args: []cli.Arg{name, {Name: "NEW", Help: "name of the new sandbox"}}, Flags: flags(at, drives, env),
			Examples: []cli.Example{{Line: "agentdrive sandbox fork s1 s2 --drives"}, {Line: "agentdrive sandbox fork s1@installed s3"}},
		},
		{
			Name: "sandbox restore", Run: o.runRestore, Summary: "return a sandbox and its volumes to a snapshot", Args: []cli.Arg{name},
			Flags: flags(at, cli.Flag{Name: "force", To: cli.BoolVar(&o.force), NoEnv: true, Help: "also replace files on drives that others have locked or open for writing"}),
			Help: "Later changes to the sandbox's own files are lost. Its volumes are rolled back, and so are whole drives, for all their users, " +
				"if the snapshot includes them. Each of those keeps its previous state in a snapshot before-restore-TIME. Later snapshots stay.",
			Examples: []cli.Example{{Line: "agentdrive sandbox restore s1 --at installed"}},
		},
		{Name: "sandbox archive", Run: archiveStep("archive", "ARCHIVED"), Summary: "save a sandbox in the cluster and stop it", Args: []cli.Arg{name}, Flags: flags()},
		{Name: "sandbox unarchive", Run: archiveStep("unarchive", "DEPLOYED"), Summary: "start an archived sandbox", Args: []cli.Arg{name}, Flags: flags()},
	}
}

// sandboxAt reads NAME@SNAPSHOT, or NAME and --at.
func (o *sandboxSnapshotOptions) sandboxAt(in *cli.Input) (name, snapshot string, err error) {
	if name, snapshot, err = cli.NameAt(in.Args[0], o.at, o.atGiven); err != nil {
		return name, snapshot, err
	}
	return name, snapshot, object.CheckName("sandbox", name)
}

func (o *sandboxSnapshotOptions) runSnapshot(ctx context.Context, a *cli.App, in *cli.Input) error {
	want := struct {
		Name   string `json:"name"`
		Drives bool   `json:"includeDrives"`
	}{strings.Join(in.Args[1:], ""), o.drives}
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		var got sandboxSnapshot
		if err := c.Call(ctx, http.MethodPost, "/sandboxes/"+url.PathEscape(in.Args[0])+"/snapshots", want, &got); err != nil {
			return err
		}
		return a.Result(got, "snapshot %s@%s created (%s)", got.Sandbox, got.Name, got.contents())
	})
}

// listSandboxSnapshots returns those of all sandboxes that had the name, or with "" all, oldest first.
func listSandboxSnapshots(ctx context.Context, c *plane.Client, name string) ([]sandboxSnapshot, error) {
	all := []sandboxSnapshot{}
	for cursor := ""; ; {
		var page struct {
			Data []sandboxSnapshot
			Meta struct{ NextCursor string }
		}
		err := c.Call(ctx, http.MethodGet, "/snapshots?limit=200&sort=createdAt:asc&cursor="+url.QueryEscape(cursor), nil, &page)
		for _, s := range page.Data {
			if name == "" || s.Sandbox == name {
				all = append(all, s)
			}
		}
		if cursor = page.Meta.NextCursor; cursor == "" || err != nil {
			return all, err
		}
	}
}

// sandboxSnapshotPath finds a snapshot in the API, even if its sandbox was deleted.
func sandboxSnapshotPath(ctx context.Context, c *plane.Client, name, snapshot string) (string, error) {
	all, err := listSandboxSnapshots(ctx, c, name)
	var ids []string
	for _, s := range all {
		if s.ID == snapshot || s.Name == snapshot {
			ids = append(ids, s.ID)
		}
	}
	switch hint := "list them with `agentdrive sandbox snapshots`"; {
	case err != nil:
		return "", err
	case len(ids) == 0:
		return "", errs.E("", errs.NotExist, fmt.Sprintf("sandbox %s has no snapshot %s", name, snapshot), nil).WithHint(hint)
	case len(ids) > 1:
		return "", cli.Usage("several sandboxes named %s had a snapshot %s; use its ID", name, snapshot).WithHint(hint)
	}
	return "/snapshots/" + ids[0], nil
}

func runSandboxSnapshots(ctx context.Context, a *cli.App, in *cli.Input) error {
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		name := strings.Join(in.Args, "")
		all, err := listSandboxSnapshots(ctx, c, name)
		if err == nil && len(all) == 0 && name != "" {
			err = c.Call(ctx, http.MethodGet, "/sandboxes/"+url.PathEscape(name), nil, nil)
		}
		if err != nil {
			return err
		}
		if a.JSON {
			return a.Result(map[string][]sandboxSnapshot{"snapshots": all}, "")
		}
		w := tabwriter.NewWriter(a.Stdout, 0, 8, 2, ' ', 0)
		fmt.Fprintln(w, "SNAPSHOT\tID\tSTATUS\tCREATED\tSIZE\tCONTENTS")
		for _, s := range all {
			fmt.Fprintf(w, "%s@%s\t%s\t%s\t%s\t%s\t%s\n", s.Sandbox, s.Name, s.ID, s.Status, s.CreatedAt, display.Size(s.Size), s.contents())
		}
		return w.Flush()
	})
}

func deleteSandboxSnapshot(ctx context.Context, c *plane.Client, version string) error {
	name, snapshot, _ := meta.SplitSnapshot(version)
	if err := errors.Join(object.CheckName("sandbox", name), meta.CheckSnapshotName(snapshot)); err != nil {
		return err
	}
	path, err := sandboxSnapshotPath(ctx, c, name, snapshot)
	if err != nil {
		return err
	}
	return c.Call(ctx, http.MethodDelete, path, nil, nil)
}

func (o *sandboxSnapshotOptions) runFork(ctx context.Context, a *cli.App, in *cli.Input) error {
	name, snapshot, err := o.sandboxAt(in)
	if err != nil {
		return err
	}
	want := struct {
		Target string              `json:"targetName"`
		Drives bool                `json:"includeDrives"`
		Envs   []workload.Variable `json:"envs,omitempty"`
	}{Target: in.Args[1], Drives: o.drives}
	for name, value := range o.env.AsMap() {
		want.Envs = append(want.Envs, workload.Variable{Name: name, Value: value})
	}
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) (err error) {
		path := "/sandboxes/" + name
		if snapshot != "" {
			if path, err = sandboxSnapshotPath(ctx, c, name, snapshot); err != nil {
				return err
			}
		}
		var got savedSandbox
		if err := c.Call(ctx, http.MethodPost, path+"/fork", want, &got); err != nil {
			return err
		}
		return a.Result(got, "sandbox %s forked from %s (%s)", got.Name, in.Args[0], got.contents())
	})
}

func (o *sandboxSnapshotOptions) runRestore(ctx context.Context, a *cli.App, in *cli.Input) error {
	name, snapshot, err := o.sandboxAt(in)
	if err != nil {
		return err
	}
	if snapshot == "" {
		return cli.Usage("--at is required").WithHint("list the snapshots with `agentdrive sandbox snapshots " + name + "`")
	}
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		var got struct {
			savedSandbox
			Undo string `json:"undoSnapshot,omitempty"`
		}
		route := "/sandboxes/" + name + "/snapshots/" + snapshot + "/restore"
		if o.force {
			route += "?force=true"
		}
		if err := c.Call(ctx, http.MethodPost, route, nil, &got); err != nil {
			return err
		}
		undo := ""
		if got.Undo != "" {
			undo = "\neach volume and drive that was rolled back keeps its previous state in its snapshot " + got.Undo
		}
		return a.Result(got, "sandbox %s restored to %s (%s)%s", name, snapshot, got.contents(), undo)
	})
}

// archiveStep returns the command that posts to a route and waits for a status.
func archiveStep(route, status string) func(context.Context, *cli.App, *cli.Input) error {
	return func(ctx context.Context, a *cli.App, in *cli.Input) error {
		return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
			var got struct {
				workload.Resource
				Archive *savedSandbox
				Events  []object.Event
			}
			path := "/sandboxes/" + url.PathEscape(in.Args[0])
			err := c.Call(ctx, http.MethodPost, path+"/"+route, nil, &got)
			for err == nil && strings.HasSuffix(got.Status, "ARCHIVING") {
				_ = retry.Sleep(ctx, time.Second) // the call reports the end of ctx
				got.Archive = nil
				err = c.Call(ctx, http.MethodGet, path, nil, &got)
			}
			switch {
			case err != nil:
				return err
			case got.Status != status:
				why := "sandbox " + in.Args[0] + " is " + got.Status
				if n := len(got.Events); n > 0 {
					why += ": " + got.Events[n-1].Message
				}
				return errs.E("", errs.Other, why, nil)
			case got.Archive != nil:
				return a.Result(got.Info(), "sandbox %s archived (%s)", in.Args[0], got.Archive.contents())
			}
			return a.Result(got.Info(), "sandbox %s unarchived", in.Args[0])
		})
	}
}
