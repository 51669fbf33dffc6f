package roles

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/internal/retry"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	metaserver "agentdrive/metaserver/server"
	"agentdrive/replication/consensus"
)

const probeTimeout = 2 * time.Second

// Recovery describes the outcome of Recover.
type Recovery struct {
	Survivor uint32   `json:"survivor"`
	Dropped  []uint32 `json:"dropped"`
}

// survivorConfig describes the metadata server whose directory is dir.
func survivorConfig(dir string) (metaserver.Config, error) {
	var id identity
	b, err := os.ReadFile(filepath.Join(dir, identityName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return metaserver.Config{}, errs.E("", errs.IO, "", err)
	}
	if json.Unmarshal(b, &id) != nil || id.Role != string(meta.MetaServer) {
		return metaserver.Config{}, errs.E("", errs.NotExist, dir+" is not the directory of a metadata server", nil).WithHint("give the one that contains group-0")
	}
	return metaserver.Config{ID: id.ID, Dir: dir, Log: slog.New(slog.DiscardHandler)}, nil
}

// PrepareRejoin makes the stopped metadata server in dir join its cluster again at the next
// start, and keep its drive groups. Unless it is confirmed, it only checks that this is possible.
func PrepareRejoin(dir string, confirmed bool) (Recovery, error) {
	cfg, err := survivorConfig(dir)
	if err != nil {
		return Recovery{}, err
	}
	return Recovery{Survivor: cfg.ID, Dropped: []uint32{}}, metaserver.SetAsideGroupZero(cfg, func() error {
		if !confirmed {
			return errs.E("", errs.Refused, fmt.Sprintf("metaserver-%d can set its replica of group 0 aside", cfg.ID), nil).
				WithHint("if group 0 was recovered on another server, add --force")
		}
		return os.RemoveAll(joinFile(&cluster.ServerConfig{Data: dir}))
	})
}

// Recover makes the stopped metadata server in dir the only member of the groups, or of all
// if none is named. Unless it is confirmed, it only checks that this is possible.
func Recover(ctx context.Context, dir string, groups []uint32, confirmed bool) (Recovery, error) {
	cfg, err := survivorConfig(dir)
	if err != nil {
		return Recovery{}, err
	}
	r := Recovery{Survivor: cfg.ID, Dropped: []uint32{}}
	err = metaserver.Recover(cfg, groups, func(others []consensus.Peer, logs []metaserver.LogEnd) error {
		for _, p := range others {
			if conn, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", p.Addr); err == nil {
				conn.Close()
				return errs.E("", errs.Refused, fmt.Sprintf("metaserver-%d still answers at %s", p.ID, p.Addr), nil).
					WithHint("if most servers have their data, start them instead of recovering; otherwise stop all metadata servers first")
			}
			r.Dropped = append(r.Dropped, p.ID)
		}
		if !confirmed && len(others) == 0 {
			return errAlone
		} else if !confirmed {
			text := fmt.Sprintf("metaserver-%d can continue without the servers %v, but changes that only they had are lost", cfg.ID, r.Dropped)
			for _, l := range logs {
				text += fmt.Sprintf("; group %d ends at term %d, index %d", l.Group, l.Term, l.Index)
			}
			return errs.E("", errs.Refused, text, nil).
				WithHint("if their directories are gone for good, add --force; of several survivors, choose the one with the highest term, and then index")
		}
		return ctx.Err()
	})
	if errors.Is(err, errAlone) {
		return r, nil
	}
	return r, err
}

var (
	errAlone     = errors.New("the server is the only member")
	errRecovered = errors.New("the server has done its part of a recovery, and must start again")
)

// applyRecovery returns errRecovered if it succeeds.
func applyRecovery(c *cluster.ServerConfig, q *meta.RecoverCall, log *slog.Logger) error {
	if len(q.SetAside) > 0 { // first, or the server could take itself for a founder
		if err := (joinRecord{Groups: max(c.Groups, q.Groups), Via: q.Via}).save(c); err != nil {
			return err
		}
	}
	if err := metaserver.ApplyRecovery(metaserver.Config{ID: c.ID, Dir: c.Data, Log: log}, q); err != nil {
		return err
	}
	return errRecovered
}

