package fuseclient

// Crash ends a client as the death of its process would.
func (c *Client) Crash() {
	c.run.mu.Lock()
	c.run.ended = true
	c.run.mu.Unlock()
	c.run.close()
	c.link.Close()
	c.link = nil
}
