package roles

import (
	"context"
	"log/slog"
	"time"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	metaserver "agentdrive/metaserver/server"
)

// rebuildInterval is how long a server must run between two rebuilds. Damage that
// returns sooner ends the process, so that somebody looks at the host.
const rebuildInterval = 10 * time.Minute

// selfHealingMetaserver runs a metadata server, and starts it again with the state
// of the others when its own is damaged.
func (r Runner) selfHealingMetaserver(ctx context.Context, c cluster.ServerConfig, log *slog.Logger) error {
	for rebuiltAt := (time.Time{}); ; rebuiltAt = time.Now() {
		damage := r.recoveringMetaserver(ctx, c, log)
		if !errs.Is(damage, errs.Corrupt) || ctx.Err() != nil || time.Since(rebuiltAt) < rebuildInterval {
			return damage
		}
		rebuilt, err := rebuild(ctx, c, log)
		if err != nil {
			log.Error("cannot rebuild the damaged state", "err", err)
		}
		if err != nil || !rebuilt {
			return damage
		}
	}
}

func rebuild(ctx context.Context, c cluster.ServerConfig, log *slog.Logger) (bool, error) {
	var others []string
	for _, p := range c.Peers {
		if p.ID != c.ID && p.Address != c.Listen {
			others = append(others, p.Address)
		}
	}
	if len(others) == 0 {
		return false, nil
	}
	if _, err := claimMetaDir(ctx, &c, log); err != nil {
		return false, err
	}
	key, err := cluster.ServerKey(c)
	if err != nil {
		return false, err
	}
	return metaserver.Rebuild(ctx, metaserver.Config{
		ID: c.ID, Cluster: c.Cluster, Key: key, Dir: c.Data, Groups: uint32(max(c.Groups, 1)), Network: rpc.TCP{}, Log: log,
	}, others)
}
