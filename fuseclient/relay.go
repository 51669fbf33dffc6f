package fuseclient

import (
	"context"
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/core"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/blockio"
	"agentdrive/replication/blockrelay"
)

// proxiedNetwork is an rpc.Network that reaches all servers through one address.
type proxiedNetwork interface{ ProxyAddress() string }

// TunnelNetwork is an rpc.Network over a link that may be slow and long, such as a home connection.
type TunnelNetwork interface {
	ProxyAddress() string
	// Received counts the bytes that have arrived from a server.
	Received(address string) uint64
	// Disconnect closes the connections to some servers.
	Disconnect(addresses []string)
}

const (
	// A guest reads from the members themselves, which saves a hop. After a read that took slowRead, it uses
	// the relay for slowMemory, because hedged reads would cross the link several times.
	slowRead   = 500 * time.Millisecond
	slowMemory = time.Minute
)

// relay is the way of blocks through a proxy or a tunnel.
type relay struct {
	*blockrelay.Client               // nil without a proxy
	tunnel             TunnelNetwork // or nil
	slowUntil          atomic.Int64  // Unix seconds
}

func (d *dataPath) startRelay(cfg LinkConfig, reports blockio.Reports) (err error) {
	if _, proxied := cfg.Network.(proxiedNetwork); !proxied {
		return nil
	}
	d.relay.tunnel, _ = cfg.Network.(TunnelNetwork)
	d.relay.Client, err = blockrelay.NewClient(blockrelay.ClientConfig{
		Dial: rpc.Secured{Network: cfg.Network, Server: cfg.Server}.Dial, Reports: reports,
		Servers: func() (addresses []string, _ uint64) {
			m := d.currentMap()
			for _, s := range m.ChunkServers {
				addresses = append(addresses, s.Address)
			}
			return addresses, m.Version
		},
	})
	if err == nil && d.relaysAll() {
		d.relay.Connect()
	}
	return err
}

func (d *dataPath) relaysWrites() bool {
	return d.relay.Client != nil && d.currentMap().ClusterVersion >= meta.GateBlockRelay && d.relay.Supported()
}

func (d *dataPath) relaysAll() bool { return d.relay.tunnel != nil && d.relaysWrites() }

func (d *dataPath) chooseReader(cold, maybeDeleted bool) blockio.ReadFunc {
	read := d.readers.Choose(cold, maybeDeleted)
	if !d.relaysWrites() {
		return read
	}
	if d.relaysAll() || time.Now().Unix() < d.relay.slowUntil.Load() {
		read = d.relay.Choose(cold, maybeDeleted)
	}
	if cold { // its time is that of the bucket
		return read
	}
	return func(ctx context.Context, g chunk.Grant, members []chunk.ServerID, id chunk.BlockID, off uint32, dst []byte) error {
		defer time.AfterFunc(slowRead, func() { d.relay.slowUntil.Store(time.Now().Add(slowMemory).Unix()) }).Stop()
		return read(ctx, g, members, id, off, dst)
	}
}

// deadTunnelSeconds is shorter than any silence for which the core abandons an established stream.
const deadTunnelSeconds = 3

// watchTunnel reports the progress of a stream until ctx ends. After a silent stream, the next gets new connections:
// the old ones are dead if a laptop has changed networks, and gRPC's pings would notice only after the session has expired.
func (r *runner) watchTunnel(ctx context.Context, stream uint64, server string) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for received, silent := r.data.relay.tunnel.Received(server), 0; ; {
		select {
		case <-ticker.C:
			silent++
		case <-ctx.Done():
			if silent >= deadTunnelSeconds {
				r.data.relay.tunnel.Disconnect(r.client.Servers())
			}
			return
		}
		if now := r.data.relay.tunnel.Received(server); now != received {
			received, silent = now, 0
			r.step(core.StreamProgress{Stream: stream})
		}
	}
}
