// Package record has the stored records that both package tree and package planner read: the
// inode and the merge mark. Package tree owns their keys, chooses the version in which each is
// written, and has all other records of a drive.
package record

import (
	"bytes"
	"cmp"

	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// SnapshotVersion is the version of an inode with NameHint or Written, which only
// meta.ClusterV3 writes.
const SnapshotVersion = 5

// CopyVersion is the version of an inode with Original, which only meta.ClusterV3 writes.
const CopyVersion = 6

// Inode is the record of an inode. Attr.Ino is in the key only.
type Inode struct {
	meta.Attr
	// Parent is the directory that holds the name of a directory or of a file
	// with one link. 0: several links (see K|) or none. The root is its own.
	Parent meta.Ino
	// NameHint is the start of the cookie of its latest name, or 0. That name may be gone.
	NameHint uint32
	// Original is the first number of a file that a merge or rollback gave another, or 0.
	Original meta.Ino

	// Directories: the locality group in which children are born, 0 before the
	// first, and the next slot in it.
	Group    uint64
	NextSlot uint32

	// Regular files.
	Content uint64 // key of the extents, 0 = no content yet
	Extents uint64 // records under Content, dead ones included
	Trim    Trim
	Written ContentStamp // see Stamp

	Target string // symbolic links

	Small     []Xattr // extended attributes kept here, ascending by name
	XattrSize uint32  // bytes of names and values of all
	XattrKeys uint32  // records under A|
}

// ContentStamp identifies one state of a file's bytes within a family, so a merge can see that two
// files are equal without reading them. DataVersion cannot, because forks count it independently.
// The extents cannot either, because compaction changes them.
type ContentStamp struct {
	Layer  meta.LayerID
	Serial uint64
}

// Stamp returns the stamp of a regular file. A file without Written was last written before the
// family's first snapshot, when content ids were still unique, so its content id serves.
func (x *Inode) Stamp() ContentStamp { return cmp.Or(x.Written, ContentStamp{Serial: x.Content + 1}) }

// Trim marks extents in [From, To) older than Version as dead: they read as
// absent and wait for the queue. To 0: nothing is marked.
type Trim struct {
	From, To uint64
	Version  uint64 // of DataVersion
}

// Xattr is an extended attribute kept in the inode.
type Xattr struct {
	Name  string
	Value []byte
}

// Size is what the attribute adds to Inode.XattrSize.
func (x *Xattr) Size() uint32 { return uint32(len(x.Name) + len(x.Value)) }

// Wire codes the fields that the type of the inode has.
func (x *Inode) Wire(c *wire.Coder) {
	c.U32(&x.Mode)
	c.U32(&x.Nlink)
	c.U32(&x.UID)
	c.U32(&x.GID)
	c.U64(&x.Size)
	c.I64(&x.Atime)
	c.I64(&x.Mtime)
	c.I64(&x.Ctime)
	c.I64(&x.Btime)
	c.U64(&x.DataVersion)
	wire.Uint(c, &x.Parent)
	switch x.Mode & meta.ModeType {
	case meta.ModeDir:
		c.U64(&x.Group)
		c.U32(&x.NextSlot)
	case meta.ModeRegular:
		x.wireContent(c)
	case meta.ModeSymlink:
		c.String(&x.Target)
	case meta.ModeChar, meta.ModeBlock:
		c.U32(&x.Rdev)
	case meta.ModeFIFO, meta.ModeSocket:
	default:
		c.Fail("inode of mode %o", x.Mode)
	}
	x.wireXattrs(c)
	if c.Version() >= SnapshotVersion {
		c.U32(&x.NameHint)
		wire.Uint(c, &x.Written.Layer)
		c.U64(&x.Written.Serial)
	}
	if c.Version() >= CopyVersion {
		wire.Uint(c, &x.Original)
	}
}

func (x *Inode) wireContent(c *wire.Coder) {
	c.U64(&x.Bytes)
	c.U64(&x.Content)
	if x.Content == 0 {
		if x.Bytes != 0 {
			c.Fail("%d bytes without content", x.Bytes)
		}
		return
	}
	c.U64(&x.Extents)
	c.U64(&x.Trim.To)
	if x.Trim.To == 0 {
		return
	}
	c.U64(&x.Trim.From)
	c.U64(&x.Trim.Version)
	if c.Decoding() && c.Err() == nil && x.Trim.From >= x.Trim.To {
		c.Fail("trim from %d to %d", x.Trim.From, x.Trim.To)
	}
}

func (x *Inode) wireXattrs(c *wire.Coder) {
	c.U32(&x.XattrSize)
	if c.Decoding() {
		x.Xattrs = x.XattrSize > 0 // every name has at least a byte
	}
	if x.XattrSize == 0 {
		return
	}
	c.U32(&x.XattrKeys)
	wire.List(c, &x.Small, func(c *wire.Coder, a *Xattr) {
		c.String(&a.Name)
		c.Bytes(&a.Value)
	})
	if c.Decoding() && c.Err() == nil {
		for i := range x.Small {
			x.Small[i].Value = bytes.Clone(x.Small[i].Value)
			if i > 0 && x.Small[i-1].Name >= x.Small[i].Name {
				c.Fail("attributes out of order")
			}
		}
	}
}
