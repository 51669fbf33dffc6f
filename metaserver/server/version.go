package server

import (
	"context"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// upgrader raises the cluster version.
type upgrader struct {
	cfg      *Config
	dir      *dataDir
	replicas *replicaSet
	router   *router
}

// errOldCluster completes a sentence such as "a restore needs".
func errOldCluster(needs string, version meta.ClusterVersion) error {
	return errs.E("", errs.Version, fmt.Sprintf("%s cluster version %d", needs, version), nil).WithHint("upgrade and start all metadata servers")
}

// raise commits the newest version that all metadata servers support. It
// does nothing while one of them is unreachable.
//
// Every server marks its directory before the entry is proposed: the first
// release skips entries that it cannot decode, so it must not start on a log that
// may hold one. No directory is marked until all servers have been upgraded, which
// leaves a partial upgrade reversible.
func (u *upgrader) raise(ctx context.Context, h *host) error {
	current, target := h.clusterVersion(), u.cfg.MaxClusterVersion
	if current >= target {
		return nil
	}
	probe, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	peers := u.replicas.metaServers()
	if len(peers) == 0 {
		return nil
	}
	for _, p := range peers {
		var hello meta.HelloReply
		if err := u.router.callAt(probe, p.Address, meta.CallHello, &meta.Empty{}, &hello); maintenance.Away(err) {
			return nil
		} else if err != nil {
			return err
		}
		if target = min(target, hello.MaxClusterVersion); target <= current {
			return nil
		}
	}
	if h.id == 0 {
		if target = min(target, u.lowestPlacedVersion(probe)); target <= current {
			return nil
		}
	}
	ctx, cancel = context.WithTimeout(ctx, callTimeout)
	defer cancel()
	for _, p := range peers {
		if err := u.router.callAt(ctx, p.Address, meta.CallPrepareVersion, &meta.PrepareVersionCall{Version: target}, &meta.Empty{}); err != nil {
			return err
		}
	}
	if _, err := h.submit(ctx, &state.RaiseVersion{Version: target}); err != nil {
		return err
	}
	u.cfg.Log.Info("raised the cluster version", "group", h.id, "from", current, "to", target)
	return nil
}

// tryRaise spares the first drive of a new cluster the wait for the next maintenance pass.
func (u *upgrader) tryRaise(ctx context.Context, h *host) {
	if err := u.raise(ctx, h); err != nil {
		u.cfg.Log.Debug("cannot raise the cluster version yet", "group", h.id, "err", err)
	}
}

// lowestPlacedVersion asks the drive groups of a layout for their versions. Group 0 is raised
// last, because it speaks for the groups that a server does not hold.
func (u *upgrader) lowestPlacedVersion(ctx context.Context) meta.ClusterVersion {
	lowest, l := meta.MaxClusterVersion, u.replicas.layout()
	for group := uint32(1); l != nil && int(group) <= len(l.Groups) && lowest > meta.GateGroupLayout; group++ {
		members, _ := u.router.members(ctx, group) // status reports it
		lowest = min(lowest, max(members.Version, meta.GateGroupLayout))
	}
	return lowest
}

func (u *upgrader) prepare(_ context.Context, q *meta.PrepareVersionCall) (*meta.Empty, error) {
	if q.Version > u.cfg.MaxClusterVersion {
		return nil, errs.E("cluster.version", errs.Version,
			fmt.Sprintf("metadata server %d supports cluster version %d, not %d", u.cfg.ID, u.cfg.MaxClusterVersion, q.Version), nil).
			WithHint("upgrade this server")
	}
	return &meta.Empty{}, u.dir.markVersion(q.Version)
}
