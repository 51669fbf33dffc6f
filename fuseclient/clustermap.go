package fuseclient

import (
	"context"
	"slices"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/members"
)

// retireDelay lets writes that are in flight finish under their placement epoch.
const retireDelay = 2 * time.Second

// clusterMap is the newest cluster map that a link knows. Safe for concurrent use.
type clusterMap struct {
	mu      sync.Mutex // guards the fields below
	view    *meta.MapReply
	epoch   context.Context // ends retireDelay after view's placement epoch does
	retire  context.CancelFunc
	holders map[placementGroup][]chunk.ServerID // by view
}

type placementGroup struct {
	pg    uint32
	epoch uint64
}

// current returns the map, and a context that ends when writes under its
// placement epoch should start over.
func (c *clusterMap) current() (*meta.MapReply, context.Context) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.view, c.epoch
}

// update installs a newer map, and passes the chunk servers' addresses to
// servers.
func (c *clusterMap) update(m *meta.MapReply, servers *members.Registry) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.view
	if old != nil && m.Version < old.Version {
		return nil
	}
	c.view, c.holders = m, map[placementGroup][]chunk.ServerID{}
	if old != nil && m.Version == old.Version {
		return nil
	}
	if old == nil || old.Epoch() != m.Epoch() {
		if old != nil {
			time.AfterFunc(retireDelay, c.retire)
		}
		c.epoch, c.retire = context.WithCancel(context.Background())
	}
	addrs := map[chunk.ServerID]string{}
	for _, s := range m.ChunkServers {
		addrs[s.ID] = s.Address
	}
	return servers.Set(addrs)
}

// sources is replicas under the current map. It remembers the usual result, because placing a block ranks all
// servers. The caller must not change the list.
func (c *clusterMap) sources(b *meta.BlockRef, moved bool) []chunk.ServerID {
	c.mu.Lock()
	defer c.mu.Unlock()
	group := placementGroup{b.PG, b.Epoch}
	if c.holders[group] == nil {
		c.holders[group] = c.view.Holders(b.PG, b.Epoch)
	}
	if holders := c.holders[group]; len(holders) > 0 && len(b.Missing) == 0 && !moved {
		return holders
	}
	return replicas(c.view, b, moved)
}

// replicas lists the servers to read a block from. With moved, or if all that have it
// were removed, others follow: those known to lack it, because they may have been repaired
// since, and those of later placement epochs. Nobody has checked their copies.
func replicas(m *meta.MapReply, b *meta.BlockRef, moved bool) []chunk.ServerID {
	var have, lack []chunk.ServerID
	for _, id := range m.Holders(b.PG, b.Epoch) {
		if slices.Contains(b.Missing, id) {
			lack = append(lack, id)
		} else {
			have = append(have, id)
		}
	}
	if !moved && len(have) > 0 {
		return have
	}
	all := append(have, lack...)
	if b.Cold() || m.Pruned(b.Epoch) || b.Epoch > m.Epoch() { // any server can relay it, or may have it
		for _, s := range m.ChunkServers {
			if !slices.Contains(all, s.ID) {
				all = append(all, s.ID)
			}
		}
	}
	for epoch := m.Epoch(); epoch > b.Epoch; epoch-- {
		for _, id := range m.Holders(b.PG, epoch) {
			if !slices.Contains(all, id) {
				all = append(all, id)
			}
		}
	}
	return all
}
