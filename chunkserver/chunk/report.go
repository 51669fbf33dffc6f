package chunk

import (
	"agentdrive/internal/incarnation"
	"agentdrive/internal/wire"
)

// SetFormation names the issuer's cluster incarnation in a server's grant, before it is signed.
// It uses Root, which such a grant leaves empty and older chunk servers ignore.
func (g *Grant) SetFormation(id incarnation.ID) { g.Root = id.Tag() }

// FormationTag returns the tag of the ID given to SetFormation, or 0.
func (g *Grant) FormationTag() uint64 {
	if g.Owner.Drive != 0 {
		return 0
	}
	return g.Root
}

// Position is a point in the log of a metadata group.
type Position struct {
	Epoch uint64 // rises whenever an operator accepts a rollback
	Index uint64 // in the Raft log
	Run   uint64 // random for each leader term; tells logs of the same length apart
}

// Before reports whether p is earlier than other.
func (p Position) Before(other Position) bool {
	return p.Epoch < other.Epoch || p.Epoch == other.Epoch && p.Index < other.Index
}

// Wire codes the fields in order.
func (p *Position) Wire(c *wire.Coder) {
	c.U64(&p.Epoch)
	c.U64(&p.Index)
	c.U64(&p.Run)
}

// Report is what a chunk server knows about one metadata group, or about all.
type Report struct {
	Version string // of the program
	// Position is the furthest that a leader of the group had announced before.
	Position Position
	// FailedReads lists blocks whose S3 objects failed to read while the bucket worked.
	FailedReads []BlockID
}
