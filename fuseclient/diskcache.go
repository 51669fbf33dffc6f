package fuseclient

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"strings"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/cache"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/diskcache"
	"agentdrive/internal/obs"
	"agentdrive/metaserver/meta"
)

// AutomaticCacheSize as DiskCache.Size uses the file at the size that it has, or creates one that
// fits the disk. There is then no cache if all servers are on this host.
const AutomaticCacheSize = diskcache.Automatic

// DiskCache configures the block cache on local disk. Processes that use the same
// file share its contents, and should agree on its size.
type DiskCache struct {
	Path    string
	Size    int64         // bytes, or AutomaticCacheSize; 0 disables the cache
	Metrics *obs.Registry // optional
	// KeepFree is the percentage of the disk below which a cache of AutomaticCacheSize is deleted. It leaves
	// 10 % or 10 GiB in any case.
	KeepFree int
}

// open returns nil if there is no cache.
func (c DiskCache) open(log *slog.Logger) (*diskcache.Cache, error) {
	if c.Size == 0 {
		return nil, nil
	}
	if c.Metrics == nil {
		c.Metrics = obs.NewRegistry()
	}
	return diskcache.Open(c.Path, c.Size, c.KeepFree, c.Metrics, log)
}

// serversOnHost reports whether all servers are on this host, so that a disk cache would only
// store their blocks twice. Through a proxy, the addresses are those that the proxy dials.
func (cfg *LinkConfig) serversOnHost(ctx context.Context, m *meta.MapReply) bool {
	addresses := slices.Clone(cfg.Servers)
	if proxy, ok := cfg.Network.(proxiedNetwork); ok {
		addresses = slices.Insert(addresses, 0, proxy.ProxyAddress())
	}
	for _, s := range m.ChunkServers {
		addresses = append(addresses, s.Address)
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return !slices.ContainsFunc(addresses, func(address string) bool { return !onHost(ctx, address) })
}

// onHost reports whether a server's address is one of this network namespace, or of the host of this virtual machine.
func onHost(ctx context.Context, address string) bool {
	if scheme, _, _ := strings.Cut(strings.ToLower(address), ":"); scheme == "unix" || scheme == "vsock" {
		return true
	}
	host, _, _ := net.SplitHostPort(address)
	ips, err := net.DefaultResolver.LookupIP(ctx, "ip", host)
	if err != nil {
		return false
	}
	if ips[0].IsLoopback() {
		return true
	}
	own, _ := net.InterfaceAddrs() // without them, the server counts as remote
	return slices.ContainsFunc(own, func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && slices.ContainsFunc(ips, network.IP.Equal)
	})
}

// diskKey names the block that g, with the block's proof, reads.
func (d *dataPath) diskKey(g chunk.Grant, b *meta.BlockRef) diskcache.Key {
	g.Proof = b.Proof
	return diskcache.Key{Cluster: d.cluster, Incarnation: d.currentMap().Formation, Drive: g.ClaimedWriter(), Block: b.ID}
}

// readFromDisk answers a short read from the disk cache, and reports whether it could. It goes
// past the cache in memory, which would load the whole page.
func (d *dataPath) readFromDisk(ctx context.Context, grants *blockGrants, p *core.Piece, dst []byte) bool {
	if d.disk == nil || len(dst) >= cache.PageSize {
		return false
	}
	g, err := grants.current(ctx)
	return err == nil && d.disk.Read(d.diskKey(g, p.Block), p.Block.Len, p.BlockOff, dst)
}
