//go:build linux

// Package catalog connects a command to the volumes of a cluster, and to those that are attached to this host.
package catalog

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/roles"
	"agentdrive/internal/rpc"
	"agentdrive/volumes"
	"agentdrive/volumes/attach"
)

// Config returns the addresses and the key of the chosen cluster.
func Config(in *cli.Input) (cfg volumes.Config, err error) {
	cfg.Network, cfg.Log = rpc.TCP{}, slog.New(slog.DiscardHandler)
	if cfg.Servers, err = cli.Servers(in); err == nil {
		cfg.Key, err = cli.ClusterKey(in)
	}
	return cfg, err
}

// Open connects to the catalog of the chosen cluster.
func Open(in *cli.Input) (*volumes.Catalog, error) {
	cfg, err := Config(in)
	if err != nil {
		return nil, err
	}
	return volumes.NewCatalog(cfg)
}

// With runs f within --timeout.
func With(ctx context.Context, a *cli.App, in *cli.Input, f func(context.Context, *volumes.Catalog) error) error {
	c, err := Open(in)
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return a.Explain(in, f(ctx, c))
}

// Host returns the volume host of the data directory, which it creates.
func Host(in *cli.Input, c *volumes.Catalog) (*attach.Host, error) {
	d, err := cli.DataDir(in)
	if err != nil {
		return nil, err
	}
	list, err := cli.Servers(in)
	if err != nil {
		return nil, err
	}
	if err := d.Make(); err != nil {
		return nil, err
	}
	return roles.VolumeHost(d, c, list, cmp.Or(in.Key, d.KeyFile()))
}

// InspectLimit is how long a volume's daemon may take to answer.
const InspectLimit = 3 * time.Second

// Inspect improves the conditions of the volumes that are attached through d,
// and adds those that failed there and have another holder by now.
// It also updates the PIDs in mounts, since a session names the daemon that opened it, not its successor.
func Inspect(ctx context.Context, d cluster.Dir, held []volumes.Holding, mounts []admin.Mount) ([]volumes.Holding, error) {
	h, err := roles.VolumeHost(d, nil, nil, d.KeyFile())
	if err != nil {
		return nil, err
	}
	local, err := h.List()
	if err != nil {
		return held, nil // they are another user's; the servers know their conditions
	}
	ctx, cancel := context.WithTimeout(ctx, InspectLimit)
	defer cancel()
	found := make([]volumes.Condition, len(local))
	var wg sync.WaitGroup
	for i, a := range local {
		wg.Go(func() { found[i] = h.Inspect(ctx, a) })
	}
	wg.Wait()
	for i, a := range local {
		j := slices.IndexFunc(held, func(o volumes.Holding) bool { return o.Ref == a.Ref && o.Holder.Token == a.Token })
		switch {
		case j >= 0:
			held[j].Condition = held[j].Combine(found[i])
			if m := MountOf(mounts, held[j]); m != nil && a.Pid != 0 {
				m.Pid = a.Pid
			}
		case a.Pid != 0 && found[i].State == volumes.Failed:
			fenced := volumes.Holder{Name: a.Holder(), Host: thisHost()}
			held = append(held, volumes.Holding{Ref: a.Ref, Holder: fenced, Condition: found[i]})
		}
	}
	return held, nil
}

func thisHost() string {
	name, _ := os.Hostname() // only for display
	return name
}

// MountOf returns the volume's session, which is listed as a mount, or nil.
func MountOf(mounts []admin.Mount, h volumes.Holding) *admin.Mount {
	for i, m := range mounts {
		if h.Session != 0 && m.Session == uint64(h.Session) && m.Dir == "volume:"+h.Name {
			return &mounts[i]
		}
	}
	return nil
}
