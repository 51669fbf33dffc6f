package roles

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/members"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	metaserver "agentdrive/metaserver/server"
	"agentdrive/metaserver/state"
)

// joinRecord is join.json, in the directory of a metadata server that was started
// with --join.
type joinRecord struct {
	Groups int  `json:"groups"`
	Done   bool `json:"done"` // it is a voter of every group
	// Via has servers to join through besides --peers, which a recovery may have dropped.
	Via []string `json:"via,omitempty"`
}

func joinFile(c *cluster.ServerConfig) string { return filepath.Join(c.Data, "join.json") }

func (r joinRecord) save(c *cluster.ServerConfig) error {
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return atomicfile.Write(joinFile(c), append(b, '\n'))
}

// peerMemory has the other servers in --peers. A metadata server needs it only until it has joined, because Raft then has the members.
func peerMemory(c *cluster.ServerConfig, key *trust.Key) members.Memory {
	m := members.Memory{Data: c.Data, Key: key}
	for _, p := range c.Peers {
		if p.Address != c.Address() || c.Role == cluster.Chunkserver {
			m.Configured = append(m.Configured, p.Address)
		}
	}
	return m
}

func peerClient(c *cluster.ServerConfig, key *trust.Key) (*metaclient.Client, error) {
	return metaclient.New(metaclient.Config{Servers: peerMemory(c, key).Configured, Network: rpc.TCP{}, Key: key})
}

// claimMetaDir claims a metadata server's directory, completes c from it or from
// the cluster, and returns how the server becomes a member.
func claimMetaDir(ctx context.Context, c *cluster.ServerConfig, log *slog.Logger) (metaserver.JoinState, error) {
	// Another server's directory has no groups either, and must not pass for an empty one.
	if err := checkOwnDirectory(*c); err != nil {
		return 0, err
	}
	_, err := os.Stat(filepath.Join(c.Data, "group-0"))
	empty := errors.Is(err, fs.ErrNotExist)
	b, err := os.ReadFile(joinFile(c))
	switch {
	case err == nil:
		var rec joinRecord
		if err := json.Unmarshal(b, &rec); err != nil || rec.Groups < 1 {
			return 0, errs.E("server.claim", errs.Corrupt, joinFile(c), err).WithHint("remove this server from the cluster, and join again with a new --id")
		}
		if rec.Done {
			c.Groups = max(c.Groups, rec.Groups)
			return metaserver.Joined, claimFromPeers(ctx, c, log)
		}
		c.Groups = rec.Groups
		for _, address := range rec.Via {
			c.Peers = append(slices.Clip(c.Peers), cluster.Peer{Address: address})
		}
		return metaserver.Joining, claimFromPeers(ctx, c, log)
	case !errors.Is(err, fs.ErrNotExist):
		return 0, errs.E("server.claim", errs.IO, "", err)
	case c.Join && empty:
		return metaserver.Joining, beginJoin(ctx, c, log)
	case c.Join: // a founder whose --peers have changed
		return metaserver.Joined, claimFromPeers(ctx, c, log)
	}
	named := c.Cluster != [16]byte{}
	if err := claim(c, func() ([16]byte, error) { return derivedCluster(c.Peers), nil }); err != nil {
		return 0, err
	}
	if !named {
		if err := samePeers(*c); err != nil {
			return 0, err
		}
	}
	if empty && len(c.Peers) > 1 {
		if err := checkFounders(ctx, c); !errors.Is(err, errDropped) {
			return metaserver.Founder, err
		}
		return metaserver.Joining, beginJoin(ctx, c, log)
	}
	return metaserver.Founder, nil
}

// peerMap fetches the cluster map from the other servers. With wait, it keeps trying.
func peerMap(ctx context.Context, c *cluster.ServerConfig, wait bool) (*meta.MapReply, error) {
	key, err := cluster.ServerKey(*c)
	if err != nil {
		return nil, err
	}
	mc, err := peerClient(c, key)
	if err != nil {
		return nil, err
	}
	defer mc.Close()
	if wait {
		return awaitMap(ctx, mc)
	}
	return mc.Map(ctx)
}

func claimFromPeers(ctx context.Context, c *cluster.ServerConfig, log *slog.Logger) error {
	return claim(c, func() ([16]byte, error) {
		defer obs.Waiting(log, "the metadata servers in --peers")()
		m, err := peerMap(ctx, c, true)
		if err != nil {
			return [16]byte{}, err
		}
		return metaclient.Cluster(m.Cluster)
	})
}

