package chunkrpc

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/wire"
)

// SetRoster is a gRPC method that servers up to release 5fe0fb56 lack: RosterRequest -> Empty.
const SetRoster = "SetRoster"

// RosterRequest gives the roster of the grant's group.
type RosterRequest struct {
	Grant  chunk.Grant
	Roster chunk.Roster
}

// Wire codes the fields in order.
func (r *RosterRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	wire.List(c, &r.Roster.Live, wire.Uint[uint64])
	c.U64(&r.Roster.Next)
	c.I64(&r.Roster.Until)
}
