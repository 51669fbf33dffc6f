package meta

import "agentdrive/internal/wire"

// Lookup resolves a name; "." and ".." are not names here. Result:
// *EntryResult, or errs.NotExist.
type Lookup struct {
	Parent Ino
	Name   string
}

// Kind implements Op.
func (*Lookup) Kind() OpKind { return KindLookup }

func (x *Lookup) inodes() []Ino              { return []Ino{x.Parent} }
func (x *Lookup) access() Access             { return ReadsEntries }
func (x *Lookup) minVersion() ClusterVersion { return ClusterV1 }

// Wire codes the fields in order.
func (x *Lookup) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Parent)
	wireName(c, &x.Name)
}

// GetAttr reads attributes, of an unlinked inode too while it is pinned.
// Result: *AttrResult, or errs.Stale when the inode is gone.
type GetAttr struct {
	Ino Ino
}

// Kind implements Op.
func (*GetAttr) Kind() OpKind { return KindGetAttr }

func (x *GetAttr) inodes() []Ino              { return []Ino{x.Ino} }
func (x *GetAttr) access() Access             { return ReadsInode }
func (x *GetAttr) minVersion() ClusterVersion { return ClusterV1 }

// Wire codes the fields in order.
func (x *GetAttr) Wire(c *wire.Coder) { wire.Uint(c, &x.Ino) }

// Readlink reads a symbolic link. Result: *BytesResult.
type Readlink struct {
	Ino Ino
}

// Kind implements Op.
func (*Readlink) Kind() OpKind { return KindReadlink }

func (x *Readlink) inodes() []Ino              { return []Ino{x.Ino} }
func (x *Readlink) access() Access             { return ReadsInode }
func (x *Readlink) minVersion() ClusterVersion { return ClusterV1 }

// Wire codes the fields in order.
func (x *Readlink) Wire(c *wire.Coder) { wire.Uint(c, &x.Ino) }

// ReadDir lists a page of entries after Cookie (0 = from the start) in cookie
// order, without "." and "..". A cookie stays valid whatever is created or
// removed: entries present during the whole listing are seen exactly once.
// Result: *DirResult.
type ReadDir struct {
	Dir    Ino
	Cookie uint64
	Limit  uint32 // entries; a page may be shorter, and never splits equal cookies
	Plus   bool   // with attributes; then each entry given is pinned
}

// Kind implements Op.
func (*ReadDir) Kind() OpKind { return KindReadDir }

func (x *ReadDir) inodes() []Ino              { return []Ino{x.Dir} }
func (x *ReadDir) access() Access             { return ReadsEntries }
func (x *ReadDir) minVersion() ClusterVersion { return ClusterV1 }

// Wire codes the fields in order.
func (x *ReadDir) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Dir)
	c.U64(&x.Cookie)
	c.U32(&x.Limit)
	c.Bool(&x.Plus)
}

// GetXattr reads an extended attribute. Result: *BytesResult, or errs.NoAttr.
type GetXattr struct {
	Ino  Ino
	Name string
}

// Kind implements Op.
func (*GetXattr) Kind() OpKind { return KindGetXattr }

func (x *GetXattr) inodes() []Ino              { return []Ino{x.Ino} }
func (x *GetXattr) access() Access             { return ReadsInode }
func (x *GetXattr) minVersion() ClusterVersion { return ClusterV1 }

// Wire codes the fields in order.
func (x *GetXattr) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Ino)
	wireName(c, &x.Name)
}

// ListXattr lists names, ascending. Result: *NamesResult.
type ListXattr struct {
	Ino Ino
}

// Kind implements Op.
func (*ListXattr) Kind() OpKind { return KindListXattr }

func (x *ListXattr) inodes() []Ino              { return []Ino{x.Ino} }
func (x *ListXattr) access() Access             { return ReadsInode }
func (x *ListXattr) minVersion() ClusterVersion { return ClusterV1 }

// Wire codes the fields in order.
func (x *ListXattr) Wire(c *wire.Coder) { wire.Uint(c, &x.Ino) }

// StatFS reads the drive's use. Result: *StatFSResult.
type StatFS struct{}

// Kind implements Op.
func (*StatFS) Kind() OpKind { return KindStatFS }

func (x *StatFS) inodes() []Ino              { return nil }
func (x *StatFS) access() Access             { return IgnoresLeases }
func (x *StatFS) minVersion() ClusterVersion { return ClusterV1 }

// Wire codes nothing.
func (*StatFS) Wire(*wire.Coder) {}

// ReadMap reads attributes and the extents that overlap a range, ascending,
// clipped to nothing (whole extents). If more than Limit overlap, or they hold
// much inline data, the map ends early: Covered tells how far it speaks.
// Result: *MapResult.
type ReadMap struct {
	Ino   Ino
	Off   uint64 // bytes
	Len   uint64
	Limit uint32 // extents
}

// Kind implements Op.
func (*ReadMap) Kind() OpKind { return KindReadMap }

func (x *ReadMap) inodes() []Ino              { return []Ino{x.Ino} }
func (x *ReadMap) access() Access             { return ReadsInode }
func (x *ReadMap) minVersion() ClusterVersion { return ClusterV1 }

// Wire codes the fields in order.
func (x *ReadMap) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Ino)
	c.U64(&x.Off)
	c.U64(&x.Len)
	c.U32(&x.Limit)
}
