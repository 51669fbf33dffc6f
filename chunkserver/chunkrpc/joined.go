package chunkrpc

import "agentdrive/internal/wire"

// Joined is a gRPC method that servers up to release 0.6 lack: Empty -> JoinedReply.
const Joined = "Joined"

// JoinedReply says whether the server has registered with its cluster since it started.
type JoinedReply struct{ Joined bool }

// Wire codes the answer.
func (r *JoinedReply) Wire(c *wire.Coder) { c.Bool(&r.Joined) }
