package core

import "agentdrive/metaserver/meta"

// GetSpace is a request like meta.StatFS, for the code that stores blocks. Its result is never cached. It
// waits neither for the log nor for a shutdown, because both may be waiting for those blocks.
type GetSpace struct{}

// getSpace counts as progress of the recalls. Otherwise a block that waits for garbage could cost the mount its session.
func (c *Client) getSpace(r *request) {
	c.leases.progress++
	r.op = &op{body: &meta.StatFS{}, req: r.id, done: func(res meta.Result, err error) { c.answer(r, res, err) }}
	c.ops.submit(r.op)
}
