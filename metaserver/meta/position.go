package meta

import "agentdrive/internal/wire"

// HeaderPosition is a gRPC header of a client's stream, with the last Position that the client
// has received, as "INDEX RUN TERM". A group whose term history lacks it refuses the client for good:
// the inode numbers and contents that it has cached may mean something else now.
const HeaderPosition = "agentdrive-position"

// Position says that the frames of its message reflect the group's log at most up to here.
// Index and Run are those of a chunk.Position, and Term is that of the entry.
type Position struct{ Index, Run, Term uint64 }

// FrameKind implements Frame.
func (*Position) FrameKind() FrameKind { return FramePosition }

// Wire codes the fields in order.
func (x *Position) Wire(c *wire.Coder) {
	c.U64(&x.Index)
	c.U64(&x.Run)
	c.U64(&x.Term)
}
