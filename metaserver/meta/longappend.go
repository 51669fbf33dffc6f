package meta

import "agentdrive/internal/wire"

// LongAppend says that the session's next synchronous appends to a file are the pieces of one system
// call, which no other session's change may separate. It needs ClusterV6.
type LongAppend struct {
	Ino  Ino
	Done bool // the last piece has been answered
}

// FrameKind implements Frame.
func (*LongAppend) FrameKind() FrameKind { return FrameLongAppend }

// Wire codes the fields in order.
func (x *LongAppend) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Ino)
	c.Bool(&x.Done)
}