var errDropped = errors.New("the cluster was recovered without this server")

// dropped reports whether a former member is one no more, though it was not removed. Peers that
// have started without their disks are another cluster incarnation, and say nothing about this one.
func dropped(c *cluster.ServerConfig, m *meta.MapReply) bool {
	if own, err := incarnation.Load(c.Data); err != nil || own.Conflicts(m.Formation) {
		return false
	}
	isSelf := func(s meta.ServerInfo) bool { return uint32(s.ID) == c.ID }
	return m.Cluster == hexID(c.Cluster) && len(m.MetaServers) > 0 && !slices.ContainsFunc(m.MetaServers, isSelf) &&
		m.StateOf(meta.ServerRef{Role: meta.MetaServer, ID: c.ID}) != meta.ServerRemoved
}

// checkNotDropped asks each peer until it answers. It returns errDropped if
// the cluster has continued without this server, which would otherwise wait for ever or form
// a second cluster with its like.
func checkNotDropped(ctx context.Context, c *cluster.ServerConfig, key *trust.Key) error {
	if !slices.ContainsFunc(c.Peers, func(p cluster.Peer) bool { return p.Address != c.Address() }) {
		return nil
	}
	mc, err := peerClient(c, key)
	if err != nil {
		return err
	}
	defer mc.Close()
	ctx, settled := context.WithCancel(ctx)
	defer settled()
	var g errgroup.Group
	for _, address := range mc.Servers() {
		g.Go(func() error {
			backoff := retry.Backoff{Min: pollPause, Max: 5 * time.Second}
			for attempt := 0; ; attempt++ {
				var m meta.MapReply
				asking, cancel := context.WithTimeout(ctx, probeTimeout)
				err := mc.At(asking, address, meta.CallMap, &meta.MapCall{}, &m)
				if err == nil && dropped(c, &m) { // it may only lag
					m = meta.MapReply{}
					err = mc.At(asking, address, meta.CallMap, &meta.MapCall{Fresh: true}, &m)
				}
				cancel()
				if err == nil && dropped(c, &m) {
					settled()
					return errDropped
				} else if err == nil || backoff.Sleep(ctx, attempt) != nil {
					return nil
				}
			}
		})
	}
	return g.Wait()
}

// recoveringMetaserver runs a metadata server, and starts it again after each recovery.
func (r Runner) recoveringMetaserver(ctx context.Context, c cluster.ServerConfig, log *slog.Logger) error {
	for {
		if err := r.rejoiningMetaserver(ctx, c, log); !errors.Is(err, errRecovered) {
			return err
		}
	}
}

// rejoiningMetaserver runs a metadata server. One that a recovery has dropped joins
// again, unless it has data of its own.
func (r Runner) rejoiningMetaserver(ctx context.Context, c cluster.ServerConfig, log *slog.Logger) error {
	if err := r.metaserver(ctx, c, log); !errors.Is(err, errDropped) {
		return err
	}
	if !consensus.StartedEmpty(filepath.Join(c.Data, "group-0")) {
		return errs.E("server.claim", errs.Mismatch, c.Data+" is outdated", errDropped).
			WithHint("move it aside, and start the server on an empty directory; " +
				"if the cluster still needs its drive groups, run `agentdrive cluster recover DIR --rejoin` on it instead")
	}
	entries, err := os.ReadDir(c.Data)
	if err != nil {
		return err
	}
	aside, err := os.MkdirTemp(c.Data, "before-recovery-")
	for _, e := range slices.Backward(entries) { // group 0 last, so that a crash leads here again
		if isGroup, _ := filepath.Match("group-*", e.Name()); isGroup && err == nil {
			err = os.Rename(filepath.Join(c.Data, e.Name()), filepath.Join(aside, e.Name()))
		}
	}
	if err != nil {
		return err
	}
	log.Info("the cluster was recovered without this server; joining it again", "unused", aside)
	return r.metaserver(ctx, c, log)
}
