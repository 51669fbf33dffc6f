package meta

import "agentdrive/internal/wire"

// Some system calls use a file's size or a directory's path without asking the
// filesystem, so taking a lease away is not enough: the new value has to be pushed to
// the kernel. Everything here needs ClusterV3. A server sends these frames only on a
// stream on which it has received a Watch.

// Watch asks for SizeChanged frames about open files, or with Off for their end. The
// first one follows at once. Watches end with their stream.
type Watch struct {
	Files []Ino
	Off   bool
}

// FrameKind implements Frame.
func (*Watch) FrameKind() FrameKind { return FrameWatch }

// Wire codes the fields in order.
func (x *Watch) Wire(c *wire.Coder) {
	wire.List(c, &x.Files, wire.Uint[Ino])
	c.Bool(&x.Off)
}

// SizeChanged gives the attributes that the servers have of a watched file. They lack
// what a writer still buffers, so they must not be cached. The next one for the file
// waits for SizeSeen.
type SizeChanged struct {
	ID   uint64
	Attr Attr
}

// FrameKind implements Frame.
func (*SizeChanged) FrameKind() FrameKind { return FrameSizeChanged }

// Wire codes the fields in order.
func (x *SizeChanged) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	x.Attr.Wire(c)
}

// SizeSeen answers SizeChanged: the kernel has the size.
type SizeSeen struct {
	ID  uint64
	Ino Ino
}

// FrameKind implements Frame.
func (*SizeSeen) FrameKind() FrameKind { return FrameSizeSeen }

// Wire codes the fields in order.
func (x *SizeSeen) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	wire.Uint(c, &x.Ino)
}

// Announcing precedes the Reply or LogAck for a change of a watched file. It comes
// again with Done when all watchers have the new size, or were waited for long enough.
type Announcing struct {
	ID   uint64
	Done bool
}

// FrameKind implements Frame.
func (*Announcing) FrameKind() FrameKind { return FrameAnnouncing }

// Wire codes the fields in order.
func (x *Announcing) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	c.Bool(&x.Done)
}

// Moved says that another session renamed a directory which this one pins.
type Moved struct{ Dir Ino }

// FrameKind implements Frame.
func (*Moved) FrameKind() FrameKind { return FrameMoved }

// Wire codes the directory.
func (x *Moved) Wire(c *wire.Coder) { wire.Uint(c, &x.Dir) }

// PathOf reads the names that lead from the directory Top to the directory Dir. It
// recalls no lease, so it may miss a rename in another session's log. Result:
// *NamesResult, or errs.NotExist if Dir is not below Top.
// Since release 0.7, Dir may be any file.
type PathOf struct{ Top, Dir Ino }

// Kind implements Op.
func (*PathOf) Kind() OpKind { return KindPathOf }

func (x *PathOf) inodes() []Ino              { return []Ino{x.Top, x.Dir} }
func (x *PathOf) access() Access             { return IgnoresLeases }
func (x *PathOf) minVersion() ClusterVersion { return GateWatch }

// Wire codes the fields in order.
func (x *PathOf) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Top)
	wire.Uint(c, &x.Dir)
}
