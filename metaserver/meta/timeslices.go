package meta

import "agentdrive/internal/wire"

// TimeSlices tells the leader that the client keeps a busy lease for a short time after
// a recall, and asks for it again afterwards. Such a lease is worth moving back and forth,
// so the leader does not withhold it as contended. The frame needs ClusterV3, and holds
// until the next one or the end of its stream.
type TimeSlices struct {
	// Directories is set if the client can also give up a directory that it is changing,
	// without waiting for its kernel's cache timeouts.
	Directories bool
}

// FrameKind implements Frame.
func (*TimeSlices) FrameKind() FrameKind { return FrameTimeSlices }

// Wire codes the flag.
func (x *TimeSlices) Wire(c *wire.Coder) { c.Bool(&x.Directories) }
