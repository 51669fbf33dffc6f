package snapshot

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/replication/members"
)

// Config says how to reach a cluster.
type Config struct {
	Servers []string
	Network rpc.Network
	Key     *trust.Key
	Timeout time.Duration // of one request, including its retries
}

// Cluster is an administrator's connection to the metadata and chunk servers.
type Cluster struct {
	Config
	Chunks *members.Registry

	id     [16]byte
	meta   *metaclient.Client
	latest atomic.Pointer[meta.MapReply]
}

// Connect connects to a cluster and reads its map.
func Connect(ctx context.Context, cfg Config) (*Cluster, error) {
	if cfg.Key == nil {
		return nil, errs.E("", errs.Refused, "this command requires the cluster key", nil).WithHint("pass the key file with --key")
	}
	client, err := metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key})
	if err != nil {
		return nil, err
	}
	c := &Cluster{Config: cfg, meta: client, Chunks: members.New(rpc.Secured{Network: cfg.Network, Server: cfg.Key.Public()}.Dial)}
	first, cancel := context.WithTimeout(ctx, cfg.Timeout)
	defer cancel()
	m, err := client.Map(first) // fails at once if no server runs, and learns their addresses
	if err == nil {
		c.id, err = metaclient.Cluster(m.Cluster)
	}
	if err == nil {
		err = c.RefreshMap(ctx)
	}
	if err == nil {
		err = c.Map().CheckConfirmed()
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// Close closes all connections.
func (c *Cluster) Close() error { return errors.Join(c.meta.Close(), c.Chunks.Close()) }

// Call calls the leader of a group.
func (c *Cluster) Call(ctx context.Context, group uint32, method string, call, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	err := c.meta.Leader(ctx, group, method, call, reply)
	if errs.Is(err, errs.Unsupported) {
		return errs.E("", errs.Version, "the metadata servers are too old for this command", err).WithHint("upgrade them first")
	}
	return err
}

// Map returns the cluster map as of the last refresh.
func (c *Cluster) Map() *meta.MapReply { return c.latest.Load() }

// RefreshMap reads the current cluster map.
func (c *Cluster) RefreshMap(ctx context.Context) error {
	m := new(meta.MapReply)
	if err := c.Call(ctx, 0, meta.CallMap, &meta.MapCall{Fresh: true}, m); err != nil {
		return err
	}
	addresses := map[chunk.ServerID]string{}
	for _, s := range m.ChunkServers {
		addresses[s.ID] = s.Address
	}
	err := c.Chunks.Set(addresses)
	c.latest.Store(m)
	return err
}

// ChunkServers lists the chunk servers in the map.
func (c *Cluster) ChunkServers() (ids []chunk.ServerID) {
	for _, s := range c.Map().ChunkServers {
		ids = append(ids, s.ID)
	}
	return ids
}

// Grant returns a short-lived grant for all blocks.
func (c *Cluster) Grant(rights uint8) chunk.Grant { return c.GroupGrant(0, rights) }

// GroupGrant is Grant for a caller that also reads the cold blocks of a group.
func (c *Cluster) GroupGrant(group uint32, rights uint8) chunk.Grant {
	g := chunk.Grant{Cluster: c.id, Owner: chunk.Owner{Group: group}, Rights: rights, Expires: time.Now().Add(c.Timeout + 10*time.Minute).Unix()}
	g.SetFormation(c.Map().Formation)
	g.Sign(c.Key)
	return g
}

// AtChunkServer makes one request of a chunk server, within the timeout.
func (c *Cluster) AtChunkServer(ctx context.Context, id chunk.ServerID, request func(context.Context, *chunkclient.Client) error) error {
	client, err := c.Chunks.Client(id)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	return request(ctx, client)
}