// beginJoin prepares an empty directory. The ID must be new: a former voter would
// come back without its votes.
func beginJoin(ctx context.Context, c *cluster.ServerConfig, log *slog.Logger) error {
	done := obs.Waiting(log, "the metadata servers in --peers")
	m, err := peerMap(ctx, c, true)
	done()
	if err != nil {
		return err
	}
	self := meta.ServerRef{Role: meta.MetaServer, ID: c.ID}
	if m.StateOf(self) == meta.ServerRemoved {
		return state.RemovedError(self)
	}
	if slices.ContainsFunc(m.MetaServers, func(s meta.ServerInfo) bool { return uint32(s.ID) == c.ID }) {
		return errs.E("server.join", errs.Exist, self.String()+" is already a member, and "+c.Data+" does not have its data", nil).WithHint(rejoinHint(c))
	}
	if err := claim(c, func() ([16]byte, error) { return metaclient.Cluster(m.Cluster) }); err != nil {
		return err
	}
	if err := peerMemory(c, nil).Save(m); err != nil {
		return err
	}
	c.Groups = m.Groups
	return joinRecord{Groups: m.Groups}.save(c)
}

func rejoinHint(c *cluster.ServerConfig) string {
	return fmt.Sprintf("to replace it, run `agentdrive server remove metaserver-%d`, "+
		"and start this server with --join, a new --id and an empty --data directory", c.ID)
}

// checkFounders refuses to refill a founder whose cluster has changed its members.
// The server would ask the wrong ones which term it may have voted in.
func checkFounders(ctx context.Context, c *cluster.ServerConfig) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	m, err := peerMap(ctx, c, false)
	if err != nil || m.Cluster != hexID(c.Cluster) {
		return nil // a new cluster
	}
	if dropped(c, m) {
		return errDropped
	}
	stranger := func(s meta.ServerInfo) bool {
		return !slices.ContainsFunc(c.Peers, func(p cluster.Peer) bool { return p.ID == uint32(s.ID) })
	}
	if len(m.MetaServers) == len(c.Peers) && !slices.ContainsFunc(m.MetaServers, stranger) {
		return nil
	}
	return errs.E("server.claim", errs.Mismatch,
		c.Data+" is empty, and the cluster's metadata servers are no longer those of --peers", nil).WithHint(rejoinHint(c))
}

// joinGroups has the leader of each group add this metadata server, group 0 first.
func joinGroups(ctx context.Context, c *cluster.ServerConfig, key *trust.Key, log *slog.Logger) error {
	mc, err := metaclient.New(metaclient.Config{Servers: peerMemory(c, key).Await(ctx, log), Network: rpc.TCP{}, Key: key})
	if err != nil {
		return err
	}
	defer mc.Close()
	if _, err := awaitMap(ctx, mc); err != nil { // learns all members
		return err
	}
	for group := range uint32(c.Groups + 1) {
		call := &meta.JoinCall{Group: group, Server: meta.ServerInfo{ID: chunk.ServerID(c.ID), Address: c.Address()}}
		warnAt := time.Now().Add(5 * time.Second)
		for {
			var reply meta.JoinReply
			err := mc.Leader(ctx, group, meta.CallJoin, call, &reply)
			if reply.Voter {
				break
			}
			if err != nil && !retryable(err) {
				return err
			}
			if time.Now().After(warnAt) {
				warnAt = time.Now().Add(time.Minute)
				log.Info("waiting to become a voter", "group", group, "err", err)
			}
			if err := retry.Sleep(ctx, pollPause); err != nil {
				return err
			}
		}
	}
	log.Info("joined the cluster")
	return joinRecord{Groups: c.Groups, Done: true}.save(c)
}

func retryable(err error) bool {
	return errs.Is(err, errs.Again) || errs.Is(err, errs.Unavailable) || errs.Is(err, errs.Timeout)
}

// pollPause is the pause between looks at a cluster that is not there yet.
const pollPause = 100 * time.Millisecond

// awaitMap waits until a metadata server knows the cluster's map.
func awaitMap(ctx context.Context, mc *metaclient.Client) (*meta.MapReply, error) {
	for {
		m, err := mc.Map(ctx)
		if err == nil || !errs.Is(err, errs.Unavailable) && !errs.Is(err, errs.Timeout) {
			return m, err
		}
		if retry.Sleep(ctx, pollPause) != nil {
			return nil, err
		}
	}
}

// awaitConfirmed waits until the cluster serves drives and records.
func awaitConfirmed(ctx context.Context, mc *metaclient.Client, log *slog.Logger) error {
	for first := true; ; first = false {
		m, err := awaitMap(ctx, mc)
		if err != nil || !m.Unconfirmed {
			return err
		} else if first {
			log.Warn("waiting for chunk servers", "err", m.CheckConfirmed(), "hint", meta.HintUnconfirmed)
		}
		if retry.Sleep(ctx, pollPause) != nil {
			return m.CheckConfirmed()
		}
	}
}

func hexID(id [16]byte) string { return hex.EncodeToString(id[:]) }
