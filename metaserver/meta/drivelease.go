package meta

import "agentdrive/internal/wire"

// WholeDrive stands for the drive in a Grant, a RecallItem or a LeaseProof. No inode has this number.
// A write lease on it is the drive lease: its holder is the only mount of the drive, and may upgrade any
// of its read leases to a write lease without asking.
const WholeDrive = ^Ino(0)

// Upgraded lists leases that the client has upgraded under the drive lease. The client sends all of them
// before it acknowledges the recall of the drive lease. An empty frame after each Welcome tells the
// leader that the client understands the drive lease. The frame needs ClusterV5.
type Upgraded struct{ Inos []Ino }

// FrameKind implements Frame.
func (*Upgraded) FrameKind() FrameKind { return FrameUpgraded }

// Wire codes the list.
func (x *Upgraded) Wire(c *wire.Coder) { wire.List(c, &x.Inos, wire.Uint[Ino]) }
