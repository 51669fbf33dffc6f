package meta

import "agentdrive/internal/wire"

// FindInode is a Lookup by number, for file handles. Result: *EntryResult, which pins the
// inode, or errs.Stale if that has no name.
type FindInode struct {
	Ino    Ino
	Parent bool // find the parent of the directory Ino instead
}

// Kind implements Op.
func (*FindInode) Kind() OpKind { return KindFindInode }

func (x *FindInode) inodes() []Ino              { return []Ino{x.Ino} }
func (x *FindInode) access() Access             { return ReadsInode }
func (x *FindInode) minVersion() ClusterVersion { return GateFileHandles }

// Wire codes the fields in order.
func (x *FindInode) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Ino)
	c.Bool(&x.Parent)
}
