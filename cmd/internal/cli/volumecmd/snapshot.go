//go:build linux

package volumecmd

import (
	"context"
	"fmt"
	"text/tabwriter"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/catalog"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/volumes"
)

var consistencyText = map[volumes.Consistency]string{
	volumes.TakenDetached: "taken while detached",
	volumes.TakenFrozen:   "taken with the filesystem frozen",
	volumes.TakenLive:     "as after a power cut: it has all flushed writes",
}

func runVolumeSnapshot(ctx context.Context, a *cli.App, in *cli.Input) error {
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		s, err := c.Snapshot(ctx, volumeRef(in), in.Args[1])
		if err != nil {
			return err
		}
		return a.Result(s, "snapshot %s@%s created (%s)", in.Args[0], s.Name, consistencyText[s.Consistency])
	})
}

func runVolumeSnapshots(ctx context.Context, a *cli.App, in *cli.Input) error {
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		v, err := c.Get(ctx, volumeRef(in))
		if err != nil {
			return err
		}
		space, err := c.Space(ctx, v)
		if err != nil {
			return err
		}
		list := space.Snapshots
		if a.JSON {
			return a.Result(map[string][]volumes.Snapshot{"snapshots": list}, "")
		}
		w := tabwriter.NewWriter(a.Stdout, 0, 8, 2, ' ', 0)
		fmt.Fprintln(w, "SNAPSHOT\tCREATED\tSIZE\tUSED\tCONSISTENCY\tDELETING IT FREES")
		for _, s := range list {
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", s.Name, s.Created.Format(time.RFC3339), display.Size(s.Size), display.Size(s.Used), s.Consistency, display.SizeIfKnown(s.Frees))
		}
		return w.Flush()
	})
}

// volumeAt reads NAME@SNAPSHOT, or NAME and --at.
func (o *volumeOptions) volumeAt(in *cli.Input) (volumes.Ref, string, error) {
	name, snapshot, err := cli.NameAt(in.Args[0], o.at, o.atGiven)
	return volumes.Ref{Workspace: in.Workspace, Name: name}, snapshot, err
}

func (o *volumeOptions) runVolumeFork(ctx context.Context, a *cli.App, in *cli.Input) error {
	from, at, err := o.volumeAt(in)
	if err != nil {
		return err
	}
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		v, kind, err := c.Fork(ctx, from, volumes.Ref{Workspace: in.Workspace, Name: in.Args[1]}, volumes.ForkOptions{At: at})
		if err != nil {
			return err
		}
		shown, err := describeVolumes(ctx, in, c, v)
		if err != nil {
			return err
		}
		shown[0].Consistency = kind
		return a.Result(shown[0], "volume %s forked from %s (%s)", v.Name, volumes.Ancestor{Ref: from, Snapshot: at}, consistencyText[kind])
	})
}

func (o *volumeOptions) runVolumeRollback(ctx context.Context, a *cli.App, in *cli.Input) error {
	ref, at, err := o.volumeAt(in)
	if err != nil {
		return err
	}
	if at == "" {
		return cli.Usage("--at is required").WithHint("list the snapshots with `agentdrive volume snapshots " + ref.Name + "`")
	}
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		if _, err := c.Rollback(ctx, ref, at); err != nil {
			return err
		}
		return a.Result(map[string]string{"volume": ref.Name, "snapshot": at}, "volume %s rolled back to %s", ref.Name, at)
	})
}
