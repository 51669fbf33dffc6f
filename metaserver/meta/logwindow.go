package meta

import "agentdrive/internal/wire"

// LogWindow asks a client to delay its local operations while this many of its log records
// have been sent and not acknowledged. Zero lifts the limit. The frame is only sent after
// TimeSlices, and holds until the next one or the end of its stream.
type LogWindow struct {
	Records uint32
	Bytes   uint32 // the same for writes, while this much data is buffered or unacknowledged
}

// FrameKind implements Frame.
func (*LogWindow) FrameKind() FrameKind { return FrameLogWindow }

// Wire codes the fields in order.
func (x *LogWindow) Wire(c *wire.Coder) {
	c.U32(&x.Records)
	c.U32(&x.Bytes)
}

// Draining asks the leader to accept what the client has buffered soon, despite the drive's rate
// limits, because an unmount or the like waits for it. It is only sent after a LogWindow.
type Draining struct{}

// FrameKind implements Frame.
func (*Draining) FrameKind() FrameKind { return FrameDraining }

// Wire codes nothing.
func (*Draining) Wire(*wire.Coder) {}

// Syncs precedes a Log frame, and reports the appends to the mount's write log since the last one. The
// leader's scheduler does not see them otherwise. It needs ClusterV6.
type Syncs struct {
	Appends uint32
	Micros  uint32 // that they took together
}

// FrameKind implements Frame.
func (*Syncs) FrameKind() FrameKind { return FrameSyncs }

// Wire codes the fields in order.
func (x *Syncs) Wire(c *wire.Coder) {
	c.U32(&x.Appends)
	c.U32(&x.Micros)
}
