package roles

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/metaclient"
	"agentdrive/replication/blockrelay"
)

func newRelay(self chunk.ServerID, key *trust.Key, mc *metaclient.Client, log *slog.Logger) *blockrelay.Server {
	withoutKey := rpc.Secured{Network: rpc.TCP{}, Server: key.Public()}
	return blockrelay.NewServer(blockrelay.ServerConfig{Self: self, Key: key, Dial: withoutKey.Dial, Addresses: (&chunkAddresses{mc: mc}).get, Log: log})
}

// chunkAddresses caches the addresses of the chunk servers for the relay.
type chunkAddresses struct {
	mc *metaclient.Client

	mu      sync.Mutex // guards the fields below; held while the map is fetched
	byID    map[chunk.ServerID]string
	version uint64
	fetched time.Time
}

// get implements blockrelay.ServerConfig.Addresses.
func (a *chunkAddresses) get(ctx context.Context, version uint64) (map[chunk.ServerID]string, uint64) {
	const timeout, pause = time.Second, 100 * time.Millisecond // clients choose the version
	a.mu.Lock()
	defer a.mu.Unlock()
	if version <= a.version || time.Since(a.fetched) < pause {
		return a.byID, a.version
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	if m, err := a.mc.Map(ctx); err == nil {
		a.byID, a.version = map[chunk.ServerID]string{}, m.Version
		for _, s := range m.ChunkServers {
			a.byID[s.ID] = s.Address
		}
	}
	a.fetched = time.Now()
	return a.byID, a.version
}
