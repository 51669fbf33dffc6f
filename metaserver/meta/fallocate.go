package meta

import "agentdrive/internal/wire"

// Fallocate is fallocate(2) on [Off, Off+Len). It needs ClusterV2 and is never
// part of a session's log. Without Punch it checks the quota but reserves nothing,
// because every write takes new space.
//
// Result: *AttrResult. One operation removes a bounded number of extents; if Off
// in the result is below the end of the range, the client continues from there.
type Fallocate struct {
	Cred     Cred
	Ino      Ino
	Off, Len uint64
	Punch    bool // free the range, which then reads as zeros
	KeepSize bool // do not extend the file to the end of the range
}

// Kind implements Op.
func (*Fallocate) Kind() OpKind { return KindFallocate }

func (x *Fallocate) inodes() []Ino              { return []Ino{x.Ino} }
func (x *Fallocate) names() []DirName           { return nil }
func (x *Fallocate) access() Access             { return ChangesContent }
func (x *Fallocate) minVersion() ClusterVersion { return GateFallocate }
func (x *Fallocate) addsData() bool             { return !x.Punch }
func (x *Fallocate) delegable() bool            { return false }

// Wire codes the fields in order.
func (x *Fallocate) Wire(c *wire.Coder) {
	x.Cred.Wire(c)
	wire.Uint(c, &x.Ino)
	c.U64(&x.Off)
	c.U64(&x.Len)
	c.Bool(&x.Punch)
	c.Bool(&x.KeepSize)
}
