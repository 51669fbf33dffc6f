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

	// From, unless it is zero, is an open session that can read Source. Its drive has Source, and must be of
	// the same family; otherwise the outcome is errs.Unsupported. No lease on Source is recalled, so
	// that session must first get the file's attributes. The field needs ClusterV6.
	From Resume
}

// SourceSessionOf returns the From of a Clone that has one, or nil.
func SourceSessionOf(op Op) *Resume {
	if x, ok := op.(*Clone); ok && x.From != (Resume{}) {
		return &x.From
	}
	return nil
}

// Kind implements Op.
func (*Clone) Kind() OpKind { return KindClone }

func (x *Clone) inodes() []Ino {
	if x.Source == x.Ino || SourceSessionOf(x) != nil {
		return []Ino{x.Ino}
	}
	return []Ino{x.Ino, x.Source}
}

func (x *Clone) names() []DirName { return nil }
func (x *Clone) access() Access   { return ChangesContent }
func (x *Clone) addsData() bool   { return true }
func (x *Clone) delegable() bool  { return false }

func (x *Clone) minVersion() ClusterVersion {
	if SourceSessionOf(x) != nil {
		return GateCloneAcrossForks
	}
	return GateClone
}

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
	if has(c, GateNamedFields) {
		hasFrom := SourceSessionOf(x) != nil
		c.Bool(&hasFrom)
		if hasFrom {
			x.wireFrom(c)
		}
	}
}

func (x *Clone) wireFrom(c *wire.Coder) {
	x.From.Wire(c)
	if c.Decoding() && c.Err() == nil && x.From.Session == 0 {
		c.Fail("a clone from session 0")
	}
}
