package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/consensus"
	"agentdrive/replication/store"
)

// rebuildTimeout is how long a rebuild waits for the other servers to have a leader.
const rebuildTimeout = 20 * time.Second

// Rebuild gives each damaged replica of a stopped server the state of its group's
// leader, which it finds through others. It reports whether there was any.
func Rebuild(ctx context.Context, cfg Config, others []string) (rebuilt bool, err error) {
	cfg.setDefaults()
	reserve := disk.NewReserve(cfg.Dir, store.WorkingSpace)
	if err := reserve.Ensure(); err != nil {
		return false, err
	}
	own, err := incarnation.Load(cfg.Dir)
	if err != nil {
		return false, err
	}
	for group := uint32(0); group <= max(cfg.Groups, meta.MaxGroups); group++ {
		dir := filepath.Join(cfg.Dir, groupDir(group))
		if _, err := os.Stat(dir); err != nil {
			continue
		}
		done, err := consensus.RebuildState(consensus.Config{
			Group: group, ID: cfg.ID, Dir: dir, Log: cfg.Log, Reserve: reserve,
		}, func(w io.Writer) (err error) {
			cfg.Log.Warn("the state of a group is damaged; fetching it from the leader", "group", group)
			cluster, err := snapshot.Connect(ctx, snapshot.Config{Servers: others, Network: cfg.Network, Key: cfg.Key, Timeout: rebuildTimeout})
			if err != nil {
				return err
			}
			defer func() { err = errors.Join(err, cluster.Close()) }()
			if id := cluster.Map().Cluster; id != fmt.Sprintf("%x", cfg.Cluster) {
				return errs.E("metaserver.rebuild", errs.Mismatch, "the peers belong to cluster "+id, nil)
			}
			if !own.IsZero() && own != cluster.Map().Formation {
				return incarnation.Mismatch(cfg.Dir, own, cluster.Map().Formation)
			}
			return snapshot.Export(ctx, cluster, group, w)
		})
		if err != nil {
			return rebuilt, fmt.Errorf("group %d: %w", group, err)
		}
		if done {
			rebuilt = true
			cfg.Log.Warn("replaced the damaged state of a group; check this host's disk and memory", "group", group, "kept", dir+"/state.damaged")
		}
	}
	return rebuilt, nil
}
