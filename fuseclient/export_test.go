package fuseclient

import "bytes"

// Crash ends a client as the death of its process would.
func (c *Client) Crash() {
	c.run.mu.Lock()
	c.run.ended = true
	c.run.mu.Unlock()
	c.run.close()
	c.link.Close()
	c.link = nil
}

// PoisonFreedBuffers makes a use of freed memory visible. A client that has ended leaves its memory to its successor.
func (c *Client) PoisonFreedBuffers() {
	c.run.mu.Lock()
	defer c.run.mu.Unlock()
	c.run.buffers.OnFree = func(b []byte) {
		if !c.run.ended {
			copy(b, bytes.Repeat([]byte{0xdb}, len(b)))
		}
	}
}

// Buffers returns the number of write buffers in use.
func (c *Client) Buffers() int {
	c.run.mu.Lock()
	defer c.run.mu.Unlock()
	return c.run.buffers.InUse()
}
