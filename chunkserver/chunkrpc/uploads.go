package chunkrpc

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/wire"
)

// Uploads is a gRPC method that servers up to release 5fe0fb56 lack: UploadsRequest -> ListReply.
const Uploads = "Uploads"

// UploadsRequest replaces the pauses of the grant's group.
type UploadsRequest struct {
	Grant  chunk.Grant
	Pauses []chunk.Pause
}

// Wire codes the fields in order.
func (r *UploadsRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	wire.List(c, &r.Pauses, func(c *wire.Coder, p *chunk.Pause) {
		c.U64(&p.Drive)
		c.U64(&p.First)
		c.U64(&p.Last)
	})
}
