package fuseclient

import (
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/blockbuf"
)

// growthStep is how much a session's memory grows between two calls of the function of OnGrowth.
const growthStep = 256 << 10

// memoryWatch reports the growth of a session. Guarded by the runner's mu.
type memoryWatch struct {
	maxDirty int    // of the Config
	onGrowth func() // may be nil
	reported int
	requests uint64 // of the kernel
}

func (w *memoryWatch) observe(m core.Memory) {
	if total := m.Cache + m.Writes; w.onGrowth != nil && total > w.reported+growthStep {
		w.reported = total
		w.onGrowth()
	}
}

// OnGrowth has fn called whenever the session holds clearly more than Memory last returned.
// fn must not block or use the Client.
func (c *Client) OnGrowth(fn func()) {
	c.run.mu.Lock()
	defer c.run.mu.Unlock()
	c.run.memory.onGrowth = fn
}

// Memory estimates what the session holds, and counts the kernel's requests so far. Those that shared
// pages make for other mounts are no sign that this mount is in use.
func (c *Client) Memory() (held core.Memory, requests uint64) {
	r := c.run
	r.mu.Lock()
	defer r.mu.Unlock()
	held = r.core.Memory()
	r.memory.reported = held.Cache + held.Writes
	return held, r.memory.requests
}

// LimitMemory makes the session evict its caches, and its writes wait, beyond a limit.
// An inherited session must have been taken over.
func (c *Client) LimitMemory(limit core.Memory) {
	r := c.run
	r.mu.Lock()
	defer r.mu.Unlock()
	dirty := min(limit.Writes, r.memory.maxDirty)
	r.buffers.Limit = (dirty + min(dirty, streamWindow)) / blockbuf.Size
	r.stepLocked(core.LimitMemory(limit))
}

// DropCaches releases the leases that nothing relies on, with all that is cached under them.
// It returns false if that has to wait for the servers.
func (c *Client) DropCaches() bool {
	r := c.run
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stepLocked(core.DropCaches{})
	return r.state.State != core.StateConnecting
}
