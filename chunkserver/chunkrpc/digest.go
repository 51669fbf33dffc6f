package chunkrpc

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/wire"
)

// Digests is a gRPC method that servers up to release 5fe0fb56 lack: DigestsRequest -> DigestsReply.
const Digests = "Digests"

// DigestsRequest asks for the digests of a server's own copies.
type DigestsRequest struct {
	Grant chunk.Grant
	Key   chunk.DigestKey
	IDs   []chunk.BlockID
}

// Wire codes the fields in order.
func (r *DigestsRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	c.Fixed(r.Key[:])
	codeIDs(c, &r.IDs)
}

// DigestsReply answers in the order of the request.
type DigestsReply struct{ Digests []chunk.Digest }

// Wire codes the list.
func (r *DigestsReply) Wire(c *wire.Coder) {
	wire.List(c, &r.Digests, func(c *wire.Coder, d *chunk.Digest) {
		codeInfo(c, &d.Info)
		c.Fixed(d.Sum[:])
	})
}
