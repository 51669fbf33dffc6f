package meta

import "agentdrive/internal/wire"

// MaxCloneInline bounds the inline bytes that one Clone copies.
const MaxCloneInline = 128 << 10

// Clone makes [Off, Off+Len) of Ino read like the range at SourceOff of Source, including
// its holes, by sharing blocks. It needs ClusterV3 and is never part of a session's log.
// Within one file the ranges must not overlap.
//
// Result: *AttrResult of Ino, whose Off is where the copy ended. One operation copies and
// replaces at most MaxExtents extents each. It copies nothing only at the end of Source,
// or if Len is 0.
type Clone struct {
	Cred      Cred
	Ino       Ino
	Off, Len  uint64
	Source    Ino
	SourceOff uint64
	KillPriv  bool // as in Write
}

// Kind implements Op.
func (*Clone) Kind() OpKind { return KindClone }

func (x *Clone) inodes() []Ino {
	if x.Source == x.Ino {
		return []Ino{x.Ino}
	}
	return []Ino{x.Ino, x.Source}
}

func (x *Clone) names() []DirName           { return nil }
func (x *Clone) access() Access             { return ChangesContent }
func (x *Clone) minVersion() ClusterVersion { return ClusterV3 }
func (x *Clone) addsData() bool             { return true }
func (x *Clone) delegable() bool            { return false }

// OnlyReads reports whether a mutation leaves one of its Description.Inodes unchanged.
func OnlyReads(op Op, ino Ino) bool {
	x, ok := op.(*Clone)
	return ok && ino != x.Ino
}

// Wire codes the fields in order.
func (x *Clone) Wire(c *wire.Coder) {
	x.Cred.Wire(c)
	wire.Uint(c, &x.Ino)
	c.U64(&x.Off)
	c.U64(&x.Len)
	wire.Uint(c, &x.Source)
	c.U64(&x.SourceOff)
	c.Bool(&x.KillPriv)
}
