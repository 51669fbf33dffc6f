package meta

import "agentdrive/internal/wire"

// HeaderKeepsProofs is a gRPC header of a client's stream. It says that the client keeps the
// LeaseProofs that it is sent, and presents them with its claims.
const HeaderKeepsProofs = "agentdrive-keeps-proofs"

// LeaseProof shows a later leader when a lease was granted. Of two conflicting claims, the
// one with the later grant is true.
type LeaseProof struct {
	Ino  Ino
	Term uint64
	Seq  uint64 // increases within a term
	Code uint64 // authenticates the other fields, the session and the kind of the lease
}

// Wire codes the fields in order.
func (x *LeaseProof) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Ino)
	c.U64(&x.Term)
	c.U64(&x.Seq)
	c.U64(&x.Code)
}

// LeaseProofs is sent in both directions. A leader that reads it says so with an empty one before
// Welcome. It sends an untrusted session the proofs of a reply's grants just before that reply.
// The client returns the latest proof of each lease before its last Reclaim frame.
type LeaseProofs struct {
	Proofs []LeaseProof
	// LocalLocks lists the inodes on which the client grants locks itself, or has yet to report them.
	LocalLocks []Ino
}

// FrameKind implements Frame.
func (*LeaseProofs) FrameKind() FrameKind { return FrameLeaseProofs }

// Wire codes the fields in order.
func (x *LeaseProofs) Wire(c *wire.Coder) {
	wire.List(c, &x.Proofs, func(c *wire.Coder, p *LeaseProof) { p.Wire(c) })
	wire.List(c, &x.LocalLocks, wire.Uint[Ino])
}
