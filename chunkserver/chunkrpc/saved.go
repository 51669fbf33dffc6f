package chunkrpc

import "agentdrive/internal/wire"

// Saved is a gRPC method that servers up to release 0.6 lack: Empty -> SavedReply.
const Saved = "Saved"

// SavedReply has chunk.Status.Saved. Older callers would refuse a StatusReply with another field.
type SavedReply struct{ Bytes uint64 }

// Wire codes the number.
func (r *SavedReply) Wire(c *wire.Coder) { c.U64(&r.Bytes) }
