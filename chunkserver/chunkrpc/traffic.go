package chunkrpc

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/wire"
)

// Traffic is a gRPC method that servers up to release da1075a lack: TrafficRequest -> TrafficReply.
const Traffic = "Traffic"

// TrafficRequest replaces the allowances of the grant's group.
type TrafficRequest struct {
	Grant      chunk.Grant
	Allowances []chunk.Allowance
}

// Wire codes the fields in order.
func (r *TrafficRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	wire.List(c, &r.Allowances, func(c *wire.Coder, a *chunk.Allowance) {
		c.U64(&a.Drive)
		c.U64(&a.Rate)
		c.I64((*int64)(&a.Debt))
		wire.List(c, &a.Exempt, wire.Uint[uint64])
	})
}

// TrafficReply lists the group's reads since the previous reply.
type TrafficReply struct{ Reads []chunk.Reads }

// Wire codes the list.
func (r *TrafficReply) Wire(c *wire.Coder) {
	wire.List(c, &r.Reads, func(c *wire.Coder, x *chunk.Reads) {
		c.U64(&x.Drive)
		c.U64(&x.Session)
		c.U64(&x.Bytes)
		c.U64(&x.Charged)
		c.Bool(&x.Refused)
	})
}
