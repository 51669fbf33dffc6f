package meta

import "agentdrive/internal/wire"

// HeaderBlanketLease is a gRPC header of a client's stream. It says that the client understands the blanket lease.
const HeaderBlanketLease = "agentdrive-blanket-lease"

// EveryInode stands for all inodes of the drive in a Grant, a RecallItem or a LeaseProof. No inode has this number.
// A read lease on it is the blanket lease: the leader treats its holder as having a read lease and a pin on
// every inode, and so records neither. The holder answers the recall of the blanket lease without an Ack. It
// opens a new stream instead, and lists all its leases and pins in the Reclaim.
const EveryInode = WholeDrive - 1

// Blanket tells a client that it holds the blanket lease. The replies that follow on the stream add no pins.
// Each of Orphans has lost its last name, and gains one pin, which the client returns with an Unpin.
// The frame needs ClusterV7.
type Blanket struct{ Orphans []Ino }

// FrameKind implements Frame.
func (*Blanket) FrameKind() FrameKind { return FrameBlanket }

// Wire codes the list.
func (x *Blanket) Wire(c *wire.Coder) { wire.List(c, &x.Orphans, wire.Uint[Ino]) }
