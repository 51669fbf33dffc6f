package meta

import "agentdrive/internal/wire"

// MaxAbsentNames bounds the names of a FindAbsent.
const MaxAbsentNames = 256

// FindAbsent asks which of some names a directory lacks. If the reply repeats the session's access lease
// on the directory, that lease also covers their absence, until the session's next FindAbsent.
// Names that are being changed may be left out. It needs ClusterV4. Result: *NamesResult.
type FindAbsent struct {
	Dir   Ino
	Names []string
}

// Kind implements Op.
func (*FindAbsent) Kind() OpKind { return KindFindAbsent }

func (x *FindAbsent) inodes() []Ino              { return []Ino{x.Dir} }
func (x *FindAbsent) access() Access             { return ReadsEntries }
func (x *FindAbsent) minVersion() ClusterVersion { return GateFindAbsent }

// Wire codes the fields in order.
func (x *FindAbsent) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Dir)
	wire.List(c, &x.Names, func(c *wire.Coder, name *string) { c.String(name) })
}
