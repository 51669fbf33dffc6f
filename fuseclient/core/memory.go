package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// Estimates in bytes.
const (
	nodeCost = 500 // with its entry, name and proof
	pinCost  = 330 // with the adapter's records of an inode that the kernel has
)

// minNodes keeps a mount usable under any limit.
const minNodes = 1024

// Memory is what a client holds, or may hold, in bytes.
type Memory struct {
	Cache  int // metadata and extent maps
	Writes int // buffered data
}

// LimitMemory bounds a client further than its Config does. It replaces the previous LimitMemory.
type LimitMemory Memory

// DropCaches releases every lease that nothing relies on. It does nothing unless the session is ready.
type DropCaches struct{}

// Prune asks the kernel to forget those of the inodes that no process uses. There is no answer.
type Prune struct{ Inos []meta.Ino }

func (LimitMemory) event() {}
func (DropCaches) event()  {}
func (Prune) effect()      {}

// Memory estimates what the client holds. Unlike Stats, it takes constant time.
func (c *Client) Memory() Memory {
	return Memory{Cache: c.leases.table.Len()*nodeCost + c.pins.table.Len()*pinCost + c.reads.maps.Bytes(), Writes: c.wb.buf.total}
}

// maxNodes leaves the maps up to a third of the limit.
func (c *Client) maxNodes() int {
	bytes := c.limit.Cache - min(c.reads.maps.Bytes(), c.limit.Cache/3)
	return min(c.cfg.MaxNodes, max(bytes/(nodeCost+pinCost), minNodes))
}

// maxMapBytes is the limit of the map cache. Maps contain the data of small files, and the prefetcher
// needs room for a whole node_modules, so the limit grows with Config.MaxNodes.
func (c *Client) maxMapBytes() int {
	const bytesPerFile, least = 512, 32 << 20
	left := max(c.limit.Cache-c.leases.table.Len()*(nodeCost+pinCost), c.limit.Cache/3)
	return min(max(c.cfg.MaxNodes*bytesPerFile, least), left)
}

// pruneEvicted also frees the pins of nodes that were evicted for lack of memory.
func (c *Client) pruneEvicted(nodes []*node) {
	if len(nodes) == 0 || c.maxNodes() == c.cfg.MaxNodes {
		return
	}
	inos := make([]meta.Ino, len(nodes))
	for i, n := range nodes {
		inos[i] = n.ino
	}
	c.emit(Prune{inos})
}

func (c *Client) dropCaches() {
	if c.ses.phase != phaseReady {
		return
	}
	unused := slices.DeleteFunc(c.leases.table.Values(), func(n *node) bool { return !c.leases.mayRelease(n) })
	for batch := range slices.Chunk(unused, releaseBatch) {
		c.leases.release(batch)
	}
	c.prefetch.history = nil
	c.emit(Prune{c.pins.table.Keys()})
}
